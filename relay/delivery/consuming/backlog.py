"""The records that a consumer has fetched and not yet acknowledged, and the order in which they may go on."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from itertools import count
from operator import attrgetter
from typing import Final

from sinks.scheduling.jobs import Job
from sinks.sources import Record

MOST_TOGETHER: Final = 100
"""The most jobs of one key that are taken at once."""


class Fetched(Job):
    """A record on its way. It gets an origin when it is scheduled."""

    __slots__ = ("key", "number", "record")

    def __init__(self, record: Record, number: int, key: str | None) -> None:
        self.message, self.record, self.number = record.message, record, number
        self.key = key
        """The key whose order it keeps; None in an unordered sink."""
        self.destination = self.next = self.outcome = self.cause = self.call = None


class Backlog:
    """A job is ready, taken, or behind taken jobs of its key. Those that are taken are running, or being stored."""

    def __init__(self, *, ordered: bool) -> None:
        self._ordered = ordered
        self._numbers = count()
        self.messages = self.size = 0
        """The number of all jobs, and the bytes of their data."""
        self.taken: set[Fetched] = set()
        self._ready: list[Fetched] = []
        self._taken_of_key: dict[str, int] = {}
        self._behind: dict[str, list[Fetched]] = {}

    @property
    def has_ready(self) -> bool:
        return bool(self._ready)

    def add(self, records: Iterable[Record]) -> None:
        jobs = [Fetched(one, next(self._numbers), one.message.key if self._ordered else None) for one in records]
        self._ready += jobs
        self.messages += len(jobs)
        self.size += sum([len(job.message.data) for job in jobs])

    def take(self, way_of: Callable[[Fetched], Hashable]) -> list[list[Fetched]]:
        """Take the ready jobs, in lanes. A lane has one job without a key, or the first jobs of one key, as far as
        `way_of` is the same for them.
        """
        ready, self._ready = sorted(self._ready, key=attrgetter("number")), []
        lanes, of_key = [], dict[str, list[Fetched]]()
        for job in ready:
            if (key := job.key) is None:
                lanes.append([job])
            elif key not in self._taken_of_key:
                lanes.append(of_key.setdefault(key, [job]))
                self._taken_of_key[key] = 1
            elif (lane := of_key.get(key)) and len(lane) < MOST_TOGETHER and way_of(job) == way_of(lane[0]):
                lane.append(job)
                self._taken_of_key[key] += 1
            else:
                of_key.pop(key, None)
                self._behind.setdefault(key, []).append(job)
                continue
            self.taken.add(job)
        return lanes

    def put_back(self, job: Fetched) -> None:
        """Make a taken job wait again, in its place in the order."""
        job.outcome = job.cause = job.call = None
        (self._ready if job.key is None else self._behind.setdefault(job.key, [])).append(job)
        self._untake(job)

    def remove(self, jobs: Iterable[Fetched]) -> None:
        """Forget taken jobs."""
        for job in jobs:
            self.messages -= 1
            self.size -= len(job.message.data)
            self._untake(job)

    def _untake(self, job: Fetched) -> None:
        self.taken.remove(job)
        if (key := job.key) is not None:
            self._taken_of_key[key] -= 1
            if not self._taken_of_key[key]:
                del self._taken_of_key[key]
                self._ready += self._behind.pop(key, ())
