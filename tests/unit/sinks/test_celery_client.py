"""What the sinks refuse of a message in the format of `relay.celery`, which any writer can imitate."""

from __future__ import annotations

import pytest

from sinks.base import SinkConfig, Unsendable
from sinks.rabbitmq.options import RabbitMqOptions
from sinks.rabbitmq.publications import PublicationMaker
from sinks.redis.celery import CeleryOptions, CelerySink
from sinks.shared.envelopes.celery import to_task
from sinks.testing.messages import batch
from tests.harness.celery_messages import task


def on_redis(one, **options):
    return CelerySink(SinkConfig("tasks", CeleryOptions(url="redis://unused", **options))).pusher(batch([one]))(one)


def on_rabbitmq(one, **options):
    config = SinkConfig("tasks", RabbitMqOptions(url="amqp://unused", envelope="celery", **options))
    return PublicationMaker(config).make(one, 0)


@pytest.mark.parametrize("encode", [on_redis, on_rabbitmq])
@pytest.mark.parametrize(
    "changes",
    [
        {"client": 2},
        {"payload": b"[]"},
        {"headers": {"compression": "application/x-gzip"}},
        {"headers": {"eta": "tomorrow"}},
        {"headers": {"own": {"__type__": "unknown", "__value__": 1}}},
        {"properties": {"expiration": "-1"}},
    ],
)
def test_what_a_worker_could_not_read(encode, changes):
    assert encode(task(payload=b'[[{"__type__": "money", "__value__": 1}], {}, null]'))
    with pytest.raises(Unsendable):
        encode(task(**changes))


@pytest.mark.parametrize(
    ("encode", "changes", "options"),
    [
        (on_redis, {"prefix": ""}, {"prefix": "shop:"}),
        (on_redis, {"queue": "_kombu", "list_suffix": ".x1"}, {}),
        (on_redis, {"queue": "celery.pidbox", "broadcast": True}, {}),
        (on_redis, {"broadcast": True}, {"queue": "only"}),
        (on_rabbitmq, {"exchange": "celery.pidbox"}, {}),
        (on_rabbitmq, {"exchange": "other"}, {"exchange": "only"}),
        (on_rabbitmq, {"exchange": "other"}, {"routing_key": "shop.{header.queue}"}),
        (on_rabbitmq, {"headers": {"CC": ["other"]}}, {}),
        (on_rabbitmq, {"properties": {"priority": 256}}, {}),
        (on_rabbitmq, {"properties": {"reply_to": "amq.rabbitmq.reply-to"}}, {}),
    ],
)
def test_what_would_go_where_the_sink_does_not_send(encode, changes, options):
    assert encode(task(), **options)
    with pytest.raises(Unsendable):
        encode(task(**changes), **options)


def test_the_encoder_of_earlier_releases_rejects_the_format():
    with pytest.raises(Unsendable, match=r"celery\."):
        to_task(task(), "1", ())
