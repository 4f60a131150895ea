"""What arrives in SQS, compared with what Celery's own client sends."""

import json
from base64 import b64decode
from uuid import uuid4

import celery
import pytest
from kombu import Exchange, Queue
from kombu.transport.SQS import Channel, UndefinedQueueException

from relay.celery import Celery
from relay.errors import InvalidMessage
from tests.integration.celery import conftest

engine, new_app = conftest.engine, conftest.new_app
ATTRIBUTES = {"a": {"DataType": "String", "StringValue": "zoë"}, "b": {"DataType": "Binary", "BinaryValue": b"\xff"}}
PICKLE = "application/x-python-serialize"


@pytest.fixture
def on_sqs(new_app, elasticmq, monkeypatch):
    monkeypatch.setattr(Channel, "_queue_cache", {})  # kombu shares it among applications.
    monkeypatch.setenv("AWS_ENDPOINT_URL", elasticmq.url)

    def new(app_class, **transport):
        return new_app(
            app_class,
            broker_url=f"sqs://x:x@{elasticmq.host}:{elasticmq.port}",
            broker_transport_options={"region": "elasticmq", "is_secure": False, **transport},
            task_queues=[Queue("celery"), Queue("feeds", Exchange("topics", "topic"), routing_key="feed.#")],
            outbox_content_types=[PICKLE],
        )

    return new


@pytest.fixture
def configure(outbox, elasticmq):
    sink = {"type": "sqs", "envelope": "celery", "client": elasticmq.client, "lease": "60s", "send_timeout": "30s"}
    return lambda **keys: outbox.configure({"tasks": sink | keys})


def read(message):
    text = message["Body"]
    document = json.loads(text if text.startswith("{") else b64decode(text))
    del document["properties"]["delivery_tag"]
    return document, text[0], message.get("MessageAttributes"), message["Attributes"].get("MessageGroupId")


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("queue", "transport", "options"),
    [
        ("a-b_c", {}, {"queue": "a.b:c", "message_attributes": ATTRIBUTES, "priority": 3, "serializer": "pickle"}),
        ("celery", {"sqs_base64_encoding": False}, {"compression": "gzip"}),
        ("feeds", {}, {"queue": "feeds", "routing_key": "feed.urgent"}),
        ("a.fifo", {}, {"queue": "a.fifo"}),
        ("a.fifo", {}, {"queue": "a.fifo", "MessageGroupId": "tenant"}),
    ],
)
def test_same_message(on_sqs, configure, outbox, elasticmq, queue, transport, options):
    configure(content_types=[PICKLE])
    prefix = uuid4().hex
    for app_class in celery.Celery, Celery:
        app = on_sqs(app_class, queue_name_prefix=prefix, **transport)
        app.add.apply_async(["zoë\0"], task_id="same", reply_to="same", **options)
    assert not outbox.is_empty()
    outbox.run_relay("run", "--drain")
    theirs, ours = map(read, elasticmq.take(elasticmq.boto().get_queue_url(QueueName=prefix + queue)["QueueUrl"]))
    assert ours == theirs


def test_predefined_queue_and_waiting_tasks(on_sqs, configure, outbox, elasticmq):
    configure()
    url = elasticmq.new_queue()
    for app_class, error in (celery.Celery, UndefinedQueueException), (Celery, InvalidMessage):
        app = on_sqs(app_class, predefined_queues={"celery": {"url": url}})
        app.add.apply_async([1], task_id="same", reply_to="same")
        app.add.apply_async([2], DelaySeconds=900)
        with pytest.raises(error, match="predefined_queues"):
            app.add.apply_async(queue="other")
    app.add.apply_async([3], countdown=86_400)
    outbox.run_relay("run", "--drain")
    theirs, ours = map(read, elasticmq.take(url))
    assert ours == theirs
    counts = elasticmq.boto().get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]
    assert counts["ApproximateNumberOfMessagesDelayed"] == "2"
    assert outbox.sql("select payload->0->0, run_at > now() + '23h' from relay.outbox") == [(3, True)]


def test_wrong_tasks_die_alone_and_sql_can_write_tasks(on_sqs, configure, outbox, elasticmq):
    prefix = uuid4().hex
    configure(prefix=prefix)
    url = elasticmq.boto().create_queue(QueueName=f"{prefix}celery")["QueueUrl"]
    app = on_sqs(Celery, queue_name_prefix=prefix)
    wrong = {
        "content_types": {"serializer": "pickle"},
        "queue": {"queue": "a b"},
        "DelaySeconds": {"DelaySeconds": "soon"},
        "message_attributes": {"message_attributes": {"a": {"DataType": "String", "StringValue": "\0"}}},
    }
    for word, options in wrong.items():
        app.send_task(word, **options)
    outbox.sql("""insert into relay.outbox (kind, payload, headers)
                  values ('now', '[1]', null), ('later', '[]', '{"celery": {"headers": {"eta": "2999-01-01"}}}')""")
    outbox.run_relay("run", "--drain")
    assert dict(outbox.sql("select kind, strpos(error, kind) > 0 from relay.dead")) == dict.fromkeys(wrong, True)
    assert outbox.sql("select kind from relay.outbox") == [("later",)]
    [(task, *_)] = map(read, elasticmq.take(url))
    assert (task["headers"]["task"], task["properties"]["delivery_info"]["routing_key"]) == ("now", "celery")
