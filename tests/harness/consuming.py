"""A local sink that consumes a real broker: the brokers, a handler that notes what it gets, and their configuration."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

from relay.config.consume import open_source
from relay.config.load import load
from sinks.local import Defer, Reject
from tests.servers.base import wait_until

BROKERS = ("redis", "kafka", "sqs")
FOLDER = "TEST_CONSUMING_FOLDER"


def handle(message):
    """Does what the payload says. `fails`: in so many attempts. `until`: the name of a file that it waits for."""
    folder = Path(os.environ[FOLDER])
    orders = message.payload if message.body is None and isinstance(message.payload, dict) else {}
    _note(folder, message, "begun")
    while "until" in orders and not (folder / orders["until"]).exists():
        time.sleep(0.01)
    if orders.get("kills"):
        os.kill(os.getpid(), signal.SIGKILL)
    if orders.get("rejects") and not (folder / "mended").exists():
        raise Reject("as the message says")
    if orders.get("defers") and not (folder / "mended").exists():
        raise Defer("as the message says")
    if message.attempts <= orders.get("fails", 0) and not (folder / "mended").exists():
        raise RuntimeError
    _note(folder, message, "done")


def _note(folder, message, what):
    line = {
        "what": what,
        "pid": os.getpid(),
        "kind": message.kind,
        "key": message.key,
        "message_id": str(message.message_id),
        "data": message.data.decode("latin-1"),
        "is_body": message.body is not None,
        "headers": dict(message.headers),
        "created_at": message.created_at.isoformat(),
        "attempts": message.attempts,
    }
    file = os.open(folder / "notes.jsonl", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    os.write(file, json.dumps(line).encode() + b"\n")
    os.close(file)


@dataclass
class Broker:
    """A fresh topic, stream or queue."""

    name: str
    sink: dict[str, Any]
    """The keys of a sink that writes there."""
    write_foreign: Callable[[bytes], object]
    """Writes a record that none of our sinks would."""


def new_broker(request, name, *, ordered=False, partitions=2):
    if name == "kafka":
        from confluent_kafka import Producer

        kafka = request.getfixturevalue("kafka")
        topic = kafka.new_topic(partitions=partitions)
        kafka.wait_for_coordinator(topic, topic)

        def produce(data):
            producer = Producer(kafka.client)
            producer.produce(topic, data)
            assert producer.flush(30) == 0

        return Broker(name, {"type": "kafka", "topic": topic, "client": kafka.client}, produce)
    if name == "redis":
        client, url = request.getfixturevalue("redis_client"), request.getfixturevalue("redis_url")
        return Broker(name, {"type": "redis-stream", "url": url}, lambda data: client.xadd("orders", {"payload": data}))
    server = request.getfixturevalue("elasticmq")
    queue = server.new_queue(fifo=ordered)

    def send(data):
        return server.boto().send_message(QueueUrl=queue, MessageBody=data.decode())

    return Broker(name, {"type": "sqs", "queue": queue, "client": server.client}, send)


class Shop:
    """The sink `orders`, which writes everything to a broker, and the local sink `billing`, which consumes it."""

    def __init__(self, outbox, broker, *, ordered=False, orders=None, consume=None, others=None, **billing):
        self.outbox, self.broker, self.group = outbox, broker, f"billing-{uuid4().hex[:8]}"
        common = {"order": "key", "shards": 4} if ordered else {}
        common |= {"lease": "6s", "send_timeout": "3s", "batch_messages": 200}
        self.local = {"type": "local", "handlers": {"*": "tests.harness.consuming:handle"}, "concurrency": 8, **common}
        self.sinks = {
            "orders": {**broker.sink, **common, **(orders or {})},
            "billing": {**self.local, "consume": {"sink": "orders", "group": self.group, **(consume or {})}, **billing},
        }
        for name, keys in (others or {}).items():
            self.sinks[name] = {**self.local, "consume": {"sink": "orders", "group": f"{self.group}-{name}"}, **keys}
        outbox.configure(self.sinks)
        outbox.environment[FOLDER] = str(outbox.folder)

    def write(self, *payloads, key=None, kind="order.made", **columns):
        """Write one message for each payload, in their order."""
        for payload in payloads:
            self.outbox.insert(kind=kind, key=key, payload=json.dumps(payload), **columns)

    def send(self):
        """Deliver what is written to the broker, and consume nothing."""
        assert self.outbox.run_relay("run", "--sink", "orders", "--drain").returncode == 0

    def touch(self, name):
        (self.outbox.folder / name).touch()

    def notes(self, what="done"):
        file = self.outbox.folder / "notes.jsonl"
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        return [note for note in map(json.loads, lines) if note["what"] == what]

    def numbers(self, what="done", key=...):
        """The `n` of each noted payload, in the order of the notes."""
        return [json.loads(note["data"])["n"] for note in self.notes(what) if key in (..., note["key"])]

    def wait_for(self, count, what="done", timeout=60):
        wait_until(lambda: len(self.notes(what)) >= count, timeout=timeout, what=f"{count} jobs being {what}")

    def lag(self, sink="billing"):
        with closing(open_source(load(None, self.outbox.environment).sinks[sink])) as source:
            return source.lag()

    def wait_until_acknowledged(self):
        wait_until(lambda: not self.outbox.count("sink = 'orders'"), what="all being sent")
        wait_until(lambda: not self.lag(), interval=0.1, timeout=60, what="all being acknowledged")

    def wait_until_finished(self):
        self.wait_until_acknowledged()
        self.outbox.wait_until_empty()
