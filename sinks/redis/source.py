"""Reads a Redis stream as a member of a consumer group.

An entry belongs to whoever has claimed it within the last lease. So all members use one consumer name, and Redis keeps
no name of a process that has ended. The number of an entry's deliveries tells a member whether it still has it.

Redis spreads a key's entries over all members. In an ordered sink, only the member that has the group's *turn* reads.
The turn is a key with a lease. Every command checks it in the same script, so a member that wakes up changes nothing.
"""

from __future__ import annotations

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
    Plain,
    Unreadable,
    claims_our_format,
    plain_record,
    record_of,
    text_of,
)

CONSUMER: Final = "outbox-relay"
DOUBTFUL: Final = "outbox-relay-doubtful"
"""The consumer name of the entries that were given back, and that a member may have stored in the outbox."""
MOST_IDS: Final = 1000
"""The most entries in one command. A script can pass on 8,000 arguments."""
CHECK_INTERVAL_S: Final = 1.0
"""The seconds between two looks for abandoned entries, and for a free turn."""
SHORTEST_BLOCK_S: Final = 0.01

_TURN, _BODY = (Path(__file__).with_name(name).read_text("utf-8") for name in ("turn.lua", "source.lua"))
_COMMAND, _OPERATIONS = (
    re.sub(r"(?m)^ *--.*\n|^ +", "", _TURN + rest) for rest in ("return redis.call(unpack(ARGV, 2))", FUNCTIONS + _BODY)
)
"""A script is sent whole each time, so it needs no loading after a restart or a fail-over."""
_FIELDS: Final = {b"message_id": "message_id", b"kind": "kind", b"created_at": "created_at"}


