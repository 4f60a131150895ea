"""A consumer's progress in one partition, and the *note* that it stores in the metadata of each offset commit.

The committed offset is that of the first unfinished record. The note tells the partition's next owner the rest:

- Which later records have finished. The next owner skips them, so one long job causes no flood of duplicates.
- Whether the owner was still running. If its last note says so, it has crashed. The second owner then commits a note of
  each fetch before running it. If that owner crashes too, the third knows which records were in both crashes.
- The offset below which records may have run without a recorded outcome. This offset is encoded as an empty range after
  the finished ranges. Kafka keeps the notes across upgrades, so this format must stay readable.

For example, `outbox-relay at=10 running=1 suspect=0 ended=2,3` says that records 10 and 11 are unfinished, and that 12
to 14 have finished. `ended` alternates between the lengths of unfinished and finished ranges, starting from `at`.
"""

import re
from collections import deque
from itertools import accumulate, pairwise
from typing import Final

from sinks.contract.sources import BrokerLease

MAX_RANGES: Final = 100
"""The maximum number of finished ranges in a note. By default, a broker accepts 4,096 bytes of commit metadata."""

_NOTE: Final = re.compile(r"outbox-relay at=(\d+) running=([01]) suspect=(\d+) ended=((?:\d+,\d+,?)*)")


def ended_ranges(offset: int, note: str | None) -> list[tuple[int, int]]:
    """Return the half-open ranges of offsets that a commit's note marks as finished."""
    match = _NOTE.fullmatch(note or "")
    if not match or int(match[1]) != offset:
        return []
    lengths = [int(length) for length in match[4].split(",") if length]
    bounds = list(accumulate(lengths, initial=offset))[1:]
    return list(zip(bounds[::2], bounds[1::2], strict=False))


class Progress:
    """The state of a partition that this consumer owns. `offset` is the group's commit, or else negative."""

    def __init__(self, lease: BrokerLease, offset: int, note: str | None) -> None:
        self.lease = lease
        self.next = offset
        """The offset after the last record that was fetched."""
        self.unfinished: dict[int, None] = {}
        """The offsets of the records that were fetched and not acknowledged, in their order."""
        self.released = 0
        """The number of unfinished records that were released without having started."""
        self.committed: tuple[int, str] | None = None
        """The offset and the note that were last sent; None if Kafka has refused them."""
        self.is_new = True
        """True until the first record is fetched."""
        self.repeated_below = 0
        """An earlier owner may already have run the records below this offset."""
        self.follows_crash = False
        self.end_after_crash: int | None = None
        """After a crash, the partition's end at the first fetch. The record that caused the crash lies below it."""
        self.suspect_below = 0
        """The records below this offset have been through two crashes."""
        self._finished_ranges: deque[tuple[int, int]] = deque()
        """The half-open ranges of offsets that an earlier owner has finished."""
        match = _NOTE.fullmatch(note or "")
        # Ignore a note that was written for another offset: a tool that resets the offset may keep the old note.
        if match and int(match[1]) == offset:
            self.follows_crash = match[2] == "1"
            self.suspect_below = int(match[3])
            ranges = ended_ranges(offset, note)
            self._finished_ranges.extend(ranges)
            self.repeated_below = max((high for low, high in ranges if low == high), default=0)

    def take(self, offset: int) -> bool:
        """Register a fetched record. Return False if an earlier owner has already finished it."""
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
        # The gaps between unfinished records have finished. So have an earlier owner's ranges beyond the last fetch.
        ranges = [(low + 1, high) for low, high in pairwise([*self.unfinished, self.next]) if low + 1 < high]
        ranges += [(max(low, self.next), high) for low, high in self._finished_ranges if high > max(low, self.next)]
        bounds = [first, *(bound for span in ranges[:MAX_RANGES] for bound in span)]
        # The next owner repeats the records that have started here, and the finished ones that do not fit in the note.
        started_below = self.next if len(self.unfinished) > self.released else 0
        omitted_below = ranges[-1][1] if len(ranges) > MAX_RANGES else 0
        repeated_below = max(self.repeated_below, started_below, omitted_below)
        if not is_running and repeated_below > first:
            empty_range_at = max(repeated_below, bounds[-1])
            bounds += [empty_range_at, empty_range_at]
        ended = ",".join(str(high - low) for low, high in pairwise(bounds))
        retried_below = min(self.next, self.end_after_crash or 0) if is_running else 0
        suspect_end = max(self.suspect_below, retried_below)
        suspect_below = suspect_end if suspect_end > first else 0
        return first, f"outbox-relay at={first} running={is_running:d} suspect={suspect_below} ended={ended}"
