"""Where messages go, and what is there in the end."""

from __future__ import annotations

import copy
import json
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from types import MappingProxyType
from typing import Any

from confluent_kafka import Consumer, TopicPartition

from tests.crash.brokers import Copy
from tests.model.jobs import is_refused, uneven_s
from tests.model.stage import Stage, Wires
from tests.servers.webhooks import Request, run_receiver

REDIS_HOST = "redis.model"
SEEDED = "seeded"
"""The sink that starts from a history; and a file in the world's folder, once it has routes in the relays' files."""
# Each may come late, or twice.
SPOIL = """
if redis.call('exists', KEYS[1]) == 1 and redis.call('exists', KEYS[2]) == 0 then
  redis.call('rename', KEYS[1], KEYS[2])
  redis.call('set', KEYS[1], 'something else')
end
"""
RESTORE = "if redis.call('exists', KEYS[2]) == 1 then redis.call('rename', KEYS[2], KEYS[1]) end"
PARTITIONS = 6
PATIENT = 1_000_000
"""Attempts of messages that nothing but a fault of the relay could make dead."""


class Destination(ABC):
    """One sink of a seed.

    `exact`: second copies are a fault. `may_die`: what it is told to refuse becomes dead. `refuses`: it
    answers certain messages as in an outage.
    """

    exact = False
    refuses = False
    may_die = False
    at_least: Mapping[str, Any] = MappingProxyType({})
    """Keys that it has in every relay, whatever that relay has for the others."""

    def __init__(self, name: str, keys: Mapping[str, Any]) -> None:
        self.name = name
        self.shards: int = keys.get("shards", 0)
        """0: unordered."""
        self.strict = keys.get("strict", False)
        self.blocks = self.shards > 0 and keys.get("after_dead") != "skip"
        self._keys = keys

    @property
    def ordered(self) -> bool:
        return self.shards > 0

    @property
    def entry(self) -> Destination:
        """The sink to which the routes give its messages."""
        return self

    def shares(self) -> dict[str, tuple[int, int]]:
        """The buckets of its routes, by sink."""
        return {self.name: (0, 100)}

    def lag(self, group: str) -> int:
        """The messages of its broker that a consumer group has not acknowledged."""
        raise NotImplementedError

    def add_keys(self, keys: Mapping[str, Any]) -> None:
        self._keys = {**self._keys, **keys}

    def keys(self) -> dict[str, Any]:
        """Its keys, as all relays have them."""
        order = {"order": "key", "shards": self.shards} if self.ordered else {"order": "none"}
        return {**self._keys, **order, "max_attempts": 4 if self.may_die else PATIENT}

    @abstractmethod
    def held(self) -> Iterator[Copy]:
        """All copies; those of a key in the order in which they came."""


def copy_of(payload: bytes | str) -> Copy:
    number, key, *_ = json.loads(payload)
    return Copy(number, key)


class RedisDestination(Destination):
    """A stream or a queue of one server. Each relay has a way of its own there (`resolver`)."""

    exact = True

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        super().__init__(name, {"url": f"redis://{REDIS_HOST}:6379/0", **keys})
        self._redis = stage.redis
        self.key = keys.get("stream") or f"queue:{keys['queue']}"
        self.consumed = f"{self.key}:consumed"
        """Where consumers put the jobs that they take, if there are any (`window.py`)."""

    def spoil(self) -> None:
        """Put something in its place that nothing can be pushed to."""
        with self._redis.server.client(timeout=2.0) as client:
            client.eval(SPOIL, 2, self.key, f"{self.key}:aside")

    def restore(self) -> None:
        """Unless it is as it should be."""
        with self._redis.server.client(timeout=2.0) as client:
            client.eval(RESTORE, 2, self.key, f"{self.key}:aside")

    def held(self) -> Iterator[Copy]:
        return (one for replay, one in self.entries() if replay is None or self.name == SEEDED)

    def entries(self) -> Iterator[tuple[int | None, Copy]]:
        """All copies, each with the number of the replay that sent it."""
        with self._redis.server.client() as client:
            if self._keys["type"] == "sidekiq":
                waiting, consumed = client.pipeline().lrange(self.key, 0, -1).lrange(self.consumed, 0, -1).execute()
                jobs = waiting + consumed
                for job in map(json.loads, reversed(jobs)):
                    yield job.get("replay"), copy_of(json.dumps(job["args"]))
            else:
                entries: Any = client.xrange(self.key)
                for _, fields in entries:
                    yield int(fields.get(b"header:relay.replay", 0)) or None, copy_of(fields[b"payload"])

    def lag(self, group: str) -> int:
        with self._redis.server.client() as client:
            groups: Any = client.xinfo_groups(self.key) if client.exists(self.key) else ()
            found = next((one for one in groups if one["name"] == group.encode()), {})
            unread: Any = client.xrange(self.key, b"(" + found.get("last-delivered-id", b"0-0"))
        return len(unread) + found.get("pending", 0)

    def seeded(self) -> RedisDestination:
        """The sink that starts from this one's history: a stream, ordered if this one is."""
        other = copy.copy(self)
        other.name = other.key = SEEDED
        other.shards, other.strict = 5 * self.ordered, False
        other._keys = {"type": "redis-stream", "stream": SEEDED, "url": self._keys["url"], "backoff": BACKOFF}
        return other


