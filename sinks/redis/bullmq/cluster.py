"""Adds jobs on a Redis Cluster, with one call for each queue. BullMQ keeps a queue's keys in one slot by a hash tag.

If a node fails, only its queues wait. Their jobs may have arrived, but BullMQ deduplicates them by id when they are
sent again.
"""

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

AddJobs = Callable[[Mapping[int, EncodedJob], Callable[..., list[Any]], int, str], None]
"""Adds jobs and sets their outcomes. It takes the jobs by position, the function that calls their node, the number of
replicas to wait for, and a key by which the call is routed."""

_HASH_TAG: Final = re.compile(r"[^{]*\{[^}]+\}")
_NEEDS_TAG: Final = 'a hash tag in the prefix or in the queue\'s name, as in prefix = "{bull}", on a Redis Cluster'
_NO_TIME: Final = Retry("not sent: no time was left", counted=False)


class ClusterQueues(ClusterServers):
    """The BullMQ queues of one sink on a cluster. Raises `BadOption` if the sink's only queue has no hash tag."""

    def __init__(self, location: Location, config: SinkConfig[BullMqOptions], maker: JobMaker) -> None:
        super().__init__(location, config)
        self._maker = maker
        self._sole_queue = config.options.queue.constant
        if self._sole_queue and not _HASH_TAG.match(maker.key(self._sole_queue, "")):
            raise BadOption("prefix", _NEEDS_TAG)
        self._failed_nodes: set[Address | None] = set()
        """The nodes that failed a call of the last send. None stands for slots that no node serves."""

    def locate_primary(self) -> None:
        """Read the slot layout again if it is old, or may have changed. Raises `SinkUnavailable`."""
        self._cluster.refresh(force=bool(self._failed_nodes))

    def add(self, batch: Batch, jobs: Mapping[int, EncodedJob], outcomes: BatchOutcomes, add: AddJobs) -> None:
        """Add `jobs`, given by their positions, and set their outcomes. Raises `SinkUnavailable` if every call failed
        for a reason that concerns the whole sink.
        """
        self.locate_primary()
        deadline = time.monotonic() + self._config.send_timeout
        errors: dict[Address | None, SinkUnavailable] = {}
        any_succeeded = is_in_doubt = False
        for queue, positions in self._plan_calls(batch, jobs):
            queue_jobs = {position: jobs[position] for position in positions if outcomes[position] is None}
            if not queue_jobs or batch.lost():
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
            elif error := self._add_to_queue(queue_jobs, key, add):
                errors[node] = error
                is_in_doubt = is_in_doubt or error.unknown
                outcome = Defer(error.reason, queue)
                if error.unknown:
                    batch.in_doubt.update(batch.messages[position].id for position in queue_jobs)
            else:
                any_succeeded = True
                continue
            for position in queue_jobs:
                if outcomes[position] is None:
                    outcomes[position] = outcome
        self._failed_nodes = set(errors)
        if errors and not any_succeeded:
            first_error = next(iter(errors.values()))
            if self._sole_queue or errors.keys() >= self._cluster.nodes or client_refused(first_error.reason):
                raise SinkUnavailable(first_error.reason, unknown=is_in_doubt) from first_error

    def _plan_calls(self, batch: Batch, jobs: Mapping[int, EncodedJob]) -> list[tuple[str, list[int]]]:
        """Return the queue and the job positions of each call, in calling order.

        In an ordered sink, a job goes into a later round than earlier jobs with the same key in other queues.
        """
        calls: defaultdict[tuple[int, str], list[int]] = defaultdict(list)
        last_call_by_key: dict[str, tuple[int, str]] = {}
        for position, job in jobs.items():
            call = (0, job.queue)
            key = batch.messages[position].key
            if self._config.ordered and key is not None:
                round_number, queue = last_call_by_key.get(key, call)
                if queue != job.queue:
                    round_number += 1
                call = last_call_by_key[key] = (round_number, job.queue)
            calls[call].append(position)

        def call_order(call: tuple[int, str]) -> tuple[int, bool]:
            # Call failed nodes last in each round, so that they do not use up the time of healthy nodes.
            return call[0], self._cluster.owner(slot_of(self._maker.key(call[1], ""))) in self._failed_nodes

        return [(call[1], calls[call]) for call in sorted(calls, key=call_order)]

    def _add_to_queue(self, jobs: Mapping[int, EncodedJob], key: str, add: AddJobs) -> SinkUnavailable | None:
        """Add jobs of the queue that has the Redis key `key`. Return the error if the call failed."""
        slot = slot_of(key)
        try:
            add(jobs, partial(self._cluster.call, slot), self._replicas(slot), key)
        except SinkUnavailable as error:
            self._cluster.drop(slot)
            return error
        return None
