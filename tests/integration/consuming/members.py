"""Sources without a relay, so that a test decides when each member of a group fetches, and what it acknowledges."""

import json
import time
from contextlib import suppress
from uuid import uuid4

from confluent_kafka import Producer

from relay.config.consume import open_source
from relay.config.load import load
from sinks.base import SinkUnavailable
from tests.servers.base import wait_until


class Group:
    """A consumer group of a broker's sink. The keys are those of the local sink."""

    def __init__(self, request, sink, *, ordered=False, consume=None, **keys):
        self._request, self.sink, self.name = request, sink, f"group-{uuid4().hex[:8]}"
        consume = {"sink": "orders", "group": self.name, **(consume or {})}
        self._local = {"type": "local", "handlers": {"*": "tests.harness.consuming:handle"}, "consume": consume}
        self._local |= {"order": "key" if ordered else "none", **keys}

    def member(self, *, lease=30, **sink):
        """Return a new member. `lease` is in seconds, and the other keys replace those of the broker's sink."""
        times = {"lease": lease, "send_timeout": lease / 2}
        sinks = {"orders": self.sink | times | sink, "billing": self._local | times}
        environment = {"RELAY_DATABASE_URL": "postgresql:///unused", "RELAY_SINKS": json.dumps(sinks)}
        environment["RELAY_ROUTES"] = json.dumps([{"kind": "*", "sink": "billing"}])
        source = open_source(load(None, environment).sinks["billing"])
        self._request.addfinalizer(source.close)
        return source


def fetch(source, most=100):
    with suppress(SinkUnavailable):
        return list(source.fetch(most, 0.02))
    time.sleep(0.02)
    return []


def take(source, count):
    """Fetch until so many records have come."""
    records, deadline = [], time.monotonic() + 60
    while len(records) < count:
        assert time.monotonic() < deadline, f"only {len(records)} of {count} records have come"
        records += fetch(source, count - len(records))
    return records


def keep_up(*sources, until=None, seconds=0.0, most=0):
    """Let the members fetch for some seconds, or until a condition holds. Return what they got."""
    records, end = [], time.monotonic() + seconds

    def is_over():
        records.extend(record for source in sources for record in fetch(source, most))
        return until() if until else time.monotonic() >= end

    wait_until(is_over, timeout=60 + seconds, interval=0.001)
    return records


def ours():
    """Return the fields that make a record one of our messages."""
    return {"message_id": str(uuid4()), "kind": "order.made"}


def numbers(records):
    return [json.loads(record.message.data)["n"] for record in records]


def add(client, count):
    """Add numbered messages to the stream `orders`."""
    return [client.xadd("orders", ours() | {"payload": json.dumps({"n": n})}) for n in range(count)]


def produce(kafka, topic, *records):
    """Write records, each given by the arguments of `Producer.produce`."""
    producer = Producer(kafka.client)
    for record in records:
        producer.produce(topic, **record)
    assert producer.flush(30) == 0


def numbered(count, **more):
    """Return numbered messages for `produce`."""
    return [{"value": json.dumps({"n": n}), "headers": ours(), **more} for n in range(count)]


def send(sqs, queue, count):
    """Send numbered messages to a queue."""
    for n in range(count):
        attributes = {name: {"DataType": "String", "StringValue": text} for name, text in ours().items()}
        sqs.send_message(QueueUrl=queue, MessageBody=json.dumps({"n": n}), MessageAttributes=attributes)
