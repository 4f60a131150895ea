"""The results of a cut-over's jobs in Sidekiq and Celery, whose queues keep no trace of a job that was fetched.

The sink gives each moved job the field `relay_result`, with the value `LEDGER:GROUP:INDEX`: the message's id is
GROUP * 10,000 + INDEX. The worker then sets bits in the key `outbox-relay:pushes:LEDGER:GROUP:results`, where each job
has four: started, failed, finished, and handed over to a queue outside this Redis. It keeps an error's class under that
key with `:INDEX` appended. While a Celery task runs, there is also a key with `:INDEX:running`. The workers' code is in
`relay/celery/results.py` and in the gem's `sidekiq/results.rb`.
"""

from __future__ import annotations

import re
from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import count, groupby
from typing import Any, ClassVar, Final

from sinks.receipts import FINISHED, JobResult, SentJob, Tracker
from sinks.redis.connection import RedisConnection, request

FIELD: Final = "relay_result"
GROUP_JOBS: Final = 10_000
STARTED_BIT, FAILED_BIT, FINISHED_BIT, HANDED_OVER_BIT = 8, 4, 2, 1
PAGE: Final = 500
"""The number of jobs or keys that one round trip reads."""

# Sidekiq's list of running jobs has each job as a string within JSON, so the quotes may be escaped.
_TAG: Final = re.compile(rb'"relay_result\\*": ?\\*"([\w:-]+)')
_STORED_RESULT: Final = re.compile(rb'\{"status": ?"(SUCCESS|FAILURE)"(?:, ?"result": ?\{"exc_type": ?"(\w+)")?')


def tag_of(ledger: str, message: int) -> str:
    """Return the value of `FIELD` for the message with this numeric id."""
    return f"{ledger}:{message // GROUP_JOBS}:{message % GROUP_JOBS}"


def with_tag(headers: Any, path: Sequence[str], tag: str) -> Any:
    """Return a copy of `headers` with `FIELD` in the object at `path`. An invalid value stays, to be rejected."""
    if not isinstance(headers := {} if headers is None else headers, Mapping):
        return headers
    return {**headers, **({path[0]: with_tag(headers.get(path[0]), path[1:], tag)} if path else {FIELD: tag})}