class StreamSource(Source):
    """One member. `servers` returns its own connections, to the current primary, and `disconnect` closes them."""

    def __init__(
        self,
        stream: str,
        subscription: Subscription,
        owner: Owner,
        servers: Callable[[], ServerFence | SlotFence],
        disconnect: Callable[[], None],
        *,
        place: Location,
        timeout: float,
        maxlen: int | None,
    ) -> None:
        self._place, self._subscription = place, subscription
        self._stream, self._group, self._ordered = stream, subscription.group, subscription.ordered
        self._owner, self._servers, self._disconnect = owner, servers, disconnect
        self._longest_block_s = timeout / 4
        self._lag = StreamLag(stream, self._group, maxlen, self._plain, owner.observer)
        self._lease_s, self._lease_ms = subscription.lease_s, round(1000 * subscription.lease_s)
        self._turn = f"outbox-relay:turn:{{{TAGS[slot_of(stream)]}}}:{stream}:{self._group}"
        self._id, self._faults = "", 0
        self._lease: BrokerLease | None = None
        """None until this member has joined, and in an ordered sink has the turn."""
        self._leased: dict[bytes, int] = {}
        """The entries that this member has, each with the number of its deliveries."""
        self._ended: list[bytes] = []
        self._released: dict[bytes, str] = {}
        """The entries to give back, each with the consumer name that it gets."""
        self._abandoned_after: bytes | None = None
        """The id after which the search for abandoned entries goes on; None between two searches."""
        self._check_at = self._renew_at = 0.0

    def fetch(self, most: int, wait_s: float) -> Sequence[Record]:
        if self._lease is not None and self._lease.is_lost():
            self._forget()
        try:
            if (lease := self._lease or self._join()) is not None:
                self._tell_broker()
                self._renew(lease)
            if lease is not None and most:
                return self._read(lease, min(most, MOST_IDS), wait_s)
        except SinkUnavailable as error:
            self._disconnect()
            if "NOGROUP" in error.reason or "NOTURN" in error.reason:
                self.close()
            elif self._ordered:
                # After a lost reply, entries are pending that this member has not seen. They come before later ones.
                self._abandoned_after, self._faults = b"0-0", self._faults + 1
            if "NOTURN" not in error.reason:
                raise
        self._owner.wake.wait(wait_s)
        return ()

    def acknowledge(self, records: Sequence[Record], *, are_stored: bool = False) -> None:
        self._ended += [record.position for record in records]

    def release(self, records: Sequence[Record]) -> None:
        self._released |= {one.position: DOUBTFUL if one.may_be_repeated else CONSUMER for one in records}

    def close(self) -> None:
        if self._lease is not None and not self._lease.is_lost():
            with suppress(SinkUnavailable):
                self._released = dict.fromkeys(self._leased, DOUBTFUL) | self._released
                self._tell_broker()
                if self._ordered:
                    self._call("DEL", self._turn)
        self._forget()
        self._disconnect()

    def lag(self) -> int:
        return self.measure().messages

    def measure(self) -> Measurement:
        return self._lag.measure()

    def rewind(self, to_ms: int) -> None:
        if not self._plain("EXISTS", self._stream):
            raise CannotRewind(f"Redis has no stream {self._stream}")
        self._create_group()
        # Start at an existing entry's id. An id in the future would hide all entries until that time.
        before = self._plain("XREVRANGE", self._stream, f"({max(to_ms, 1)}-0", "-", "COUNT", 1)
        start = [before[0][0]] if before else self._lag.start_at_oldest()
        self._plain("XGROUP", "SETID", self._stream, self._group, *start)

    def relay_ids(self) -> list[str]:
        return re.findall(r"^([0-9a-f]{6}):", text_of(self._plain("GET", self._turn) or b""))

    def conflict_with(self, other: Source) -> str | None:
        if not (isinstance(other, StreamSource) and (other._stream, other._group) == (self._stream, self._group)):
            return None
        if not self._place.is_same_database(other._place):
            return None
        return f'stream "{self._stream}" in group "{self._group}". Give each sink its own consume.group'

    # The membership.

    @property
    def _token(self) -> str:
        """The value of the turn, as `turn.lua` describes it."""
        return f"{self._id}{self._faults}"

    def _join(self) -> BrokerLease | None:
        if (started := time.monotonic()) < self._check_at:
            return None
        self._create_group()
        # `turn.lua` needs an id of exactly 32 characters.
        self._id = self._id or f"{self._owner.relay_id}:{uuid4().hex}"[:32]
        if self._ordered and not self._plain("SET", self._turn, self._token, "NX", "PX", self._lease_ms):
            self._check_at = started + CHECK_INTERVAL_S / 4
            return None
        self._lease = BrokerLease(started + BrokerLease.SHARE * self._lease_s, time.monotonic())
        self._abandoned_after, self._renew_at = b"0-0", started + self._lease_s / 3
        return self._lease

    def _create_group(self) -> None:
        # Check before creating the group, because an error reply would cost the connection.
        if not self._plain("EXISTS", self._stream) or self._group_info() is None:
            try:
                self._plain("XGROUP", "CREATE", self._stream, self._group, *self._lag.start_of_new_group(), "MKSTREAM")
            except SinkUnavailable as error:
                if "BUSYGROUP" not in error.reason:
                    raise

    def _forget(self) -> None:
        if self._lease is not None:
            self._lease.lose()
        self._lease, self._id, self._check_at = None, "", 0.0
        self._leased, self._ended, self._released = {}, [], {}

    def _renew(self, lease: BrokerLease) -> None:
        if (started := time.monotonic()) < self._renew_at:
            return
        if self._ordered:
            self._call("PEXPIRE", self._turn, self._lease_ms)
        else:
            for ids in _chunks(list(self._leased)):
                taken, _ = self._operate("renew", CONSUMER, *self._with_deliveries(ids))
                if taken:
                    self._forget()
                    raise SinkUnavailable("another consumer has taken entries that this one had", unknown=False)
        lease.renew(started + BrokerLease.SHARE * self._lease_s)
        self._renew_at = started + self._lease_s / 3

    def _tell_broker(self) -> None:
        for ids in _chunks(self._ended):
            self._call("XACK", self._stream, self._group, *ids)
        for one in self._ended:
            self._leased.pop(one, None)
        self._ended = []
        for consumer in set(self._released.values()):
            for ids in _chunks([one for one, to in self._released.items() if to == consumer and one in self._leased]):
                given = self._with_deliveries(ids)
                # Even if the reply is lost, another member may have them from now on.
                for one in ids:
                    del self._leased[one]
                self._lag.report_gone(self._operate("release", consumer, *given)[1])
        self._released = {}

    def _with_deliveries(self, ids: list[bytes]) -> list[Argument]:
        return [part for one in ids for part in (one, self._leased[one])]

    # Reading.

    def _read(self, lease: BrokerLease, most: int, wait_s: float) -> list[Record]:
        if time.monotonic() >= self._check_at:
            self._check_at = time.monotonic() + CHECK_INTERVAL_S
            if not self._ordered:
                self._abandoned_after = self._abandoned_after or b"0-0"
        if self._abandoned_after is not None:
            return self._claim_abandoned(lease, most, self._abandoned_after)
        reply = self._operate("read", CONSUMER, most, self._subscription.fetch_bytes)
        if isinstance(reply, list):
            self._lag.report_skipped(reply.pop())
            # After a rewind or a fail-over, entries that this member still has come again.
            leased = self._leased
            return [self._record_of(lease, one, flat, 1) for one, flat in _unpacked(*reply) if one not in leased]
        # A script cannot block, so wait with a plain XREAD, which takes no entry from the group.
        if (block_s := min(wait_s, self._longest_block_s)) >= SHORTEST_BLOCK_S:
            self._plain("XREAD", "COUNT", 1, "BLOCK", round(1000 * block_s), "STREAMS", self._stream, reply)
        else:
            self._owner.wake.wait(wait_s)
        return []

    def _claim_abandoned(self, lease: BrokerLease, most: int, after: bytes) -> list[Record]:
        """Take the next entries whose lease has run out. With the turn, that is all entries that are pending."""
        idle_ms = 0 if self._ordered else self._lease_ms
        pending = self._call("XPENDING", self._stream, self._group, "IDLE", idle_ms, b"(" + after, "+", most)
        found = {one: (owner, count) for one, owner, _, count in pending if one not in self._leased}
        entries, tried = {}, list(found)
        if found:
            reply = self._operate("claim", CONSUMER, idle_ms, self._subscription.fetch_bytes, *found)
            del tried[reply.pop() :]
            entries = dict(_unpacked(*reply))
        if len(tried) < len(found):
            self._abandoned_after = tried[-1]
        else:
            self._abandoned_after = pending[-1][0] if len(pending) == most else None
        # The missing entries are another member's by now, or deleted. Redis 6 keeps deleted ones pending until an XACK.
        self._ended += self._lag.report_gone({*tried} - entries.keys())
        records = []
        for position, flat in entries.items():
            owner, earlier = found[position]
            record = self._record_of(lease, position, flat, earlier + 1)
            record.crashes, record.may_be_repeated = earlier, earlier > 0 or owner == DOUBTFUL.encode()
            records.append(record)
        return records

    def _record_of(self, lease: BrokerLease, position: bytes, flat: list[bytes], deliveries: int) -> Record:
        self._leased[position] = deliveries
        fields: dict[str, Any] = {}
        headers: dict[str, Any] = {}
        entry = dict(zip(flat[::2], flat[1::2], strict=True))
        data, key = entry.pop(b"payload", None), entry.pop(b"key", None)
        for name, value in entry.items():
            if name in _FIELDS:
                fields[_FIELDS[name]] = value.decode(errors="replace")
            else:
                headers[text_of(name).removeprefix("header:")] = text_of(value)
        key_text = None if key is None else text_of(key)
        try:
            if data is None:
                raise (Unreadable if claims_our_format(fields) else Foreign)("it has no payload")
            return record_of(fields, key_text, data, headers, lease, position)
        except Unreadable as error:
            if data is None:
                content = {text_of(name): text_of(value) for name, value in zip(flat[::2], flat[1::2], strict=True)}
                data, headers = json.dumps(content, ensure_ascii=False).encode(), {}
            else:
                headers |= {text: text_of(entry[name]) for name, text in _FIELDS.items() if name in entry}
            at = position.decode()
            place, identity = f"stream {self._stream}, entry {at}", f"redis:{self._stream}:{at}"
            plain = Plain(place, identity, key_text, data, headers, int(at.partition("-")[0]))
            return plain_record(error, plain, self._subscription.foreign_kind, lease, position)

    def _group_info(self) -> dict[bytes, Any] | None:
        groups = map(pairs, self._plain("XINFO", "GROUPS", self._stream))
        return next((one for one in groups if one[b"name"] == self._group.encode()), None)

    def _call(self, *command: Argument) -> Any:
        """Return the reply to a command. In an ordered sink, only the member with the turn may send it."""
        return self._run(_COMMAND, *command) if self._ordered else self._plain(*command)

    def _operate(self, name: str, consumer: str, *arguments: Argument) -> Any:
        """Return the reply to an operation of `source.lua`, which needs the turn too."""
        return self._run(_OPERATIONS, name, self._group, consumer, *arguments)

    def _run(self, script: str, *arguments: Argument) -> Any:
        keys = (self._stream, self._turn) if self._ordered else (self._stream,)
        return self._plain("EVAL", script, len(keys), *keys, self._token, *arguments)

    def _plain(self, *command: Argument) -> Any:
        return self._servers().read(self._stream, request(*command))


def _unpacked(counts: bytes, sizes: bytes, joined: bytes) -> Iterator[tuple[bytes, list[bytes]]]:
    """Yield the id of each entry in a packed reply, with its fields and values."""
    parts = [joined[start:end] for start, end in pairwise(accumulate(json.loads(sizes), initial=0))]
    at = 0
    for count in json.loads(counts):
        yield parts[at], parts[at + 1 : at + 1 + count]
        at += 1 + count


def _chunks(ids: list[bytes]) -> Iterator[list[bytes]]:
    return (ids[start : start + MOST_IDS] for start in range(0, len(ids), MOST_IDS))
