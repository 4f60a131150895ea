"""The properties, the exchange and `unroutable` of a RabbitMQ sink, as people write them."""

import pytest

from sinks.base import SinkConfig, Unsendable, read_headers
from sinks.rabbitmq.sink import RabbitMqSink
from sinks.testing import message


def sink(**keys):
    return RabbitMqSink(SinkConfig("main", RabbitMqSink.Options(url="amqp://127.0.0.1", **keys)))


def value(name, template, given):
    one = message(1, headers=read_headers(f'{{"h": {given}}}'))
    return getattr(sink(properties={name: template}).encode(one, 0).properties, name)


@pytest.mark.parametrize(
    ("name", "template", "given", "expected"),
    [
        ("priority", 3, "null", 3),
        ("priority", "{header.h:4}", "null", 4),
        ("priority", "{header.h:}", "null", None),
        ("priority", "{header.h}", "0", 0),
        ("priority", "{header.h}", "5.0", 5),
        ("priority", "{header.h}", '" 5 "', 5),
        ("expiration", "1.1s", "null", "1100"),
        ("expiration", "{header.h}", "1500", "1500"),
        ("expiration", "{header.h}s", "90", "90000"),
        ("expiration", "{header.h:1h}", '"2 min"', "120000"),
        ("reply_to", "replies.{header.h}", '"a"', "replies.a"),
        ("reply_to", "{header.h}", '""', None),
    ],
)
def test_a_property_s_value(name, template, given, expected):
    assert value(name, template, given) == expected


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("priority", ["256", "-1", "1.5", '"high"', "true", "[1]"]),
        ("expiration", ["-1", "1.5", "315360000001", '"soon"', '"2030-01-01"', "{}"]),
        ("correlation_id", [f'"{"é" * 128}"']),
        ("reply_to", ['"amq.rabbitmq.reply-to"']),
    ],
)
def test_a_value_that_rabbitmq_would_refuse_names_its_property(name, values):
    for given in values:
        with pytest.raises(Unsendable, match=f"properties.{name}"):
            value(name, "{header.h}", given)


@pytest.mark.parametrize(
    "keys",
    [
        {"properties": {"priority": 256}},
        {"properties": {"priority": "{header.h:high}"}},
        {"properties": {"expiration": 60}},
        {"properties": {"reply_to": "amq.rabbitmq.reply-to"}},
        {"properties": {"user_id": "x"}},
        {"properties": {"reply_to": "x"}, "envelope": "celery"},
        {"unroutable": "drop"},
        {"unroutable": "drop", "exchange": "tasks", "envelope": "celery"},
        {"exchange": "{nothing}"},
        {"exchange": "amq.rabbitmq.{kind}"},
    ],
)
def test_a_mistake_names_its_key(keys):
    with pytest.raises(ValueError, match=next(iter(keys))):
        sink(**keys)


def test_a_celery_task_gets_a_priority():
    task = message(1, kind="shop.ship", payload=b"[]", headers={"p": 7})
    assert sink(envelope="celery", properties={"priority": "{header.p}"}).encode(task, 0).properties.priority == 7