class WorkerRecords(Tracker):
    """A tracker that reads what workers have recorded. `prefix` begins the keys of the job library."""

    loses_jobs = True
    recorder: ClassVar[str]
    """The name of the code that workers must load."""

    def __init__(self, connect: Callable[[], RedisConnection], ledger: str, prefix: str) -> None:
        self._connect, self._ledger, self._prefix = connect, ledger, prefix
        self._no_record = JobResult("unknown", f"not started, or the workers do not load {self.recorder}")

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        records = self._records(jobs)
        failed = [job for job, bits in zip(jobs, records, strict=True) if bits & FAILED_BIT]
        errors = dict(zip(failed, self._notes(failed, ""), strict=True))
        return list(map(self._result, records, map(errors.get, jobs)))

    def _key(self, group: int) -> str:
        return f"outbox-relay:pushes:{self._ledger}:{group}:results"

    def _records(self, jobs: Sequence[SentJob]) -> list[int]:
        """Return the four bits of each job."""
        records: list[int] = []
        for group, members in groupby(jobs, lambda job: job.id // GROUP_JOBS):
            fields = (part for job in members for part in ("GET", "u4", f"#{job.id % GROUP_JOBS}"))
            records += self._read("BITFIELD", self._key(group), *fields)
        return records

    def _notes(self, jobs: Sequence[SentJob], suffix: str) -> Iterator[bytes]:
        """Yield the value of each job's own key with this suffix."""
        keys = (f"{self._key(job.id // GROUP_JOBS)}:{job.id % GROUP_JOBS}{suffix}" for job in jobs)
        return self._texts([request("GET", key) for key in keys])

    def _result(self, bits: int, error: bytes | None) -> JobResult:
        if bits & FINISHED_BIT:
            return FINISHED
        if bits & FAILED_BIT:
            return JobResult("failed", (error or b"an error")[:100].decode(errors="replace"))
        return JobResult("unknown", "started, and still runs or has crashed") if bits & STARTED_BIT else self._no_record

    def gone(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[SentJob]:
        kept = {tag.decode() for job in self._kept(destination) for tag in _TAG.findall(job)}
        left = [job for job in jobs if tag_of(self._ledger, job.id) not in kept]
        return [job for job, bits in zip(left, self._records(left), strict=True) if not bits & HANDED_OVER_BIT]

    @abstractmethod
    def _kept(self, destination: str) -> Iterator[bytes]:
        """Yield the texts of the jobs that workers have or will get, at least those that were sent to `destination`."""

    def _list(self, key: str | bytes) -> Iterator[bytes]:
        # From the end at which jobs are pushed, so that pushes and pops make it skip no job.
        for start in count(0, PAGE):
            if not (page := self._read("LRANGE", key, start, start + PAGE - 1)):
                return
            yield from page

    def _scan(self, command: str, key: str | bytes) -> Iterator[bytes]:
        cursor = None
        while cursor != b"0":
            cursor, page = self._read(command, key, cursor or 0, "COUNT", PAGE)
            yield from page

    def _keys(self, pattern: str, of_type: str) -> Iterator[bytes]:
        """Yield the job library's keys of one type that match a pattern. That reads the names of all keys."""
        cursor, pattern = None, re.sub(r"([*?\[\]\\])", r"\\\1", self._prefix) + pattern
        while cursor != b"0":
            cursor, page = self._read("SCAN", cursor or 0, "MATCH", pattern, "COUNT", 10 * PAGE, "TYPE", of_type)
            yield from page

    def _read(self, *command: Any) -> Any:
        return self._connect().call(request(*command))[0]

    def _texts(self, requests: Sequence[bytes]) -> Iterator[bytes]:
        """Yield the reply to each request; an empty text if there is no such key, or this user may not read it."""
        for start in range(0, len(requests), PAGE):
            # Only an error of the first request is raised.
            _, *replies = self._connect().call(request("EVAL", "return 0", 0), *requests[start : start + PAGE])
            yield from (reply if isinstance(reply, bytes) else b"" for reply in replies)


class SidekiqTracker(WorkerRecords):
    """The tracker of the Sidekiq sink."""

    recorder = "outbox_relay/sidekiq/results"

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        is_due = destination != f"{self._prefix}schedule"
        return [result._replace(is_expected=is_due) for result in super().results(destination, jobs)]

    def _kept(self, destination: str) -> Iterator[bytes]:
        yield from self._scan("ZSCAN", f"{self._prefix}schedule")
        yield from self._scan("ZSCAN", f"{self._prefix}retry")
        # A retry may go to another queue.
        for name in self._read("SMEMBERS", f"{self._prefix}queues"):
            yield from self._list(f"{self._prefix}queue:".encode() + name)
        # Each process reports its running jobs every 10 s, under `IDENTITY:work`, or `:workers` before Sidekiq 6.5.
        for key in self._keys("*:*:*:work*", "hash"):
            yield from self._scan("HSCAN", key)

    def remove(self, destination: str, jobs: Sequence[SentJob]) -> int:
        tags, dead = {tag_of(self._ledger, job.id).encode() for job in jobs}, f"{self._prefix}dead"
        found = [job for job in self._scan("ZSCAN", dead) if tags.intersection(_TAG.findall(job))]
        return sum(self._read("ZREM", dead, *found[at : at + PAGE]) for at in range(0, len(found), PAGE))


class CeleryTracker(WorkerRecords):
    """The tracker of the Celery sink. Without a record, it asks a result backend in the broker's own database."""

    recorder = "relay.celery.results"

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        found = list(super().results(destination, jobs))
        missing = [at for at, result in enumerate(found) if result is self._no_record]
        starts = self._texts([request("GETRANGE", f"celery-task-meta-{jobs[at].position}", 0, 150) for at in missing])
        for at, start in zip(missing, starts, strict=True):
            if stored := _STORED_RESULT.match(start):
                found[at] = self._result(FINISHED_BIT if stored[1] == b"SUCCESS" else FAILED_BIT, stored[2])
        return found

    def gone(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[SentJob]:
        left = super().gone(destination, jobs)
        return [job for job, is_running in zip(left, self._notes(left, ":running"), strict=True) if not is_running]

    def _kept(self, destination: str) -> Iterator[bytes]:
        yield from self._list(destination)
        # A retry may go to any queue, with any priority, and Celery keeps no list of its queues.
        others = [key for key in self._keys("*", "list") if key != destination.encode()]
        for key, newest in zip(others, self._texts([request("LINDEX", key, 0) for key in others]), strict=True):
            if b'"delivery_tag"' in newest:
                yield from self._list(key)
        yield from self._scan("HSCAN", f"{self._prefix}unacked")
