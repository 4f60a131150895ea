"""Reads a Redis stream as a member of a consumer group.

An entry belongs to the member that claimed it within the last lease period. All members therefore share one consumer
name, so that Redis does not accumulate the names of dead processes. A member detects that it has lost an entry by a
change in the entry's delivery count.

Redis spreads a key's entries over all members. So in an ordered sink, only the member that holds the group's *turn*
reads. The turn is a lock: a Redis key with a lease. Each command checks the turn atomically in a script, so a stalled
member that has lost the turn cannot change anything.
"""

import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate, pairwise
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from sinks.base import SinkUnavailable
from sinks.contract.sources import BrokerLease, CannotRewind, Measurement, Owner, Record, Source, Subscription
from sinks.redis.cluster import slot_of
from sinks.redis.connection import Argument, pairs, request
from sinks.redis.lag import FUNCTIONS, StreamLag
from sinks.redis.server import ServerFence
from sinks.redis.slots import TAGS, SlotFence
from sinks.redis.url import Location
from sinks.shared.envelopes.reading import (
    Foreign,
    RawRecord,
    Unreadable,
    claims_our_format,
    plain_record,
    record_of,
    text_of,
)

CONSUMER: Final = "outbox-relay"
IN_DOUBT_CONSUMER: Final = "outbox-relay-doubtful"
"""The consumer name for released entries that a member may already have stored in the outbox."""
MAX_IDS: Final = 1000
"""The maximum number of entries in one command. A Lua script can pass at most about 8,000 arguments."""
CHECK_INTERVAL_S: Final = 1.0
"""The seconds between searches for abandoned entries. A member checks for a free turn four times as often."""
MIN_BLOCK_S: Final = 0.01

_TURN_LUA, _SOURCE_LUA = (Path(__file__).with_name(name).read_text("utf-8") for name in ("turn.lua", "source.lua"))
_COMMAND_SCRIPT, _OPERATIONS_SCRIPT = (
    re.sub(r"(?m)^ *--.*\n|^ +", "", _TURN_LUA + body)
    for body in ("return redis.call(unpack(ARGV, 2))", FUNCTIONS + _SOURCE_LUA)
)
"""A script is sent whole each time, so it needs no loading after a restart or a fail-over."""
_FIELDS: Final = {b"message_id": "message_id", b"kind": "kind", b"created_at": "created_at"}


