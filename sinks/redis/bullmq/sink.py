"""The sink for BullMQ queues on Redis.

This sink has no fence, because BullMQ drops a job whose id already exists. A message is duplicated only if its first
job has been removed. Connections, fail-over and error classification are shared with the other Redis sinks.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any

from sinks.base import (
    ARRIVED,
    DELIVERED,
    BadOption,
    Batch,
    Defer,
    Message,
    Outcome,
    Reject,
    Sink,
    SinkConfig,
    Unsendable,
)
from sinks.doctor import Backlog, Examined, Finding
from sinks.key_order import BatchOutcomes
from sinks.receipts import Receipt, Tracked, Tracker, digest
from sinks.redis.bullmq.cluster import ClusterQueues
from sinks.redis.bullmq.jobs import SCRIPT, EncodedJob, JobMaker
from sinks.redis.bullmq.options import EXPECTED_QUEUE, BullMqOptions, is_queue_name
from sinks.redis.bullmq.results import BullMqTracker
from sinks.redis.connection import Argument, request
from sinks.redis.doctor import examine_server, examine_writes
from sinks.redis.errors import BEFORE, outcome_of
from sinks.redis.fence import memory_used
from sinks.redis.guard import Call, GuardedScript
from sinks.redis.plan import check_size
from sinks.redis.sentinels import SentinelFence
from sinks.redis.server import ServerFence
from sinks.redis.url import parse
from sinks.shared.preview import Preview, Previewed
from sinks.window import Load, Measured, Wanted
from sinks.wire import json_text

_CLUSTER_REFUSAL = "a node of a Redis Cluster: its URL begins with redis+cluster://"


class BullMqSink(Sink[BullMqOptions], Measured, Tracked, Examined, Previewed):
    """The sink of `type = "bullmq"`. It adds a batch with one script call, or on a cluster with one call per queue. A
    message's kind determines the job's name.
    """

    Options = BullMqOptions
    measures = frozenset({"depth", "memory", "queues"})
    shadows = True

    def __init__(self, config: SinkConfig[BullMqOptions]) -> None:
        """Raises `ValueError` if redis-py does not know an option of `client`."""
        super().__init__(config)
        self._location = parse(config.options.url).overridden_by(config.client)
        self._maker = JobMaker(config)
        self._script = GuardedScript(SCRIPT, config)
        self._server: ServerFence | ClusterQueues
        if self._location.kind == "cluster":
            self._server = ClusterQueues(self._location, config, self._maker)
        else:
            server_class = SentinelFence if self._location.kind == "sentinel" else ServerFence
            self._server = server_class(self._location, config, _CLUSTER_REFUSAL)
        self._is_open = False

    @classmethod
    def deduplication_s(cls, options: BullMqOptions) -> float:
        # A job's id is taken for as long as Redis keeps the job.
        return math.inf

    def fingerprint(self) -> str:
        return f"{self._location} bullmq {self.config.options.prefix} queue {self.config.options.queue}"

    @property
    def sole_destination(self) -> str | None:
        return self.config.options.queue.constant

    def preview(self, message: Message) -> Preview:
        return self._maker.preview(message)

    def destination(self, message: Message) -> str | None:
        return self._maker.queue_of(message)

    def open(self) -> None:
        self._server.open()
        self._is_open = True

    def ask(self) -> bool:
        self.close()
        self.open()
        return True

    def close(self) -> None:
        self._is_open = False
        self._server.close()

    def send(self, batch: Batch) -> Sequence[Outcome]:
        outcomes = BatchOutcomes(batch.messages, ordered=self.config.ordered)
        jobs: dict[int, EncodedJob] = {}
        for position in outcomes.undecided():
            try:
                job = self._maker.make(batch.messages[position], batch.claimed_us // 1000)
                for argument in job.arguments:
                    check_size(argument, self._server.largest_argument)
                jobs[position] = job
            except Unsendable as error:
                outcomes[position] = Reject(str(error))
        if not jobs or batch.lost():
            return outcomes.complete()
        if isinstance(self._server, ClusterQueues):
            self._server.add(batch, jobs, outcomes, partial(self._add, batch, outcomes))
        else:
            replicas = self._server.locate_primary()
            self._add(batch, outcomes, jobs, self._server.connection.call, replicas)
            self._server.confirm(replicas)
        return outcomes.complete()

    def _add(
        self,
        batch: Batch,
        outcomes: BatchOutcomes,
        jobs: Mapping[int, EncodedJob],
        call: Call,
        replicas: int,
        *keys: str,
    ) -> None:
        """Add jobs in one call, and set their outcomes. `keys` is empty, or on a cluster has a key of their queue.
        Raises `SinkUnavailable`.
        """
        arguments: list[Argument] = [len(keys), *keys, *self._arguments(batch, jobs)]
        statuses = self._script.run(call, lambda *command: request(*command, *arguments), replicas, _read_statuses)
        for (position, job), status in zip(jobs.items(), statuses, strict=True):
            if status and status != BEFORE:
                outcome = outcome_of(status, job.queue)
                # On a cluster, a full node or a migrating slot affects only this queue, and not the whole sink.
                outcomes[position] = (
                    Defer(outcome.reason, job.queue) if keys and isinstance(outcome, Defer) else outcome
                )
                continue
            outcomes[position] = ARRIVED if status else DELIVERED
            if batch.receipts is not None:
                message = batch.messages[position]
                batch.receipts.by_id[message.id] = Receipt(job.queue, digest(message.data), job.id)

    def _arguments(self, batch: Batch, jobs: Mapping[int, EncodedJob]) -> list[Argument]:
        """Return the arguments of `add_jobs.lua` for `jobs`, which are given by their position in the batch."""
        scripts: dict[tuple[str, ...], int] = {}
        arguments: list[Argument] = []
        for position, job in jobs.items():
            key = batch.messages[position].key
            lane = f"k{key}" if self.config.ordered and key is not None else ""
            script_number = scripts.setdefault(job.script, len(scripts) + 1)
            arguments += (script_number, lane, self._maker.key(job.queue, job.id), *job.arguments)
        return [json_text(list(scripts)), *arguments]

    def check_window(self, wanted: Wanted) -> None:
        by_queue = wanted.depth or (wanted.memory and self._location.kind == "cluster")
        if by_queue and not (wanted.queues or self.sole_destination):
            raise BadOption("window.queues", 'the queues to count, such as ["default"], because messages choose theirs')
        if not all(map(is_queue_name, wanted.queues)):
            raise BadOption("window.queues", EXPECTED_QUEUE)

    def _connected_server(self) -> ServerFence | ClusterQueues:
        """Return the server, connected to the current primary."""
        if not self._is_open:
            self.open()
        self._server.locate_primary()
        return self._server

    def tracker(self, ledger: str, notes: dict[str, Any]) -> Tracker:
        return BullMqTracker(lambda key, packed: self._connected_server().read(key, packed), self._maker.key)

    def load(self, wanted: Wanted) -> Load:
        self._connected_server()
        queues = {*wanted.queues} or {self.sole_destination or ""}
        depth = sum(map(self._depth, queues)) if wanted.depth else None
        # On a cluster, the fullest of the queues' nodes counts.
        keys = {self._maker.key(queue, "") if self._location.kind == "cluster" else "" for queue in queues}
        return Load(depth, memory=max(memory_used(self._server, key) for key in keys) if wanted.memory else None)

    def _depth(self, queue: str) -> int:
        """Return the number of due jobs that wait for a worker in a queue, even if the queue is paused."""
        seconds, _ = self._server.read("", request("TIME"))
        # A delayed job's score is its time in milliseconds, times 4096.
        max_due_score = (int(seconds) + 1) * 1000 * 4096
        # Read the keys in the order in which jobs move through them, so that a job that moves meanwhile is not missed.
        delayed_count = int(self._read(queue, "ZCOUNT", "delayed", "-inf", max_due_score))
        counts = (("LLEN", "paused"), ("ZCARD", "prioritized"), ("LLEN", "wait"))
        return delayed_count + sum(int(self._read(queue, command, name)) for command, name in counts)

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        self.open()
        servers = self._server.primaries(self.sole_destination and self._maker.key(self.sole_destination, ""))
        writes = [("list", ("LPUSH", self._maker.key(queue, "wait"), "")) for queue in backlog.destinations]
        for connection in servers:
            yield from examine_server(connection, backlog, 1 / len(servers), self.config.options)
            yield from examine_writes(connection, writes)

    def _read(self, queue: str, command: str, name: str, *arguments: Argument) -> Any:
        key = self._maker.key(queue, name)
        return self._server.read(key, request(command, key, *arguments))


def _read_statuses(reply: list[bytes]) -> list[str]:
    return [status.decode(errors="replace") for status in reply]