def source_of(sinks: Sequence[Destination]) -> RedisDestination:
    """The one that is replayed."""
    return next(sink for sink in sinks if isinstance(sink, RedisDestination))


class LocalDestination(Destination):
    """Functions of `jobs.py`, which fail on demand. The plan decides where they run, and with which limits."""

    may_die = True
    refuses = True

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        handlers = {"*": f"tests.model.jobs:{name}"}
        super().__init__(name, {"type": "local", "handlers": handlers, **keys})
        self._file = wires.folder / f"{name}.jsonl"

    @property
    def concurrency(self) -> int:
        return self._keys["concurrency"]

    @property
    def has_threads(self) -> bool:
        return self._keys["executor"] == "thread"

    def held(self) -> Iterator[Copy]:
        if self._file.exists():
            # What was killed in the middle of a line did not do its work; lines are whole or absent.
            yield from map(copy_of, self._file.read_text().splitlines())


class ConsumingDestination(LocalDestination):
    """The same, behind the broker of a second sink. Its group has its own name."""

    # Behind a run of refused messages, a broker's other messages have to wait.
    refuses = False

    def __init__(self, name: str, keys: Mapping[str, Any], broker: Destination, stage: Stage, wires: Wires) -> None:
        super().__init__(name, {"consume": {"sink": broker.name}, **keys}, stage, wires)
        self._broker, self.at_least = broker, broker.at_least
        self.table_share = 0
        """The buckets below this one go straight to its table."""

    @property
    def entry(self) -> Destination:
        return self._broker

    def shares(self) -> dict[str, tuple[int, int]]:
        shares = {self.name: (0, self.table_share), self._broker.name: (self.table_share, 100)}
        return {name: (low, high) for name, (low, high) in shares.items() if low < high}


def consumers_of(sinks: Sequence[Destination]) -> list[ConsumingDestination]:
    return [sink for sink in sinks if isinstance(sink, ConsumingDestination)]


def with_brokers(sinks: Sequence[Destination]) -> list[Destination]:
    """These sinks, and those that they consume."""
    return [*sinks, *(sink.entry for sink in consumers_of(sinks))]


class HttpDestination(Destination):
    """One endpoint, so that its refusals open the circuit."""

    refuses = True

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        self._folder = wires.folder
        self._receiver = wires.stack.enter_context(run_receiver())
        super().__init__(
            name,
            {"type": "http", "url": wires.stack.enter_context(stage.profile.to_broker(self._receiver.url)), **keys},
        )
        self._receiver.answer = self._answer

    def _answer(self, request: Request) -> int:
        if (self._folder / "down").exists():
            return 503
        time.sleep(uneven_s(0.7))
        if random.random() < 0.02 and not (self._folder / "healed").exists():
            return 502
        return 401 if is_refused(self._folder, self.name, json.loads(request.body)[2:]) else 204

    def held(self) -> Iterator[Copy]:
        return (copy_of(request.body) for request in list(self._receiver.accepted))


class SlotsDestination(Destination):
    """A stream for each key, spread over a cluster's nodes. All relays go there by the nodes' own proxies."""

    exact = True

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        assert stage.slots
        self._cluster = stage.slots
        super().__init__(
            name, {"type": "redis-stream", "url": self._cluster.url, "stream": f"{name}:{{key:none}}", **keys}
        )

    def held(self) -> Iterator[Copy]:
        for client in self._cluster.clients:
            for stream in client.scan_iter(f"{self.name}:*"):
                entries: Any = client.xrange(stream)
                yield from (copy_of(fields[b"payload"]) for _, fields in entries)


class SentinelDestination(Destination):
    """A stream of a primary whose replica must confirm; sentinels say which one that is."""

    exact = True

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        assert stage.sentinel
        self._sentinel = stage.sentinel
        there = {"url": self._sentinel.url, "stream": name, "wait_replicas": 1}
        super().__init__(name, {"type": "redis-stream", **there, **keys})

    def held(self) -> Iterator[Copy]:
        with self._sentinel.current().client() as client:
            entries: Any = client.xrange(self.name)
            yield from (copy_of(fields[b"payload"]) for _, fields in entries)


