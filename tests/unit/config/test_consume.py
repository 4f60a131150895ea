"""The key `consume`: what it links, and what is refused at the start."""

import pytest

from relay.config.load import load_usable
from tests.unit.configured import DATABASE, problems, settings, write

KAFKA = 'type = "kafka"\nclient = { "bootstrap.servers" = "127.0.0.1:1" }\n'
TOPIC = KAFKA + 'topic = "orders"\n'
REDIS = 'type = "redis-stream"\nurl = "redis://127.0.0.1:1"\n'
SQS = 'type = "sqs"\nregion = "eu-west-1"\nclient = { endpoint_url = "http://127.0.0.1:1" }\n'
ORDERED = 'order = "key"\n'


def configuration(orders, billing="", consume='sink = "orders"'):
    local = 'type = "local"\nhandlers = { "*" = "shop:charge" }\n'
    route = '[[routes]]\nkind = "*"\nsink = "orders"\n'
    return f"{DATABASE}[sinks.orders]\n{orders}\n[sinks.billing]\n{local}consume = {{ {consume} }}\n{billing}\n{route}"


def test_a_consumed_sink_writes_for_handlers_and_the_group_is_named_after_the_consumer(tmp_path):
    sinks = settings(tmp_path, configuration(REDIS + f"[sinks.other]\n{REDIS}")).sinks
    assert (sinks["orders"].for_handlers, sinks["other"].for_handlers) == (True, False)
    assert (sinks["billing"].source.name, sinks["billing"].subscription.group) == ("orders", "billing")
    assert not settings(tmp_path, configuration(REDIS + "for_handlers = false")).sinks["orders"].for_handlers


@pytest.mark.parametrize(
    ("orders", "consume"),
    [
        (KAFKA, 'destinations = ["order.*", "refunds"]'),
        (KAFKA + 'topic = "shop.{sink}"', 'group = "a:b"'),
        (REDIS + 'stream = "{kind}"', 'destinations = "order.made"'),
        (SQS + 'queue = "{kind}"', 'destinations = "made", kinds = "made"'),
    ],
)
def test_what_can_be_read(tmp_path, orders, consume):
    assert settings(tmp_path, configuration(orders, consume=f'sink = "orders", {consume}')).sinks["billing"].source


@pytest.mark.parametrize(
    ("text", "key", "word"),
    [
        (configuration(TOPIC, consume='sink = "order"'), "consume.sink", "orders"),
        (configuration(TOPIC, consume='sink = "billing"'), "consume.sink", "kafka"),
        (configuration('type = "memory"'), "consume.sink", "kafka"),
        (configuration(TOPIC, consume='sink = "orders", group = "a b"'), "consume.group", "spaces"),
        (configuration(TOPIC, consume='sink = "orders", kinds = []'), "consume.kinds", ""),
        (
            configuration(TOPIC, consume='sink = "orders", kinds = "order.*", foreign_kind = "legacy"'),
            "consume.foreign_kind",
            "kinds",
        ),
        (configuration(KAFKA), "consume", "destinations"),
        (configuration(KAFKA, consume='sink = "orders", destinations = "*"'), "consume", "patterns"),
        (configuration(REDIS, consume='sink = "orders", destinations = ["a", "b"]'), "consume", "one stream"),
        (configuration(REDIS, consume='sink = "orders", destinations = "order.*"'), "consume", "one stream"),
        (configuration(TOPIC + 'envelope = "debezium"'), "consume", "debezium"),
        (configuration(TOPIC + 'schema_registry = { url = "http://127.0.0.1:1" }'), "consume", "schema_registry"),
        (configuration(SQS + 'queue = "tasks"\nenvelope = "celery"'), "consume", "celery"),
        (configuration(REDIS + 'large_payloads = { bucket = "large" }'), "consume", "large_payloads"),
        (configuration(TOPIC + 'order = "none"', ORDERED), "order", '"orders"'),
        (configuration(SQS + 'queue = "orders"', ORDERED), "order", '"orders"'),
        (configuration(SQS + ORDERED + 'queue = "orders.fifo"\ngroup = "{kind}"', ORDERED), "order", "FIFO"),
        (configuration(TOPIC, 'rate = "5/s"'), "rate", '"orders"'),
        (configuration(TOPIC, "for_handlers = true"), "for_handlers", "kafka"),
    ],
    ids=range(19),
)
def test_what_is_refused(tmp_path, text, key, word):
    (problem,) = problems(tmp_path, text)
    assert f"sinks.billing.{key}: " in problem
    assert word in problem


