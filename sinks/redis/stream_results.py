"""The results of a cut-over's jobs in a stream: an entry has finished when every consumer group has acknowledged it.

Redis stores only a group's last id and its pending entries. An entry that the group has skipped looks acknowledged, so
each check also notes the `Gaps`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from sinks.base import SinkUnavailable
from sinks.receipts import FINISHED, JobResult, SentJob, Tracker
from sinks.redis.connection import pairs, request
from sinks.shared.gaps import Gaps

PAGE: Final = 1000
"""The number of pending entries that one request reads."""

_LATE: Final = "it was created after the entry"
_MOVED: Final = "its last id was set without a read"
_TRIMMED: Final = "the stream was trimmed before it had read the entry"


class StreamTracker(Tracker):
    """The tracker of the Redis Streams sink. Without `groups`, all groups of a stream count.

    Args:
        read: takes a key and a packed request about it, and returns the reply.
        stream: the sink's one stream; None if messages choose theirs. Such a stream is followed from its first job on.
        notes: its key "streams" has the gaps, by stream and group. A ramp that an earlier release began has none.
    """

    def __init__(
        self, read: Callable[[str, bytes], Any], groups: Sequence[str], stream: str | None, notes: dict[str, Any]
    ) -> None:
        self._read, self._groups, self._stream, self._notes = read, groups, stream, notes
        self._found: dict[str, dict[str, dict[bytes, Any]]] = {}
        """This check's replies to XINFO GROUPS, by stream and group."""

    def begin(self) -> None:
        self._notes["streams"] = {}
        if self._stream is None:
            return
        found = self._look(self._stream)
        if (missing := [name for name in self._groups if name not in found]) or not found:
            name = f' "{missing[0]}"' if missing else ""
            raise SinkUnavailable(
                f'stream "{self._stream}" has no consumer group{name}, and a new one may skip the first jobs. Start '
                "the consumers first",
                unknown=False,
            )

    def observe(self, now: float) -> None:
        for stream in list(self._notes.get("streams", ())):
            self._look(stream)

    def results(self, destination: str, jobs: Sequence[SentJob]) -> Sequence[JobResult]:
        if not jobs:
            return []
        # Before the pending lists, so that an entry which is read meanwhile does not look acknowledged.
        groups = self._look(destination)
        found = [FINISHED if groups else JobResult("unknown", "the stream has no consumer group")] * len(jobs)
        first = min((job.position for job in jobs), key=_order)
        for name in self._groups or groups:
            group = groups.get(name)
            pending = set(self._pending(destination, group[b"name"], first)) if group else set()
            gaps = Gaps(self._notes.get("streams", {}).get(destination, {}).get(name, {}))
            for at, job in enumerate(jobs):
                if group is None or _order(job.position) >= _next(group):
                    found[at] = JobResult("unknown", f"not read by group {name}")
                elif job.position in pending:
                    found[at] = JobResult("unknown", f"not acknowledged by group {name}")
                elif doubt := gaps.doubt(_order(job.position)):
                    found[at] = JobResult("unknown", f"group {name} may have skipped {job.position}, because {doubt}")
        return found

    def _look(self, stream: str) -> dict[str, dict[bytes, Any]]:
        if stream not in self._found:
            try:
                groups = list(map(pairs, self._read(stream, request("XINFO", "GROUPS", stream))))
            except SinkUnavailable as error:
                if "no such key" not in error.reason:
                    raise
                groups = []
            self._found[stream] = {group[b"name"].decode(errors="replace"): group for group in groups}
            if "streams" in self._notes:
                self._follow(stream)
        return self._found[stream]

    def _follow(self, stream: str) -> None:
        is_first, before = stream not in self._notes["streams"], self._notes["streams"].get(stream, {})
        oldest = self._read(stream, request("XRANGE", stream, "-", "+", "COUNT", 1))
        notes = self._notes["streams"][stream] = {name: before.get(name, {}) for name in self._found[stream]}
        for name, group in self._found[stream].items():
            gaps, count = Gaps(notes[name]), group.get(b"entries-read")
            if name not in before:
                gaps.move(_next(group), "" if is_first else _LATE)
            # XGROUP SETID clears the count of read entries, which Redis has since 7.0.
            elif not group[b"consumers"] or (count is None and gaps.note["counted"]):
                gaps.move(_next(group), _MOVED)
            else:
                # What the last check found both unread and trimmed, the group cannot have read since.
                gaps.move(min(_next(group), max(gaps.next, gaps.note["oldest"])), _TRIMMED)
                gaps.move(_next(group))
            gaps.note.update(counted=count is not None, oldest=_order(oldest[0][0].decode()) if oldest else 0)

    def _pending(self, stream: str, group: bytes, start: str) -> Iterator[str]:
        while True:
            page = [one[0].decode() for one in self._read(stream, request("XPENDING", stream, group, start, "+", PAGE))]
            yield from page
            if len(page) < PAGE:
                return
            start = f"({page[-1]}"


def _order(entry: str) -> int:
    """Return an entry's id as one number."""
    milliseconds, sequence = map(int, entry.split("-"))
    return milliseconds << 64 | sequence


def _next(group: dict[bytes, Any]) -> int:
    return _order(group[b"last-delivered-id"].decode()) + 1
