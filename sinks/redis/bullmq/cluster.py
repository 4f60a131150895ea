"""Adds jobs on a Redis Cluster, with one call for each queue. BullMQ keeps a queue's keys in one slot by a hash tag.

A queue whose node fails waits alone. Its jobs may have arrived, but BullMQ drops them by their ids if they come again.
"""

from __future__ import annotations

import re
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from sinks.base import BadOption, Batch, Defer, Retry, SinkConfig, SinkUnavailable
from sinks.key_order import BatchOutcomes
from sinks.redis.bullmq.jobs import EncodedJob, JobMaker
from sinks.redis.bullmq.options import BullMqOptions
from sinks.redis.cluster import slot_of
from sinks.redis.errors import client_refused
from sinks.redis.slots import NO_ANSWER, ClusterServers
from sinks.redis.url import Address, Location

Add = Callable[[Mapping[int, EncodedJob], Callable[..., list[Any]], int, str], None]
"""Adds jobs and sets their outcomes. It takes the jobs by position, the function that calls their node, the number of
replicas to wait for, and a key by which the call is routed."""

_HASH_TAG: Final = re.compile(r"[^{]*\{[^}]+\}")
_NEEDS_TAG: Final = 'a hash tag in the prefix or in the queue\'s name, as in prefix = "{bull}", on a Redis Cluster'
_NO_TIME: Final = Retry("not sent: no time was left", counted=False)


class ClusterQueues(ClusterServers):
    """The BullMQ queues of one sink on a cluster. Raises `BadOption` if the sink's only queue has no hash tag."""

    def __init__(self, place: Location, config: SinkConfig[BullMqOptions], maker: JobMaker) -> None:
        super().__init__(place, config)
        self._maker = maker
        self._sole = config.options.queue.constant
        if self._sole and not _HASH_TAG.match(maker.key(self._sole, "")):
            raise BadOption("prefix", _NEEDS_TAG)
        self._failed: set[Address | None] = set()
        """The nodes that failed a call of the last send. None stands for slots that no node serves."""

    def find(self) -> None:
        """Read the slot layout again if it is old, or may have changed. Raises `SinkUnavailable`."""
        self._cluster.refresh(at_once=bool(self._failed))

    def add(self, batch: Batch, jobs: Mapping[int, EncodedJob], outcomes: BatchOutcomes, add: Add) -> None:
        """Add `jobs`, given by their positions, and set their outcomes. Raises `SinkUnavailable` if every call failed
        for a reason that concerns the whole sink.
        """
        self.find()
        deadline = time.monotonic() + self._config.send_timeout
        errors: dict[Address | None, SinkUnavailable] = {}
        answered = unknown = False
        for queue, positions in self._calls(batch, jobs):
            part = {position: jobs[position] for position in positions if outcomes[position] is None}
            if not part or batch.lost():
                continue
            key = self._maker.key(queue, "meta")
            node = self._cluster.owner(slot_of(key))
            outcome: Defer | Retry
            if not _HASH_TAG.match(key):
                outcome = Defer(f"{queue}: expected {_NEEDS_TAG}", queue)
            elif node in errors and isinstance(errors[node].__cause__, NO_ANSWER):
                outcome = Defer(errors[node].reason, queue)
            elif time.monotonic() > deadline:
                outcome = _NO_TIME
            elif error := self._call(part, key, add):
                errors[node], unknown, outcome = error, unknown or error.unknown, Defer(error.reason, queue)
                if error.unknown and batch.receipts is not None:
                    batch.receipts.in_doubt.update(batch.messages[position].id for position in part)
            else:
                answered = True
                continue
            for position in part:
                if outcomes[position] is None:
                    outcomes[position] = outcome
        self._failed = set(errors)
        if errors and not answered:
            first = next(iter(errors.values()))
            if self._sole or errors.keys() >= self._cluster.nodes or client_refused(first.reason):
                raise SinkUnavailable(first.reason, unknown=unknown) from first

    def _calls(self, batch: Batch, jobs: Mapping[int, EncodedJob]) -> list[tuple[str, list[int]]]:
        """Return the queue and the positions of each call, in the order of the calls. On an ordered sink, a job is in
        a later round than the jobs of its key before it in other queues.
        """
        calls: defaultdict[tuple[int, str], list[int]] = defaultdict(list)
        last: dict[str, tuple[int, str]] = {}
        for position, job in jobs.items():
            call, key = (0, job.queue), batch.messages[position].key
            if self._config.ordered and key is not None:
                number, queue = last.get(key, call)
                call = last[key] = number + (queue != job.queue), job.queue
            calls[call].append(position)

        def turn(call: tuple[int, str]) -> tuple[int, bool]:
            # A node that does not answer must not use up the time of the others.
            return call[0], self._cluster.owner(slot_of(self._maker.key(call[1], ""))) in self._failed

        return [(call[1], calls[call]) for call in sorted(calls, key=turn)]

    def _call(self, jobs: Mapping[int, EncodedJob], key: str, add: Add) -> SinkUnavailable | None:
        """Add jobs of the queue that has the Redis key `key`. Return the error if the call failed."""
        slot, wanted = slot_of(key), self._config.options.wait_replicas
        try:
            add(
                jobs, partial(self._cluster.call, slot), self._cluster.replicas(slot) if wanted is None else wanted, key
            )
        except SinkUnavailable as error:
            self._cluster.drop(slot)
            return error
        return None
