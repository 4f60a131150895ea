"""A consumer's progress in one partition, and the note that it commits beside the offset.

The committed offset is that of the first unfinished record. Kafka knows nothing else, so the note has the rest:

- which later records have ended. The next owner skips them, so one long job causes no flood of duplicates.
- whether the owner was still at work. If so, it has crashed, and the next owner notes each fetch before it runs it. If
  that one crashes too, the third knows the records that have been through two crashes.
- below which offset an owner may have had records, without saying how they ended. An empty range after the ended ones
  marks it, so that earlier releases can still read the note.
"""

from __future__ import annotations

import re
from collections import deque
from itertools import accumulate, pairwise
from typing import Final

from sinks.contract.sources import BrokerLease

MAX_RANGES: Final = 100
"""The most ranges of ended records in a note. A broker takes 4,096 bytes by default."""

_NOTE: Final = re.compile(r"outbox-relay at=(\d+) running=([01]) suspect=(\d+) ended=((?:\d+,\d+,?)*)")


def ended_ranges(offset: int, note: str | None) -> list[tuple[int, int]]:
    """Return the ranges of offsets, each without its end, that the note of a commit marks as ended."""
    if not (match := _NOTE.fullmatch(note or "")) or int(match[1]) != offset:
        return []
    bounds = list(accumulate(map(int, filter(None, match[4].split(","))), initial=offset))[1:]
    return list(zip(bounds[::2], bounds[1::2], strict=False))


class Progress:
    """One partition while this consumer owns it. It starts from the group's commit, which is negative without one."""

    def __init__(self, lease: BrokerLease, offset: int, note: str | None) -> None:
        self.lease = lease
        self.next = offset
        """The offset after the last record that was fetched."""
        self.unfinished: dict[int, None] = {}
        """The offsets of the records that were fetched and not acknowledged, in their order."""
        self.released = 0
        """The number of unfinished records that were given back without having started."""
        self.committed: tuple[int, str] | None = None
        """The offset and the note that were last sent; None if Kafka has refused them."""
        self.is_new = True
        """True until the first record is fetched."""
        self.repeated_below = 0
        """The records below this offset may have been with an earlier owner."""
        self.follows_crash = False
        self.doubtful_below: int | None = None
        """After a crash, the partition's end at the first fetch. The record that caused the crash lies below it."""
        self.suspect_below = 0
        """The records below this offset have been through two crashes."""
        self._finished_ranges: deque[tuple[int, int]] = deque()
        """The ranges of offsets, each without its end, that an earlier owner has ended."""
        match = _NOTE.fullmatch(note or "")
        # A tool that resets the offset may keep the note.
        if match and int(match[1]) == offset:
            self.follows_crash, self.suspect_below = match[2] == "1", int(match[3])
            self._finished_ranges.extend(ranges := ended_ranges(offset, note))
            self.repeated_below = max((high for low, high in ranges if low == high), default=0)

    def take(self, offset: int) -> bool:
        """Note a fetched record. Return False if an earlier owner has ended it."""
        self.next = offset + 1
        ranges = self._finished_ranges
        while ranges and ranges[0][1] <= offset:
            ranges.popleft()
        if ranges and ranges[0][0] <= offset:
            return False
        self.unfinished[offset] = None
        return True

    def commit(self, *, is_running: bool) -> tuple[int, str]:
        """Return the offset and the note to commit. `is_running` is False for the last commit of this owner."""
        first = next(iter(self.unfinished), self.next)
        ranges = [(low + 1, high) for low, high in pairwise([*self.unfinished, self.next]) if low + 1 < high]
        ranges += [(max(low, self.next), high) for low, high in self._finished_ranges if high > max(low, self.next)]
        bounds = [first, *(bound for span in ranges[:MAX_RANGES] for bound in span)]
        started_below = self.next if len(self.unfinished) > self.released else 0
        omitted_below = ranges[-1][1] if len(ranges) > MAX_RANGES else 0
        if not is_running and (repeated_below := max(self.repeated_below, started_below, omitted_below)) > first:
            bounds += 2 * [max(repeated_below, bounds[-1])]
        ended = ",".join(str(high - low) for low, high in pairwise(bounds))
        suspect_end = max(self.suspect_below, min(self.next, self.doubtful_below or 0) if is_running else 0)
        return (
            first,
            f"outbox-relay at={first} running={is_running:d} "
            f"suspect={suspect_end * (suspect_end > first)} ended={ended}",
        )
