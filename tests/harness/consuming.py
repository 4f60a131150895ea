"""A local sink that consumes a real broker or the table: a handler that notes what it gets, and the configuration."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

from relay.config.consume import open_source
from relay.config.load import load
from sinks.local import Defer, Reject
from tests.harness.json_lines import read_json_lines
from tests.servers.base import wait_until
from tests.servers.proxy import FaultProxy

BROKERS = ("redis", "kafka", "sqs")
WAYS = ("table", *BROKERS)
FOLDER = "TEST_CONSUMING_FOLDER"
FOR_EVER = 1000
"""A number of attempts that no test reaches."""
WRITE_ALL = """
insert into relay.outbox (kind, key, payload)
select %s, job ->> 'key', job from json_array_elements(%s::json) with ordinality as jobs (job, nth) order by nth
"""


def numbered(count, start=0, **orders):
    return [{"n": n, **orders} for n in range(start, start + count)]


def handle(message):
    """Does what the payload says, and notes that it has `begun`, and that it is `done` or has `failed`.

    `until`: the name of a file that it waits for. `gate`: the name of a `Shop.gate` that it waits for, in one call that
    nothing interrupts. `sleeps`: seconds. `fails`: in so many attempts. The file `mended` ends sleeps and failures.
    """
    folder = Path(os.environ[FOLDER])
    orders = message.payload if message.body is None and isinstance(message.payload, dict) else {}
    try:
        _note(folder, message, "begun", has_row=message.id > 0)
        _obey(folder, message, orders)
    except BaseException:
        _note(folder, message, "failed")
        raise
    _note(folder, message, "done")


def _obey(folder, message, orders):
    while "until" in orders and not (folder / orders["until"]).exists():
        time.sleep(0.01)
    if "gate" in orders:
        with (folder / orders["gate"]).open() as gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
    if "sleeps" in orders and not (folder / "mended").exists():
        time.sleep(orders["sleeps"])
    if orders.get("kills"):
        os.kill(os.getpid(), signal.SIGKILL)
    if orders.get("rejects") and not (folder / "mended").exists():
        raise Reject("as the message says")
    if orders.get("defers") and not (folder / "mended").exists():
        raise Defer("as the message says")
    if message.attempts <= orders.get("fails", 0) and not (folder / "mended").exists():
        raise RuntimeError


def _note(folder, message, what, **more):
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
        **more,
    }
    file = os.open(folder / "notes.jsonl", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
    os.write(file, json.dumps(line).encode() + b"\n")
    os.close(file)


@dataclass
class Broker:
    """A fresh topic, stream or queue. The one with the name `table` stands for no broker."""

    name: str
    sink: dict[str, Any]
    """The keys of a sink that writes there."""
    write_foreign: Callable[[bytes], object]
    """Writes a record that none of our sinks would."""


def new_broker(request, name, *, ordered=False, partitions=2):
    if name == "table":
        return Broker(name, {}, None)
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


def new_proxy(request, broker):
    """Return a proxy in front of a broker, and the keys of a sink that lead through it."""
    if broker.name == "kafka":
        kafka = request.getfixturevalue("kafka")
        request.addfinalizer(kafka.brokers[0].proxy.resume)
        return kafka.brokers[0].proxy, {"client": broker.sink["client"] | kafka.proxied_client}
    url = broker.sink["url"] if broker.name == "redis" else broker.sink["client"]["endpoint_url"]
    proxy = FaultProxy.before(url).__enter__()
    request.addfinalizer(proxy.__exit__)
    if broker.name == "redis":
        return proxy, {"url": proxy.url(url)}
    return proxy, {"client": broker.sink["client"] | {"endpoint_url": proxy.url(url)}}


class Shop:
    """The sink `orders`, which writes everything to a broker, and the local sink `billing`, which consumes it.

    Without a broker, everything goes straight to `billing`. Pass `short_lease` if the test waits for a lease to be
    renewed or to expire, or for a call to time out.
    """

    def __init__(
        self, outbox, broker, *, ordered=False, short_lease=False, orders=None, consume=None, others=None, **billing
    ):
        self.outbox, self.broker, self.group = outbox, broker, f"billing-{uuid4().hex[:8]}"
        common = {"order": "key", "shards": 4} if ordered else {"order": "none"}
        common |= {"batch_messages": 200}
        if short_lease:
            common |= {"lease": "6s", "send_timeout": "3s"}
        self.local = {"type": "local", "handlers": {"*": "tests.harness.consuming:handle"}, "concurrency": 8, **common}
        self.sinks = {
            "orders": {**broker.sink, **common, **(orders or {})},
            "billing": {**self.local, "consume": {"sink": "orders", "group": self.group, **(consume or {})}, **billing},
        }
        for name, keys in (others or {}).items():
            self.sinks[name] = {**self.local, "consume": {"sink": "orders", "group": f"{self.group}-{name}"}, **keys}
        if broker.name == "table":
            self.sinks = {"billing": {**self.local, **billing}}
        outbox.configure(self.sinks)
        outbox.environment[FOLDER] = str(outbox.folder)

    def write(self, *payloads, key=None, kind="order.made", **columns):
        """Write one message for each payload, in their order."""
        for payload in payloads:
            self.outbox.insert(kind=kind, key=key, payload=json.dumps(payload), **columns)

    def write_all(self, payloads, kind="order.made"):
        """Write the payloads in one statement, in their order. Each may name its `key`."""
        self.outbox.sql(WRITE_ALL, kind, json.dumps(payloads))

    def send(self):
        """Deliver what is written to the broker, and consume nothing."""
        if "orders" in self.sinks:
            # On a busy machine, large calls outlast the scaled-down timeout, and are then sent again and again.
            sinks = json.loads(self.outbox.environment["RELAY_SINKS"])
            sinks["orders"] |= {"send_timeout": "60s", "lease": "120s"}
            drain = ("run", "--sink", "orders", "--drain")
            assert self.outbox.run_relay(*drain, timeout=180, RELAY_SINKS=json.dumps(sinks)).returncode == 0

    @contextmanager
    def gate(self, name):
        """Keep the jobs with this `gate` waiting, for the length of a `with` block."""
        with (self.outbox.folder / name).open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            try:
                yield
            finally:
                fcntl.flock(gate, fcntl.LOCK_UN)

    def touch(self, name):
        (self.outbox.folder / name).touch()

    def notes(self, what="done"):
        """The notes of one sort, or with `...` all, oldest first."""
        return [note for note in read_json_lines(self.outbox.folder / "notes.jsonl") if what in (..., note["what"])]

    def numbers(self, what="done", key=...):
        """The `n` of each noted payload, in the order of the notes."""
        return [json.loads(note["data"])["n"] for note in self.notes(what) if key in (..., note["key"])]

    def most_copies(self):
        """The most runs of one job that were under way at once. A run whose process was killed never ends."""
        running, most = Counter(), 0
        for note in self.notes(...):
            running[note["message_id"]] += 1 if note["what"] == "begun" else -1
            most = max(most, running[note["message_id"]])
        return most

    def wait_for(self, count, what="done", timeout=60):
        wait_until(lambda: len(self.notes(what)) >= count, timeout=timeout, what=f"{count} jobs being {what}")

    def lag(self, sink="billing"):
        if self.broker.name == "table":
            return 0
        with closing(open_source(load(None, self.outbox.environment).sinks[sink])) as source:
            return source.lag()

    def wait_until_acknowledged(self):
        wait_until(lambda: not self.outbox.count("sink = 'orders'"), what="all being sent")
        wait_until(lambda: not self.lag(), interval=0.1, timeout=60, what="all being acknowledged")

    def wait_until_finished(self):
        self.wait_until_acknowledged()
        self.outbox.wait_until_empty()
