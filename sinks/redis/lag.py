"""Measures how far a consumer group is behind its stream, and reports the entries that it has lost."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

from sinks.basics.events import Events
from sinks.contract.sources import Measurement, Observer
from sinks.redis.connection import Argument, pairs

log = Events("sinks.redis")

FUNCTIONS: Final = Path(__file__).with_name("lag.lua").read_text("utf-8")
"""The Lua functions that a script may begin with."""
AT_OLDEST: Final = "0-1"
"""The position of a group that is to begin at the oldest entry, and has no claim to those that were deleted before."""
PAGE: Final = 250
PAGE_BYTES: Final = 1_000_000
"""One script counts at most `PAGE` entries, and about so many bytes. Redis serves nobody else meanwhile."""
COUNTING_S: Final = 1.0
"""The seconds for which unread entries are counted, where Redis does not know their number. The rest is estimated."""

_STATE: Final = f"""{FUNCTIONS}
local key = KEYS[1]
if redis.call('EXISTS', key) == 0 then return {{0, 0, 0, false, false, false, 0}} end
local stream, group = fields_of(redis.call('XINFO', 'STREAM', key)), group_of(key, ARGV[1])
local first = redis.call('XRANGE', key, '(' .. (group and group['last-delivered-id'] or '0-0'), '+', 'COUNT', 1)[1]
local lost, is_all_unread, pending = 0, true, {{0, false}}
if group then
  lost, is_all_unread = loss_of(key, group, stream)
  pending = redis.call('XPENDING', key, ARGV[1])
end
local unread = not first and 0 or is_all_unread and stream['length'] or group['lag'] or -1
local last = stream['last-generated-id']
return {{unread, pending[1], lost, first and first[1] or false, pending[2], last, stream['length']}}
"""
"""It returns the unread entries or -1, the pending ones, the number of `loss_of`, the ids of the first unread, the
first pending and the last entry, and the stream's length."""
_COUNT: Final = """
local page = redis.call('XRANGE', KEYS[1], '(' .. ARGV[1], '+', 'COUNT', ARGV[2])
local bytes = 1
for _, entry in ipairs(page) do for _, part in ipairs(entry[2]) do bytes = bytes + #part end end
return {#page, #page > 0 and page[#page][1] or ARGV[1], bytes}"""


class StreamLag:
    """The backlog of one group. `call` sends a command to the stream's server, and raises `SinkUnavailable`."""

    def __init__(
        self, stream: str, group: str, maxlen: int | None, call: Callable[..., Any], observer: Observer
    ) -> None:
        self._stream, self._group, self._maxlen = stream, group, maxlen
        self._call, self._observer = call, observer

    def measure(self) -> Measurement:
        unread, pending, lost, first, first_pending, last, length = self._call(
            "EVAL", _STATE, 1, self._stream, self._group
        )
        if first and unread < 1:
            unread = self._count(first, last, length)
        began_ms = [_ms_of(one) for one in (first, first_pending) if one]
        oldest_s = max(time.time() - min(began_ms) / 1000, 0.0) if began_ms and length else 0.0
        return Measurement(min(unread + pending, length), oldest_s, lost=self._number_of(lost))

    def start_of_new_group(self) -> list[Argument]:
        """Return the last arguments of `XGROUP CREATE`.

        Entries that are gone already count as lost only for a stream's first group, because then no group has run them.
        """
        is_first = not (self._call("EXISTS", self._stream) and self._call("XINFO", "GROUPS", self._stream))
        return [0] if is_first else self.start_at_oldest()

    def start_at_oldest(self) -> list[Argument]:
        """Return the last arguments of `XGROUP SETID` that make the group go on from the oldest entry."""
        stream = pairs(self._call("XINFO", "STREAM", self._stream))
        if not stream[b"length"] or stream[b"first-entry"][0] == AT_OLDEST.encode():
            return [0 if stream[b"length"] else stream[b"last-generated-id"]]
        added = stream.get(b"entries-added")
        return [AT_OLDEST] if added is None else [AT_OLDEST, "ENTRIESREAD", added - stream[b"length"]]

    def report_skipped(self, lost: int) -> None:
        """Report the loss that a read has skipped, if there is one. `lost` is the number of `take_loss`."""
        if number := self._number_of(lost):
            self._report(number, str(lost) if lost > 0 else "an unknown number of")

    def report_gone(self, missing: Collection[bytes]) -> list[bytes]:
        """Report and return those of these pending entries that the stream has deleted."""
        if gone := [one for one in missing if not self._call("XRANGE", self._stream, one, one)]:
            self._report(len(gone), str(len(gone)))
        return gone

    def _number_of(self, lost: int) -> int:
        # Only a full stream is trimmed by the sink. Otherwise somebody has tidied up behind the group.
        return lost if lost >= 0 else int(self._maxlen is not None and -lost >= self._maxlen)

    def _report(self, number: int, in_words: str) -> None:
        text = "Redis has deleted %s entries of stream %s before group %s ran them"
        log.error(text, in_words, self._stream, self._group, code="source_lost_messages")
        self._observer.note_loss(number)

    def _count(self, first: bytes, last: bytes, length: int) -> int:
        """Return about how many entries there are from the id `first` on."""
        total, most, after, deadline = 1, 4, first, time.monotonic() + COUNTING_S
        while time.monotonic() < deadline:
            found, after, size = self._call("EVAL", _COUNT, 1, self._stream, after, most)
            total += found
            if found < most:
                return int(total)
            most = min(PAGE_BYTES * found // size + 1, 4 * most, PAGE)
        counted_ms = _ms_of(after) - _ms_of(first)
        return max(total, 1 + (total - 1) * (_ms_of(last) - _ms_of(first)) // counted_ms) if counted_ms else length


def _ms_of(position: bytes) -> int:
    return int(position.partition(b"-")[0])
