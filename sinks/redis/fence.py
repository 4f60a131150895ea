"""The fence: Redis gets a batch at most once, whatever crashes.

A batch is one call of one script, `fence.lua`. It stores its result under the claim's token as a fence record, which
this package calls a *mark*:

- called again under the same token, the script gives the same answer and pushes nothing;
- the marks of earlier claims show which of the messages are delivered already. An earlier claim without a mark is
  revoked: if its sender wakes up, it is refused;
- if the whole batch is refused, nothing was pushed. Failures of single messages are in the mark.

This holds as long as Redis keeps what it acknowledged. If an earlier call for the same batch got no answer, a refusal
of the next call does not show whether the first was executed.

Marks are per batch, because a mark for each message would double the memory that a small job needs.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from itertools import groupby
from typing import Any, ClassVar, TypeVar
from uuid import UUID

from sinks.base import DELIVERED, Batch, Delivered, Message, Outcome, Sink, SinkConfig, SinkOptions, SinkUnavailable
from sinks.basics.events import Events
from sinks.doctor import Backlog, Examined, Finding
from sinks.receipts import Counting, Receipt, digest
from sinks.redis.connection import Argument, RedisConnection, request
from sinks.redis.doctor import Write, examine_server, examine_writes
from sinks.redis.plan import Plan, Push
from sinks.redis.results import tag_of, with_tag
from sinks.redis.script import mark_key
from sinks.redis.sentinels import SentinelFence
from sinks.redis.server import ServerFence
from sinks.redis.slots import ClusterServers, SlotFence
from sinks.redis.url import RedisOptions, parse
from sinks.window import Load, Measured, Wanted

log = Events("sinks.redis")

SAMPLE_JOBS = 500
"""The maximum number of jobs that a window samples from a key to find their queues. The rest is extrapolated."""

RedisOptionsT_co = TypeVar("RedisOptionsT_co", bound=RedisOptions, covariant=True)


def memory_used(fence: ServerFence | ClusterServers, key: str) -> float:
    """Return the fraction of its memory that the server of `key` uses. Raises `SinkUnavailable` if it is unknown."""
    lines = fence.read(key, request("INFO", "memory")).decode().splitlines()
    info = dict(line.split(":", 1) for line in lines if ":" in line)
    limit = int(info.get("maxmemory", 0)) or int(info.get("total_system_memory", 0))
    if not limit:
        raise SinkUnavailable("INFO does not say how much memory Redis may use: set maxmemory", unknown=False)
    return int(info["used_memory"]) / limit


class RedisSink(Sink[RedisOptionsT_co], Measured, Examined):
    """The base class of Redis sinks: connections, fencing, windows and checks. A subclass defines what is pushed."""

    Options: ClassVar[type[SinkOptions]] = RedisOptions
    fenced = True
    shadows = True
    cluster_refusal: ClassVar[str] = "a node of a Redis Cluster: its URL begins with redis+cluster://"

    def __init__(self, config: SinkConfig[RedisOptionsT_co]) -> None:
        """Raises `ValueError` if redis-py does not know an option of `client`."""
        super().__init__(config)
        self.location = location = parse(config.options.url).overridden_by(config.client)
        self._is_open = False
        self.fence: ServerFence | SlotFence
        if location.kind == "cluster":
            self.fence = SlotFence(location, config, self.key_of)
        else:
            fence_class = SentinelFence if location.kind == "sentinel" else ServerFence
            self.fence = fence_class(location, config, self.cluster_refusal)

    @abstractmethod
    def key_of(self, message: Message) -> str:
        """Return the Redis key that a message is pushed to, unless it is scheduled. May raise `Unsendable`."""

    def destination(self, message: Message) -> str | None:
        return self.key_of(message)

    @abstractmethod
    def pusher(self, batch: Batch) -> Callable[[Message], Push]:
        """Return a function that makes the `Push` of each message of this batch. It raises `Unsendable` to reject a
        message."""

    @abstractmethod
    def ledger_argument(self, ledger: str | None) -> str:
        """Return what `fence.lua` must record for receipts (its `ARGV[8]`), given the ledger's name: "positions" for
        the ids of stream entries, a key prefix under which to count pushes, or "" for nothing."""

    @abstractmethod
    def receipt(self, message: Message, plan: Plan) -> Receipt:
        """Return the receipt of a delivered message."""

    @abstractmethod
    def waiting(self, wanted: Wanted) -> Load:
        """Ask Redis how many messages wait for consumers, and since when. Return a `Load` without its `memory`."""

    def _pusher(self, batch: Batch) -> Callable[[Message], Push]:
        return self.pusher(batch)

    def _connected_fence(self) -> ServerFence | SlotFence:
        """Return the fence, connected to the current primary."""
        if not self._is_open:
            self.open()
        elif isinstance(self.fence, ServerFence):
            self.fence.locate_primary()
        return self.fence

    def load(self, wanted: Wanted) -> Load:
        self._connected_fence()
        load = self.waiting(wanted) if wanted.depth or wanted.age else Load()
        return load._replace(memory=memory_used(self.fence, self.sole_destination or "")) if wanted.memory else load

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        self.open()
        servers = self.fence.primaries(self.sole_destination)
        mark = mark_key(UUID(int=0))
        writes = [("string", ("GET", mark)), ("string", ("SET", mark, "")), *self._example_writes(backlog.destinations)]
        for connection in servers:
            yield from examine_server(connection, backlog, 1 / len(servers), self.config.options)
            yield from examine_writes(connection, writes)

    def _example_writes(self, destinations: Sequence[str]) -> list[Write]:
        """Return the writes that the doctor checks for these destinations."""
        return []

    def _read(self, command: str, key: str, *arguments: Argument) -> Any:
        return self.fence.read(key, request(command, key, *arguments))

    @classmethod
    def defaults(cls, options: Any) -> Mapping[str, Any]:
        return {"overlap": True}

    def open(self) -> None:
        self.fence.open()
        self._is_open = True

    def ask(self) -> bool:
        self.fence.close()
        self.fence.open()
        return True

    def close(self) -> None:
        self._is_open = False
        self.fence.close()

    def send(self, batch: Batch) -> Sequence[Outcome]:
        if not batch.messages:
            return []
        ledger = "" if batch.receipts is None else self.ledger_argument(batch.receipts.ledger)
        plan = Plan(batch, self._pusher(batch), ordered=self.config.ordered, ledger=ledger)
        outcomes = self.fence.push(batch, plan)
        if batch.receipts is not None:
            delivered_messages = (
                message for message in batch.messages if isinstance(outcomes.get(message.id, DELIVERED), Delivered)
            )
            batch.receipts.by_id.update((message.id, self.receipt(message, plan)) for message in delivered_messages)
        if not outcomes:
            return [DELIVERED] * len(batch.messages)
        return [outcomes.get(message.id, DELIVERED) for message in batch.messages]


class JobSink(RedisSink[RedisOptionsT_co], Counting):
    """The base class of the Sidekiq and Celery sinks.

    Their consumers delete the jobs that they run, so during a cut-over Redis counts each message's pushes, for `relay
    verify`. Each moved job also gets the tag under which a worker records its result; see `results.py`.
    """

    tag_path: ClassVar[tuple[str, ...]] = ()
    """The path in a message's headers to the object whose fields reach the worker."""

    def _pusher(self, batch: Batch) -> Callable[[Message], Push]:
        push = self.pusher(batch)
        ledger = None if batch.receipts is None else batch.receipts.ledger
        if not ledger:
            return push

        def push_with_tag(message: Message) -> Push:
            if "adopted_from" not in message.headers:
                return push(message)
            return push(message._replace(headers=with_tag(message.headers, self.tag_path, tag_of(ledger, message.id))))

        return push_with_tag

    def _primary(self) -> RedisConnection:
        return self._connected_fence().primaries(None)[0]

    def job_id(self, message: Message) -> str:
        """Return the id by which consumers know this job."""
        return str(message.message_id)

    def ledger_argument(self, ledger: str | None) -> str:
        return f"outbox-relay:pushes:{ledger}:" if ledger else ""

    def receipt(self, message: Message, plan: Plan) -> Receipt:
        return Receipt(plan.destination(message.id), digest(message.data), self.job_id(message))

    def _read_optional(self, *commands: tuple[Argument, ...]) -> list[Any]:
        """Run optional read commands in one round trip. Return their replies, with None for each refused command.

        A refusal does not fail the measurement, because a Redis user may be limited to the queues. It is logged once.
        """
        (connection,) = self.fence.primaries(None)  # These sinks refuse a cluster.
        # `call` raises only for the first request, so begin with a no-op that every sink is allowed to run.
        _, *replies = connection.call(request("EVAL", "return 0", 0), *(request(*command) for command in commands))
        for command, reply in zip(commands, replies, strict=True):
            if isinstance(reply, Exception) and not str(reply).startswith("WRONGTYPE"):
                _warn_of_refusal(self.config.name, str(command[0]))
        return [None if isinstance(reply, Exception) else reply for reply in replies]

    def pushes(self, ledger: str, ids: Sequence[int]) -> list[int]:
        self.open()
        counts: list[int] = []
        for id_prefix, group in groupby(map(str, ids), lambda id_text: id_text[:-4]):
            key = self.ledger_argument(ledger) + id_prefix
            fields = [part for id_text in group for part in ("GET", "u2", f"#{int(id_text[-4:])}")]
            counts += self.fence.read(key, request("BITFIELD", key, *fields))
        return counts


@cache
def _warn_of_refusal(sink: str, command: str) -> None:
    text = "the window of sink %s misses work beside its queues: Redis refuses %s; see docs/guides/rate-limits.md"
    log.warning(text, sink, command, code="window_incomplete")


def extrapolate(sample: Sequence[bool], total: int) -> int:
    """Extrapolate the share of true values in `sample` to `total` jobs, rounding up."""
    if not sample:
        return 0
    scaled_count = sum(sample) * max(total, len(sample))
    return (scaled_count + len(sample) - 1) // len(sample)