class StreamSource(Source):
    """One member of a consumer group.

    `servers` returns the member's connections to the current primary, and `disconnect` closes them.
    """

    def __init__(
        self,
        stream: str,
        subscription: Subscription,
        owner: Owner,
        servers: Callable[[], ServerFence | SlotFence],
        disconnect: Callable[[], None],
        *,
        location: Location,
        timeout: float,
        maxlen: int | None,
    ) -> None:
        self._location = location
        self._subscription = subscription
        self._stream = stream
        self._group = subscription.group
        self._ordered = subscription.ordered
        self._owner = owner
        self._servers = servers
        self._disconnect = disconnect
        self._max_block_s = timeout / 4
        self._lag = StreamLag(stream, self._group, maxlen, self._send, owner.observer)
        self._lease_s = subscription.lease_s
        self._lease_ms = round(1000 * subscription.lease_s)
        self._turn_key = f"outbox-relay:turn:{{{TAGS[slot_of(stream)]}}}:{stream}:{self._group}"
        self._member_id = ""
        self._epoch = 0
        self._lease: BrokerLease | None = None
        """None until this member has joined, and in an ordered sink has the turn."""
        self._leased: dict[bytes, int] = {}
        """The delivery count of each entry that this member holds, by entry id."""
        self._to_acknowledge: list[bytes] = []
        self._to_release: dict[bytes, str] = {}
        """The entries to release, each with the consumer name to assign it to."""
        self._reclaim_cursor: bytes | None = None
        """The id after which the search for abandoned entries continues, or None between searches."""
        self._check_at = self._renew_at = 0.0

    def fetch(self, most: int, wait_s: float) -> Sequence[Record]:
        if self._lease is not None and self._lease.is_lost():
            self._reset_membership()
        try:
            lease = self._lease or self._join()
            if lease is not None:
                self._flush_acks_and_releases()
                self._renew(lease)
            if lease is not None and most:
                return self._read(lease, min(most, MAX_IDS), wait_s)
        except SinkUnavailable as error:
            self._disconnect()
            if "NOGROUP" in error.reason or "NOTURN" in error.reason:
                self.close()
            elif self._ordered:
                # A lost reply leaves pending entries that this member has never seen. To keep the order, claim them
                # before reading new entries. The new epoch invalidates commands that are still in flight.
                self._reclaim_cursor = b"0-0"
                self._epoch += 1
            if "NOTURN" not in error.reason:
                raise
        self._owner.wake.wait(wait_s)
        return ()

    def acknowledge(self, records: Sequence[Record], *, are_stored: bool = False) -> None:
        self._to_acknowledge += [record.position for record in records]

    def release(self, records: Sequence[Record]) -> None:
        self._to_release |= {
            record.position: IN_DOUBT_CONSUMER if record.may_be_repeated else CONSUMER for record in records
        }

    def close(self) -> None:
        if self._lease is not None and not self._lease.is_lost():
            with suppress(SinkUnavailable):
                self._to_release = dict.fromkeys(self._leased, IN_DOUBT_CONSUMER) | self._to_release
                self._flush_acks_and_releases()
                if self._ordered:
                    self._send_fenced("DEL", self._turn_key)
        self._reset_membership()
        self._disconnect()

    def lag(self) -> int:
        return self.measure().messages

    def measure(self) -> Measurement:
        return self._lag.measure()

    def rewind(self, to_ms: int) -> None:
        if not self._send("EXISTS", self._stream):
            raise CannotRewind(f"Redis has no stream {self._stream}")
        self._create_group()
        # Start at an existing entry's id. An id in the future would hide all entries until that time.
        previous_entries = self._send("XREVRANGE", self._stream, f"({max(to_ms, 1)}-0", "-", "COUNT", 1)
        start = [previous_entries[0][0]] if previous_entries else self._lag.start_at_oldest()
        self._send("XGROUP", "SETID", self._stream, self._group, *start)

    def relay_ids(self) -> list[str]:
        return re.findall(r"^([0-9a-f]{6}):", text_of(self._send("GET", self._turn_key) or b""))

    def conflict_with(self, other: Source) -> str | None:
        if not (isinstance(other, StreamSource) and (other._stream, other._group) == (self._stream, self._group)):
            return None
        if not self._location.is_same_database(other._location):
            return None
        return f'stream "{self._stream}" in group "{self._group}". Give each sink its own consume.group'

    # Group membership.

    @property
    def _token(self) -> str:
        """The value of the turn, as `turn.lua` describes it."""
        return f"{self._member_id}{self._epoch}"

    def _join(self) -> BrokerLease | None:
        if (started_at := time.monotonic()) < self._check_at:
            return None
        self._create_group()
        # `turn.lua` needs an id of exactly 32 characters.
        self._member_id = self._member_id or f"{self._owner.relay_id}:{uuid4().hex}"[:32]
        if self._ordered and not self._send("SET", self._turn_key, self._token, "NX", "PX", self._lease_ms):
            self._check_at = started_at + CHECK_INTERVAL_S / 4
            return None
        until = started_at + BrokerLease.SHARE * self._lease_s
        self._lease = BrokerLease(until, keys_since=time.monotonic())
        self._reclaim_cursor = b"0-0"
        self._renew_at = started_at + self._lease_s / 3
        return self._lease

    def _create_group(self) -> None:
        # Check before creating the group, because an error reply makes `RedisConnection` disconnect.
        if not self._send("EXISTS", self._stream) or self._group_info() is None:
            try:
                self._send("XGROUP", "CREATE", self._stream, self._group, *self._lag.start_of_new_group(), "MKSTREAM")
            except SinkUnavailable as error:
                if "BUSYGROUP" not in error.reason:
                    raise

    def _reset_membership(self) -> None:
        if self._lease is not None:
            self._lease.lose()
        self._lease = None
        self._member_id = ""
        self._check_at = 0.0
        self._leased = {}
        self._to_acknowledge = []
        self._to_release = {}

    def _renew(self, lease: BrokerLease) -> None:
        if (started_at := time.monotonic()) < self._renew_at:
            return
        if self._ordered:
            self._send_fenced("PEXPIRE", self._turn_key, self._lease_ms)
        else:
            for ids in _chunks(list(self._leased)):
                lost_ids, _ = self._run_operation("renew", CONSUMER, *self._with_deliveries(ids))
                if lost_ids:
                    self._reset_membership()
                    raise SinkUnavailable("another consumer has taken entries that this one had", unknown=False)
        lease.renew(started_at + BrokerLease.SHARE * self._lease_s)
        self._renew_at = started_at + self._lease_s / 3

    def _flush_acks_and_releases(self) -> None:
        for ids in _chunks(self._to_acknowledge):
            self._send_fenced("XACK", self._stream, self._group, *ids)
        for entry_id in self._to_acknowledge:
            self._leased.pop(entry_id, None)
        self._to_acknowledge = []
        for consumer in set(self._to_release.values()):
            held_ids = [
                entry_id for entry_id, name in self._to_release.items() if name == consumer and entry_id in self._leased
            ]
            for ids in _chunks(held_ids):
                arguments = self._with_deliveries(ids)
                # Forget the entries first, because another member may take them even if the reply is lost.
                for entry_id in ids:
                    del self._leased[entry_id]
                self._lag.report_deleted(self._run_operation("release", consumer, *arguments)[1])
        self._to_release = {}

    def _with_deliveries(self, ids: list[bytes]) -> list[Argument]:
        return [part for entry_id in ids for part in (entry_id, self._leased[entry_id])]

    # Reading.

    def _read(self, lease: BrokerLease, limit: int, wait_s: float) -> list[Record]:
        if time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_INTERVAL_S
            if not self._ordered:
                self._reclaim_cursor = self._reclaim_cursor or b"0-0"
        if self._reclaim_cursor is not None:
            return self._claim_abandoned(lease, limit, self._reclaim_cursor)
        reply = self._run_operation("read", CONSUMER, limit, self._subscription.fetch_bytes)
        if isinstance(reply, list):
            self._lag.report_skipped(reply.pop())
            # Skip entries that this member already holds. Redis delivers them again after a rewind or a fail-over.
            leased = self._leased
            return [
                self._record_of(lease, entry_id, raw_fields, 1)
                for entry_id, raw_fields in _unpack_entries(*reply)
                if entry_id not in leased
            ]
        # A script cannot block, so wait with a plain XREAD, which takes no entry from the group.
        if (block_s := min(wait_s, self._max_block_s)) >= MIN_BLOCK_S:
            self._send("XREAD", "COUNT", 1, "BLOCK", round(1000 * block_s), "STREAMS", self._stream, reply)
        else:
            self._owner.wake.wait(wait_s)
        return []

    def _claim_abandoned(self, lease: BrokerLease, limit: int, cursor: bytes) -> list[Record]:
        """Claim the next entries whose lease has expired. The holder of the turn claims all pending entries."""
        idle_ms = 0 if self._ordered else self._lease_ms
        pending = self._send_fenced("XPENDING", self._stream, self._group, "IDLE", idle_ms, b"(" + cursor, "+", limit)
        candidates = {entry_id: (owner, count) for entry_id, owner, _, count in pending if entry_id not in self._leased}
        entries = {}
        tried_ids = list(candidates)
        if candidates:
            reply = self._run_operation("claim", CONSUMER, idle_ms, self._subscription.fetch_bytes, *candidates)
            del tried_ids[reply.pop() :]
            entries = dict(_unpack_entries(*reply))
        if len(tried_ids) < len(candidates):
            self._reclaim_cursor = tried_ids[-1]
        else:
            self._reclaim_cursor = pending[-1][0] if len(pending) == limit else None
        # Entries that could not be claimed were taken by another member, or deleted. Acknowledge the deleted entries,
        # because Redis 6 keeps them pending until then.
        self._to_acknowledge += self._lag.report_deleted({*tried_ids} - entries.keys())
        records = []
        for position, raw_fields in entries.items():
            owner, prior_deliveries = candidates[position]
            record = self._record_of(lease, position, raw_fields, prior_deliveries + 1)
            record.crashes = prior_deliveries
            record.may_be_repeated = prior_deliveries > 0 or owner == IN_DOUBT_CONSUMER.encode()
            records.append(record)
        return records

    def _record_of(self, lease: BrokerLease, position: bytes, raw_fields: list[bytes], deliveries: int) -> Record:
        self._leased[position] = deliveries
        fields: dict[str, Any] = {}
        headers: dict[str, Any] = {}
        entry = dict(zip(raw_fields[::2], raw_fields[1::2], strict=True))
        data = entry.pop(b"payload", None)
        key = entry.pop(b"key", None)
        for name, value in entry.items():
            if name in _FIELDS:
                fields[_FIELDS[name]] = value.decode(errors="replace")
            else:
                headers[text_of(name).removeprefix("header:")] = text_of(value)
        key_text = None if key is None else text_of(key)
        try:
            if data is None:
                error_class = Unreadable if claims_our_format(fields) else Foreign
                raise error_class("it has no payload")
            return record_of(fields, key_text, data, headers, lease, position)
        except Unreadable as error:
            if data is None:
                content = {
                    text_of(name): text_of(value) for name, value in zip(raw_fields[::2], raw_fields[1::2], strict=True)
                }
                data = json.dumps(content, ensure_ascii=False).encode()
                headers = {}
            else:
                headers |= {text: text_of(entry[name]) for name, text in _FIELDS.items() if name in entry}
            entry_id = position.decode()
            location = f"stream {self._stream}, entry {entry_id}"
            identity = f"redis:{self._stream}:{entry_id}"
            raw_record = RawRecord(location, identity, key_text, data, headers, int(entry_id.partition("-")[0]))
            return plain_record(error, raw_record, self._subscription.foreign_kind, lease, position)

    def _group_info(self) -> dict[bytes, Any] | None:
        groups = map(pairs, self._send("XINFO", "GROUPS", self._stream))
        return next((group for group in groups if group[b"name"] == self._group.encode()), None)

    def _send_fenced(self, *command: Argument) -> Any:
        """Return the reply to a command. In an ordered sink, only the member with the turn may send it."""
        return self._run_script(_COMMAND_SCRIPT, *command) if self._ordered else self._send(*command)

    def _run_operation(self, name: str, consumer: str, *arguments: Argument) -> Any:
        """Return the reply to an operation of `source.lua`, which needs the turn too."""
        return self._run_script(_OPERATIONS_SCRIPT, name, self._group, consumer, *arguments)

    def _run_script(self, script: str, *arguments: Argument) -> Any:
        keys = (self._stream, self._turn_key) if self._ordered else (self._stream,)
        return self._send("EVAL", script, len(keys), *keys, self._token, *arguments)

    def _send(self, *command: Argument) -> Any:
        return self._servers().read(self._stream, request(*command))


def _unpack_entries(counts: bytes, sizes: bytes, data: bytes) -> Iterator[tuple[bytes, list[bytes]]]:
    """Yield the id of each entry in a packed reply, with its fields and values."""
    parts = [data[start:end] for start, end in pairwise(accumulate(json.loads(sizes), initial=0))]
    offset = 0
    for count in json.loads(counts):
        yield parts[offset], parts[offset + 1 : offset + 1 + count]
        offset += 1 + count


def _chunks(ids: list[bytes]) -> Iterator[list[bytes]]:
    return (ids[start : start + MAX_IDS] for start in range(0, len(ids), MAX_IDS))