def two_consumers(orders, billing, audit, second=None):
    """`billing` reads `orders`. `audit` reads it too, or else the sink `second`. Both get further keys of `consume`."""
    sinks = {"orders": orders} | ({"second": second} if second else {})
    for name, source, keys in (("billing", "orders", billing), ("audit", "second" if second else "orders", audit)):
        consume = ", ".join(filter(None, [f'sink = "{source}"', keys]))
        sinks[name] = f'type = "local"\nhandlers = {{ "*" = "shop:{name}" }}\nconsume = {{ {consume} }}\n'
    return DATABASE + "".join(f"[sinks.{name}]\n{keys}\n" for name, keys in sinks.items())


def kafka_at(servers):
    return TOPIC.replace("127.0.0.1:1", servers)


def queue(name, more=""):
    return f'{SQS}queue = "{name}"\n'.replace(" }", f"{more} }}")


def arn(account):
    return f"arn:aws:sqs:eu-west-1:{account:012}:orders"


GROUP = 'group = "shop"'
STREAM = REDIS + 'stream = "orders"\n'
URL = "http://127.0.0.1:1/000000000001/orders"
RIVALS = {
    "one queue": (queue("orders"), 'group = "a", kinds = "a.*"', 'group = "b", kinds = "b.*"'),
    "a queue by name and by URL": (queue("orders"), "", "", queue(URL)),
    "a queue by ARN and by URL": (queue(arn(1)), "", "", queue(URL, ', aws_access_key_id = "x"')),
    "a queue in destinations": (queue("orders"), "", 'destinations = "orders"', queue("{kind}")),
    "one topic": (TOPIC, GROUP, GROUP),
    "a group that is the other's name": (TOPIC, "", 'group = "billing"'),
    "a group from the environment": (TOPIC, GROUP, 'group = "${GROUP}"'),
    "a topic and a pattern": (TOPIC, GROUP, GROUP + ', destinations = ["refunds", "ord?r*"]'),
    "two patterns": (KAFKA, GROUP + ', destinations = "order.*"', GROUP + ', destinations = "o*.paid"'),
    "a common server": (kafka_at("127.0.0.1:1,127.0.0.1:2"), GROUP, GROUP, kafka_at("PLAINTEXT://127.0.0.1:2")),
    "one stream": (REDIS, GROUP, GROUP),
    "a stream by two URLs": (REDIS, GROUP, GROUP, STREAM.replace("127.0.0.1:1", "me:secret@127.0.0.1:1/0")),
}
NO_RIVALS = {
    "two queues": (queue("orders"), GROUP, GROUP + ', destinations = "refunds"'),
    "two regions": (queue("orders"), "", "", queue("orders").replace("eu-west-1", "us-east-1")),
    "two endpoints": (queue("orders"), "", "", queue("orders").replace(":1", ":2")),
    "two accounts": (queue(arn(1)), "", "", queue(arn(2))),
    "two identities": (queue("orders"), "", "", queue("orders", ', aws_access_key_id = "x"')),
    "two groups of a topic": (TOPIC, "", ""),
    "two topics": (TOPIC, GROUP, GROUP + ', destinations = "refunds"'),
    "two patterns": (KAFKA, GROUP + ', destinations = "order.*.eu"', GROUP + ', destinations = "order.*.us"'),
    "two clusters": (TOPIC, GROUP, GROUP, kafka_at("127.0.0.1:2")),
    "two groups of a stream": (REDIS, "", ""),
    "two streams": (REDIS, GROUP, GROUP, REDIS),
    "two databases": (REDIS, GROUP, GROUP, STREAM.replace(":1", ":1/1")),
    "a topic and a stream": (TOPIC, GROUP, GROUP, STREAM),
}


@pytest.mark.parametrize("keys", RIVALS.values(), ids=RIVALS)
def test_two_sinks_that_would_take_each_other_s_messages_are_refused(tmp_path, keys):
    billing, audit = problems(tmp_path, two_consumers(*keys), {"GROUP": "shop"})
    assert ("sinks.billing.consume: " in billing, 'sink "audit"' in billing) == (True, True)
    assert ("sinks.audit.consume: " in audit, 'sink "billing"' in audit) == (True, True)
    assert "secret" not in billing + audit


@pytest.mark.parametrize("keys", NO_RIVALS.values(), ids=NO_RIVALS)
def test_two_sinks_that_each_get_their_messages_are_accepted(tmp_path, keys):
    assert {"billing", "audit"} < set(settings(tmp_path, two_consumers(*keys)).sinks)


def test_a_relay_starts_neither_of_two_such_sinks_but_still_writes_to_the_broker(tmp_path):
    usable = load_usable(write(tmp_path, two_consumers(TOPIC, GROUP, GROUP)), {})
    assert (set(usable.sinks), set(usable.broken)) == ({"orders"}, {"billing", "audit"})
