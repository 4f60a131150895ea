"""Which sinks are ordered if the file omits `order`."""

import pytest

from relay.config.load import load
from tests.unit.configured import DATABASE, problems, settings, write

REDIS = 'url = "redis://127.0.0.1:1"\n'
AWS = 'region = "eu-west-1"\nclient = { endpoint_url = "http://127.0.0.1:1" }\n'
STREAM = 'type = "redis-stream"\n' + REDIS
CLUSTER = 'type = "redis-stream"\nurl = "redis+cluster://127.0.0.1:1"\n'
KAFKA = 'type = "kafka"\ntopic = "orders"\nclient."bootstrap.servers" = "127.0.0.1:1"\n'
LOCAL = 'type = "local"\nhandlers = { "*" = "builtins:id" }\n'
RABBITMQ = 'type = "rabbitmq"\nurl = "amqp://127.0.0.1:1"\n'
SQS = 'type = "sqs"\n' + AWS
SNS = 'type = "sns"\nclient.endpoint_url = "http://127.0.0.1:1"\n'
TOPIC = "arn:aws:sns:eu-west-1:000000000000:orders"

ORDERED = {
    "stream": STREAM,
    "one stream in a cluster": CLUSTER + 'stream = "orders"',
    "kafka": KAFKA,
    "kafka with linger.ms": KAFKA + 'client."linger.ms" = 20',
    "local": LOCAL,
    "fair by a header": LOCAL + 'fair_by = "{header.tenant}"',
    "http": 'type = "http"\nurl = "http://127.0.0.1:1"',
    "nats": 'type = "nats"\nurl = "nats://127.0.0.1:1"\nsubject = "orders"',
    "rabbitmq": RABBITMQ,
    "fifo queue": SQS + 'queue = "orders.fifo"',
    "fifo topic": SNS + f'topic = "{TOPIC}.fifo"',
}
UNORDERED = {
    "stated": STREAM + 'order = "none"',
    "sidekiq": 'type = "sidekiq"\n' + REDIS,
    "celery": 'type = "celery"\n' + REDIS,
    "bullmq": 'type = "bullmq"\n' + REDIS,
    "celery on rabbitmq": RABBITMQ + 'envelope = "celery"',
    "plug-in": 'type = "scripted"\nfolder = "."',
    "fair by the key": LOCAL + 'fair_by = "{key}"',
    "fair by the key, with a default": LOCAL + 'fair_by = "{key:none}"',
    "many streams in a cluster": CLUSTER + 'stream = "{kind}"',
    "random partitioner": KAFKA + 'client.partitioner = "random"',
    "no idempotence": KAFKA + 'client."enable.idempotence" = false',
    "standard queue": SQS + 'queue = "orders"',
    "standard topic": SNS + f'topic = "{TOPIC}"',
    "groups by kind": SQS + 'queue = "orders.fifo"\ngroup = "{kind}"',
}


def file(keys):
    return f"{DATABASE}[sinks.orders]\n{keys}\n"


@pytest.mark.parametrize("name", ORDERED)
def test_a_key_orders_where_consumers_see_the_order(tmp_path, name):
    loaded = settings(tmp_path, file(ORDERED[name]))
    sink = loaded.sinks["orders"]
    assert (sink.order, sink.shards, sink.after_dead, sink.strict) == ("key", 64, "block", False)
    assert loaded.sources.warnings == []


@pytest.mark.parametrize("name", UNORDERED)
def test_other_sinks_are_unordered(tmp_path, name):
    sink = settings(tmp_path, file(UNORDERED[name])).sinks["orders"]
    assert (sink.order, sink.shards, sink.after_dead) == ("none", 0, "skip")


@pytest.mark.parametrize("queue", ["orders", "{sink}", "orders-{kind}", "{header.team}-{kind}"])
def test_a_standard_queue_refuses_order(tmp_path, queue):
    (problem,) = problems(tmp_path, file(f'{SQS}queue = "{queue}"\norder = "key"'))
    assert "sinks.orders.order: " in problem


@pytest.mark.parametrize("queue", ["orders-{kind}.fifo", "{header.queue}", "shop-{header.queue:orders.fifo}"])
def test_a_template_that_can_name_fifo_queues_accepts_order(tmp_path, queue):
    assert settings(tmp_path, file(f'{SQS}queue = "{queue}"\norder = "key"')).sinks["orders"].ordered


@pytest.mark.parametrize(
    ("keys", "order", "is_certain"),
    [
        ('type = "redis-stream"\nurl = "${UNSET}"\nstream = "orders"', "key", True),
        ('type = "kafka"\nclient."bootstrap.servers" = "${UNSET}"', "key", True),
        ('type = "http"\nurl = "${UNSET}"', "key", True),
        ('type = "sqs"\nregion = "${UNSET}"\nqueue = "orders.fifo"', "key", True),
        ('type = "sidekiq"\nurl = "${UNSET}"', "none", True),
        ('type = "redis-stream"\nurl = "${UNSET}"\nstream = "{kind}"', "none", False),
        ('type = "sqs"\nqueue = "${UNSET}"', "none", False),
    ],
)
def test_apply_knows_the_order_without_the_secrets_or_knows_that_it_does_not(tmp_path, keys, order, is_certain):
    sink = load(write(tmp_path, file(keys)), {}, brokers=False).sinks["orders"]
    assert (sink.order, sink.is_order_certain) == (order, is_certain)


@pytest.mark.parametrize(
    ("source", "is_ordered"),
    [
        (KAFKA, True),
        (KAFKA + 'order = "none"', False),
        (STREAM, True),
        (ORDERED["fifo queue"], True),
        (UNORDERED["standard queue"], False),
    ],
)
def test_a_consumer_is_ordered_if_its_broker_is(tmp_path, source, is_ordered):
    consumer = f'[sinks.billing]\n{LOCAL}consume = {{ sink = "orders" }}\n[[routes]]\nkind = "*"\nsink = "orders"\n'
    assert settings(tmp_path, file(source) + consumer).sinks["billing"].ordered == is_ordered


def test_only_a_sink_that_omits_its_order_follows_the_database(tmp_path):
    sink = settings(tmp_path, file(KAFKA)).sinks["orders"]
    unordered = sink.with_stored_order(0)
    assert (unordered.order, unordered.shards, unordered.after_dead, unordered.overlap) == ("none", 0, "skip", False)
    assert unordered.with_stored_order(64) == sink
    stated = settings(tmp_path, file(KAFKA + 'order = "key"')).sinks["orders"]
    assert stated.with_stored_order(0) is stated
