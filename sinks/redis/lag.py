"""Measures how far a consumer group is behind its stream, and reports the entries that it has lost."""

import time
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

from sinks.basics.events import Events
from sinks.contract.sources import Measurement, Observer
from sinks.redis.connection import Argument, pairs

log = Events("sinks.redis")

FUNCTIONS: Final = Path(__file__).with_name("lag.lua").read_text("utf-8")
"""Lua helper functions, which are prepended to the scripts that need them."""
AT_OLDEST: Final = "0-1"
"""The position of a group that starts at the oldest entry. Entries deleted before then do not count as lost."""
PAGE_SIZE: Final = 250
PAGE_BYTES: Final = 1_000_000
"""A script counts at most `PAGE_SIZE` entries, and about this many bytes, because it blocks all other clients."""
COUNT_BUDGET_S: Final = 1.0
"""The seconds to spend on counting unread entries if Redis does not report the lag. The rest is estimated."""

_STATE_SCRIPT: Final = f"""{FUNCTIONS}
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
"""The script returns the unread count (-1 if unknown), the pending count, the result of `loss_of`, the ids of the first
unread, first pending and last entries, and the stream's length.
"""
_COUNT_SCRIPT: Final = """
local page = redis.call('XRANGE', KEYS[1], '(' .. ARGV[1], '+', 'COUNT', ARGV[2])
local bytes = 1
for _, entry in ipairs(page) do for _, part in ipairs(entry[2]) do bytes = bytes + #part end end
return {#page, #page > 0 and page[#page][1] or ARGV[1], bytes}"""


class StreamLag:
    """The backlog of one group. `call` sends a command to the stream's server, and raises `SinkUnavailable`."""

    def __init__(
        self, stream: str, group: str, maxlen: int | None, call: Callable[..., Any], observer: Observer
    ) -> None:
        self._stream = stream
        self._group = group
        self._maxlen = maxlen
        self._call = call
        self._observer = observer

    def measure(self) -> Measurement:
        unread, pending, lost, first_id, first_pending, last_id, length = self._call(
            "EVAL", _STATE_SCRIPT, 1, self._stream, self._group
        )
        if first_id and unread < 1:
            unread = self._count_unread(first_id, last_id, length)
        timestamps_ms = [_timestamp_ms(entry_id) for entry_id in (first_id, first_pending) if entry_id]
        oldest_s = max(time.time() - min(timestamps_ms) / 1000, 0.0) if timestamps_ms and length else 0.0
        return Measurement(min(unread + pending, length), oldest_s, lost=self._lost_count(lost))

    def start_of_new_group(self) -> list[Argument]:
        """Return the last arguments of `XGROUP CREATE`.

        Entries that were already deleted count as lost only for a stream's first group, because no other group can have
        processed them.
        """
        is_first = not (self._call("EXISTS", self._stream) and self._call("XINFO", "GROUPS", self._stream))
        return [0] if is_first else self.start_at_oldest()

    def start_at_oldest(self) -> list[Argument]:
        """Return the last arguments of `XGROUP SETID` that make the group go on from the oldest entry."""
        stream = pairs(self._call("XINFO", "STREAM", self._stream))
        if not stream[b"length"]:
            return [stream[b"last-generated-id"]]
        if stream[b"first-entry"][0] == AT_OLDEST.encode():
            return [0]
        entries_added = stream.get(b"entries-added")
        return [AT_OLDEST] if entries_added is None else [AT_OLDEST, "ENTRIESREAD", entries_added - stream[b"length"]]

    def report_skipped(self, lost: int) -> None:
        """Report any deleted entries that a read has skipped. `lost` is the result of `take_loss` in `lag.lua`."""
        if count := self._lost_count(lost):
            self._report(count, str(lost) if lost > 0 else "an unknown number of")

    def report_deleted(self, entry_ids: Collection[bytes]) -> list[bytes]:
        """Report which of these pending entries the stream has deleted, and return their ids."""
        if deleted_ids := [
            entry_id for entry_id in entry_ids if not self._call("XRANGE", self._stream, entry_id, entry_id)
        ]:
            self._report(len(deleted_ids), str(len(deleted_ids)))
        return deleted_ids

    def _lost_count(self, lost: int) -> int:
        if lost >= 0:
            return lost
        # A negative value means that a loss is only possible, and gives the stream's length. The sink trims only a full
        # stream. If the stream is shorter, assume that somebody deleted entries that the group had already read.
        is_full = self._maxlen is not None and -lost >= self._maxlen
        return 1 if is_full else 0

    def _report(self, count: int, count_text: str) -> None:
        text = "Redis has deleted %s entries of stream %s before group %s ran them"
        log.error(text, count_text, self._stream, self._group, code="source_lost_messages")
        self._observer.note_loss(count)

    def _count_unread(self, first_id: bytes, last_id: bytes, length: int) -> int:
        """Estimate the number of entries from `first_id` to the end of the stream."""
        total = 1
        limit = 4
        cursor = first_id
        deadline = time.monotonic() + COUNT_BUDGET_S
        while time.monotonic() < deadline:
            page_count, cursor, size = self._call("EVAL", _COUNT_SCRIPT, 1, self._stream, cursor, limit)
            total += page_count
            if page_count < limit:
                return int(total)
            limit = min(PAGE_BYTES * page_count // size + 1, 4 * limit, PAGE_SIZE)
        counted_ms = _timestamp_ms(cursor) - _timestamp_ms(first_id)
        if not counted_ms:
            return length
        unread_ms = _timestamp_ms(last_id) - _timestamp_ms(first_id)
        return max(total, 1 + (total - 1) * unread_ms // counted_ms)


def _timestamp_ms(position: bytes) -> int:
    return int(position.partition(b"-")[0])
