"""The key `consume`: what it links, and what is refused at the start."""

import pytest

from tests.unit.configured import DATABASE, problems, settings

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
        (configuration(KAFKA), "consume", "destinations"),
        (configuration(KAFKA, consume='sink = "orders", destinations = "*"'), "consume", "patterns"),
        (configuration(REDIS, consume='sink = "orders", destinations = ["a", "b"]'), "consume", "one stream"),
        (configuration(REDIS, consume='sink = "orders", destinations = "order.*"'), "consume", "one stream"),
        (configuration(TOPIC + 'envelope = "debezium"'), "consume", "debezium"),
        (configuration(TOPIC + 'schema_registry = { url = "http://127.0.0.1:1" }'), "consume", "schema_registry"),
        (configuration(SQS + 'queue = "tasks"\nenvelope = "celery"'), "consume", "celery"),
        (configuration(REDIS + 'large_payloads = { bucket = "large" }'), "consume", "large_payloads"),
        (configuration(TOPIC, ORDERED), "order", '"orders"'),
        (configuration(SQS + ORDERED + 'queue = "orders"', ORDERED), "order", "FIFO"),
        (configuration(SQS + ORDERED + 'queue = "orders.fifo"\ngroup = "{kind}"', ORDERED), "order", "FIFO"),
        (configuration(TOPIC, 'rate = "5/s"'), "rate", '"orders"'),
        (configuration(TOPIC, "for_handlers = true"), "for_handlers", "kafka"),
    ],
    ids=range(18),
)
def test_what_is_refused(tmp_path, text, key, word):
    (problem,) = problems(tmp_path, text)
    assert f"sinks.billing.{key}: " in problem
    assert word in problem
