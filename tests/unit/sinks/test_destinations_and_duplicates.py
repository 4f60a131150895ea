"""What the sinks for HTTP, SNS, BullMQ, NATS and RabbitMQ tell an operator about dead and requeued messages."""

import json
from contextlib import closing
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest

from relay.admin.dead import RequeuedMessage
from relay.admin.requeue_outcome import _count_maybe_dropped
from relay.config.load import load
from sinks.base import Reject, Unsendable
from sinks.testing.messages import batch, message

ARN = "arn:aws:sns:eu-west-1:123456789012:"
HOOK = "http://127.0.0.1:1/s3cret"
BULLMQ = {"type": "bullmq", "url": "redis://127.0.0.1", "queue": "{kind}"}


def configured(keys):
    return load(None, {"RELAY_DATABASE_URL": "postgresql:///x", "RELAY_SINKS": json.dumps({"a": keys})}).sinks["a"]


def make(keys):
    sink = configured(keys)
    return sink.sink_class(sink.config)


@pytest.mark.parametrize(
    "keys",
    [
        BULLMQ,
        {"type": "sns", "topic": ARN + "{kind}"},
        {"type": "http", "endpoint": "{kind}", "endpoints": {"one": {"url": HOOK}}},
    ],
)
def test_an_error_names_the_invalid_destination(keys):
    with pytest.raises(Unsendable, match='a:b c"; expected'):
        make(keys).destination(message(1, kind="a:b c"))


def test_an_error_about_a_path_names_only_the_value_at_fault():
    with closing(make({"type": "http", "url": HOOK + "/{header.t:s3cret}/{key}"})) as sink:
        (outcome,) = sink.send(batch([message(1, key="a/..")]))
    assert outcome.reason.endswith(': "a/.."')
    assert "s3cret" not in outcome.reason


def test_an_endpoint_gets_no_shadow_copy_unasked():
    with closing(make({"type": "http", "url": HOOK})) as sink:
        (outcome,) = sink.send(batch([message(1, headers={"relay.shadow": "apart"})]))
    assert isinstance(outcome, Reject)
    assert 'shadow = "marked"' in outcome.reason


@pytest.mark.parametrize(
    ("keys", "count"),
    [
        ({"type": "rabbitmq", "url": "amqp://127.0.0.1"}, 0),
        ({"type": "sns", "topic": ARN + "orders"}, 0),
        ({"type": "sns", "topic": ARN + "orders.fifo"}, 1),
        ({"type": "sns", "topic": ARN + "{kind}"}, 1),
        ({"type": "nats", "url": "nats://127.0.0.1", "subject": "a"}, 2),
        (BULLMQ, 3),
    ],
)
def test_requeued_messages_that_the_broker_may_drop(keys, count):
    now = datetime.now(UTC)
    ages = [timedelta(minutes=1), timedelta(hours=1), timedelta(days=90)]
    requeued = [RequeuedMessage(1, "a", uuid4(), now - age, False, same) for age in ages for same in (True, False)]
    assert _count_maybe_dropped(requeued, configured(keys), now.isoformat()) == count
