"""The jobs that a fetcher has read from the broker and not yet acknowledged. Each key's jobs stay in order."""

import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import count, takewhile
from operator import attrgetter
from typing import Final

from sinks.contract.sources import Record
from sinks.runtime.scheduling.jobs import ScheduledJob

MAX_LANE_JOBS: Final = 100
"""The maximum number of one key's jobs in a lane."""


class FetchedJob(ScheduledJob):
    """The job of a broker's record. It gets its `origin` when it goes to the scheduler."""

    __slots__ = ("delayed_since", "is_set_aside", "key", "number", "record", "refusals")

    def __init__(self, record: Record, number: int, key: str | None) -> None:
        self.message = record.message
        self.record = record
        self.number = number
        self.key = key
        """The message's key in an ordered sink; None in an unordered one."""
        self.delayed_since = math.inf
        """The `time.monotonic()` at which the job was first delayed as the first job of a lane."""
        self.is_set_aside = False
        """True if the job is to be stored in the outbox instead of running now."""
        self.refusals = 0
        """How often the outbox has refused to take the job over."""
        self.destination = self.next = self.outcome = self.cause = self.call = None


class FetchedJobs:
    """Each job is *ready* for its next step, *taken* by the scheduler or the `Store`, *delayed* for a while, or
    *behind* an earlier job of its key.
    """

    def __init__(self, *, ordered: bool) -> None:
        self._ordered = ordered
        self._numbers = count()
        self.messages = self.size = 0
        """The number of jobs in all states, and the bytes of their data."""
        self.by_key: dict[str, dict[FetchedJob, None]] = {}
        """All jobs of each key, in their order."""
        self.taken: set[FetchedJob] = set()
        self.delayed_until = math.inf
        """The `time.monotonic()` at which the delayed jobs should become ready."""
        self._delayed_jobs: list[FetchedJob] = []
        self._ready_jobs: list[FetchedJob] = []
        self._active_count_by_key: dict[str, int] = {}
        """The number of each key's jobs that are taken or delayed."""
        self._waiting_by_key: dict[str, list[FetchedJob]] = {}

    @property
    def has_ready(self) -> bool:
        return bool(self._ready_jobs)

    def add(self, records: Iterable[Record]) -> None:
        jobs = [
            FetchedJob(record, next(self._numbers), record.message.key if self._ordered else None) for record in records
        ]
        self._ready_jobs += jobs
        self.messages += len(jobs)
        self.size += sum([len(job.message.data) for job in jobs])
        if self._ordered:
            for job in jobs:
                if job.key is not None:
                    self.by_key.setdefault(job.key, {})[job] = None

    def take(self, action_of: Callable[[FetchedJob], Hashable]) -> list[list[FetchedJob]]:
        """Take the ready jobs, grouped into lanes. A lane is a chain of jobs that run in order. A job without a key is
        a lane by itself. A key's first jobs share a lane as long as `action_of` returns the same value for them.
        """
        ready_jobs = sorted(self._ready_jobs, key=attrgetter("number"))
        self._ready_jobs = []
        lanes = []
        lane_by_key = dict[str, list[FetchedJob]]()
        for job in ready_jobs:
            if (key := job.key) is None:
                lanes.append([job])
            elif key not in self._active_count_by_key:
                lanes.append(lane_by_key.setdefault(key, [job]))
                self._active_count_by_key[key] = 1
            else:
                lane = lane_by_key.get(key)
                if not lane or len(lane) >= MAX_LANE_JOBS or action_of(job) != action_of(lane[0]):
                    lane_by_key.pop(key, None)
                    self._waiting_by_key.setdefault(key, []).append(job)
                    continue
                lane.append(job)
                self._active_count_by_key[key] += 1
            self.taken.add(job)
        return lanes

    def put_back(self, jobs: Iterable[FetchedJob]) -> None:
        """Return taken jobs to the queue, at their original positions."""
        for job in jobs:
            job.outcome = job.cause = job.call = None
            if job.key is None:
                self._ready_jobs.append(job)
            else:
                self._waiting_by_key.setdefault(job.key, []).append(job)
            self._untake(job)

    def delay(self, lane: Sequence[FetchedJob], until: float) -> None:
        """Keep a taken lane, and the rest of its key, from being taken until `end_delays`."""
        self.taken.difference_update(lane)
        self._delayed_jobs += lane
        self.delayed_until = min(self.delayed_until, until)

    def end_delays(self) -> None:
        delayed_jobs, self._delayed_jobs = self._delayed_jobs, []
        self.delayed_until = math.inf
        self.taken.update(delayed_jobs)
        self.put_back(delayed_jobs)

    def not_set_aside(self, key: str) -> list[FetchedJob]:
        """Return, in order, the key's jobs that come after its last set-aside job."""
        return list(takewhile(lambda job: not job.is_set_aside, reversed(self.by_key[key])))[::-1]

    def remove(self, jobs: Iterable[FetchedJob]) -> None:
        for job in jobs:
            self.messages -= 1
            self.size -= len(job.record.message.data)
            self._untake(job)
            if (key := job.key) is not None:
                del self.by_key[key][job]
                if not self.by_key[key]:
                    del self.by_key[key]

    def _untake(self, job: FetchedJob) -> None:
        self.taken.remove(job)
        if (key := job.key) is not None:
            self._active_count_by_key[key] -= 1
            if not self._active_count_by_key[key]:
                del self._active_count_by_key[key]
                self._ready_jobs += self._waiting_by_key.pop(key, ())