class KafkaDestination(Destination):
    """A topic of this seed alone."""

    # Whoever takes a dead sender's messages over ends its transactions first, one identity after the other.
    at_least = MappingProxyType({"send_timeout": "3s", "lease": "9s"})

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        assert stage.kafka
        self._cluster = stage.kafka
        self._topic = self._cluster.new_topic(partitions=PARTITIONS, replicas=min(3, len(self._cluster.brokers)))
        self.exact = "exactly_once" in keys
        client = self._cluster.proxied_client if stage.profile.broker_s else self._cluster.client
        super().__init__(name, {"type": "kafka", "topic": self._topic, "client": client, **keys})

    def held(self) -> Iterator[Copy]:
        return (copy_of(record.value or b"") for record in self._cluster.read(self._topic, timeout=60))

    def lag(self, group: str) -> int:
        with closing(Consumer({**self._cluster.client, "group.id": group})) as consumer:
            committed = consumer.committed([TopicPartition(self._topic, n) for n in range(PARTITIONS)], timeout=60)
            return sum(consumer.get_watermark_offsets(one, timeout=60)[1] - max(one.offset, 0) for one in committed)


class SqsDestination(Destination):
    """A queue of this seed alone. All relays go there by one proxy."""

    def __init__(self, name: str, keys: Mapping[str, Any], stage: Stage, wires: Wires) -> None:
        assert stage.sqs
        assert stage.before_sqs
        self._server = stage.sqs
        # A FIFO queue drops second copies by itself, for five minutes.
        self.exact = "shards" in keys
        self._queue = self._server.new_queue(fifo=self.exact)
        client = self._server.client_by(stage.before_sqs.port)
        super().__init__(name, {"type": "sqs", "queue": self._queue, "client": client, **keys})

    def held(self) -> Iterator[Copy]:
        return (copy_of(message["Body"]) for message in self._server.take(self._queue))

    def lag(self, group: str) -> int:
        names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        counts = self._server.boto().get_queue_attributes(QueueUrl=self._queue, AttributeNames=names)["Attributes"]
        return sum(int(counts[name]) for name in names)


Make = Callable[[Stage, Wires], Destination]

BACKOFF = {"base": "100ms", "max": "1s"}


def _redis(name: str, **keys: Any) -> Make:
    return lambda stage, wires: RedisDestination(name, keys | {"backoff": BACKOFF}, stage, wires)


def _other(name: str, kind: Callable[[str, Mapping[str, Any], Stage, Wires], Destination], **keys: Any) -> Make:
    return lambda stage, wires: kind(name, keys | {"backoff": BACKOFF}, stage, wires)


def _local(name: str, **keys: Any) -> Make:
    return lambda stage, wires: LocalDestination(name, keys | {"backoff": BACKOFF}, stage, wires)


def _consumer(name: str, kind: Callable[..., Destination], **keys: Any) -> Make:
    written = f"{name}_broker"
    stream = {"type": "redis-stream", "stream": written} if kind is RedisDestination else {}
    broker = _other(written, kind, **stream, **({"shards": 4} if "shards" in keys else {}))
    return lambda *world: ConsumingDestination(name, keys | {"backoff": BACKOFF}, broker(*world), *world)


SINKS: Mapping[str, Make] = {
    "stream": _redis("stream", type="redis-stream", stream="stream"),
    "stream_keys": _redis("stream_keys", type="redis-stream", stream="stream_keys", shards=8),
    "stream_strict": _redis("stream_strict", type="redis-stream", stream="stream_strict", shards=3, strict=True),
    "jobs": _redis("jobs", type="sidekiq", queue="jobs"),
    "jobs_keys": _redis("jobs_keys", type="sidekiq", queue="jobs_keys", shards=64),
    "local_threads": _local("local_threads"),
    "local_processes": _local("local_processes"),
    "local_skip": _local("local_skip", shards=8, after_dead="skip"),
    "local_block": _local("local_block", shards=5, after_dead="block"),
    "hooks": _other("hooks", HttpDestination),
    "hooks_keys": _other("hooks_keys", HttpDestination, shards=8),
    "slots": _other("slots", SlotsDestination),
    "slots_keys": _other("slots_keys", SlotsDestination, shards=8),
    "sentinel_keys": _other("sentinel_keys", SentinelDestination, shards=4),
    "kafka_keys": _other("kafka_keys", KafkaDestination, shards=8),
    "kafka_once": _other("kafka_once", KafkaDestination, shards=16, exactly_once=True),
    "sqs": _other("sqs", SqsDestination),
    "sqs_keys": _other("sqs_keys", SqsDestination, shards=8),
    "stream_consumer": _consumer("stream_consumer", RedisDestination),
    "stream_consumer_skip": _consumer("stream_consumer_skip", RedisDestination, shards=8, after_dead="skip"),
    "stream_consumer_block": _consumer("stream_consumer_block", RedisDestination, shards=5, after_dead="block"),
    # Without order, a second copy in these two brokers may run beside the first.
    "kafka_consumer": _consumer("kafka_consumer", KafkaDestination, shards=8, after_dead="skip"),
    "sqs_consumer": _consumer("sqs_consumer", SqsDestination, shards=8, after_dead="block"),
}
"""By name."""
