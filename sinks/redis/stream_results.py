"""The results of a cut-over's jobs in a stream: an entry has finished when every consumer group has acknowledged it."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from sinks.receipts import FINISHED, JobResult, SentJob, Tracker
from sinks.redis.connection import pairs, request

PAGE: Final = 1000
"""The number of pending entries that one request reads."""


class StreamTracker(Tracker):
    """The tracker of the Redis Streams sink. Without `groups`, all groups of a stream count.

    `read` takes a key and a packed request about it, and returns the reply.
    """

    def __init__(self, read: Callable[[str, bytes], Any], groups: Sequence[str]) -> None:
        self._read, self._groups = read, [name.encode() for name in groups]

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        if not jobs:
            return []
        # Before the pending lists, so that an entry which is read meanwhile does not look acknowledged.
        groups = map(pairs, self._read(destination, request("XINFO", "GROUPS", destination)))
        last_read = {group[b"name"]: _order(group[b"last-delivered-id"].decode()) for group in groups}
        found = [FINISHED if last_read else JobResult("unknown", "the stream has no consumer group")] * len(jobs)
        first = min((job.position for job in jobs), key=_order)
        for group in self._groups or last_read:
            name = group.decode(errors="replace")
            pending = set(self._pending(destination, group, first)) if group in last_read else set()
            for at, job in enumerate(jobs):
                if _order(job.position) > last_read.get(group, ()):
                    found[at] = JobResult("unknown", f"not read by group {name}")
                elif job.position in pending:
                    found[at] = JobResult("unknown", f"not acknowledged by group {name}")
        return found

    def _pending(self, stream: str, group: bytes, start: str) -> Iterator[str]:
        while True:
            page = [one[0].decode() for one in self._read(stream, request("XPENDING", stream, group, start, "+", PAGE))]
            yield from page
            if len(page) < PAGE:
                return
            start = f"({page[-1]}"


def _order(entry: str) -> tuple[int, ...]:
    return tuple(map(int, entry.split("-")))
