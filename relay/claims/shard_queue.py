"""Claims of whole shards, for ordered sinks. A claim changes no message, and its owner keeps the shards' keys in order.

The rule: the owner of a shard reads each key in id order, and sends nothing of a key beyond its first undelivered
message. The messages behind that one leave the ready index (`run_at = infinity`), and the key's row in
`relay.stuck_keys` has the id up to which it may be sent. Unparking messages in id order, and raising that id with them,
is always safe: newer messages that are still ready lie above it.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import partial
from itertools import chain
from typing import Any
from uuid import UUID, uuid4

import psycopg

from relay.claims.claim import Claim, claim_of
from relay.claims.ctid import Ids
from relay.claims.priority.overtaking import Overtaking
from relay.claims.priority.turns import CHOICES
from relay.claims.queue import Queue, SharedState
from relay.claims.searches import Found
from relay.claims.settlement import Settlement
from relay.claims.shard_reader import KeyLimits, ShardRead, ShardReader
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.statements import statement


class ShardQueue(Queue):
    """The queue of an ordered sink."""

    def __init__(
        self, database: Database, settings: SinkSettings, worker: str, shared: SharedState | None = None
    ) -> None:
        super().__init__(database, settings, worker, shared)
        self._watermarks = self.shared.watermarks
        self._reader = ShardReader(settings, self._watermarks, self._open_claims)
        self._overtaking = Overtaking(settings, self._turns, self._reader, self._watermarks)
        self._connections = 0

    def claim(self, limit: int, token: UUID | None = None) -> Claim | None:
        token, limit = token or uuid4(), min(limit, self._sizer.limit)
        self._watermarks.advance(self._database)
        held: set[int] = set()
        for _ in range(0 if self._sizer.apart else CHOICES):
            choice = self._turns.choose(limit, held=held)
            held = choice.view.held if choice else set()
            if not (choice and choice.messages):
                break
            if claim := self._claim(partial(self._overtaking.read, choice=choice), token):
                return claim
        was_used = self._turns.is_used
        claim = self._claim(partial(self._read_oldest, limit=limit, held=held), token, watch=self._turns.is_watching)
        if self._turns.is_used != was_used:
            return self.claim(limit, token)
        if claim is None:
            self._found_nothing()
        return claim

    def _read_oldest(self, conn: psycopg.Connection[Any], limit: int, held: set[int]) -> ShardRead | None:
        reading = self._reader.read(conn, limit, apart=self._sizer.apart)
        self._turns.oldest(reading.rows if reading else [], limit, more=bool(reading and reading.more))
        # A shard that was `held` during the choice, and has become free, is left to the next choice.
        return None if reading and held and any(row.shard in held for row in reading.rows) else reading

    def _claim(
        self, read: Callable[[psycopg.Connection[Any]], ShardRead | None], token: UUID, *, watch: bool = False
    ) -> Claim | None:
        """Claim the rows that `read` returns, in its transaction. `watch` is `Turns.is_watching`."""
        try:
            with self._database.transaction() as conn:
                if self._database.connections != self._connections:
                    self._connections = self._database.connections
                    self._watermarks.forget()
                if (reading := read(conn)) is None:
                    return None
                claim = self._claim_of(reading, token)
                if not self._insert_claim(conn, claim, watch):
                    self._turns.use()
                    return None
        except BaseException:
            self._sizer.failed()
            raise
        finally:
            self._reader.done()
        self._sizer.took(len(reading.rows), claim.size)
        return claim

    def claim_found(self, found: Sequence[Found], token: UUID) -> Claim | None:
        shards: dict[int, int] = {}
        keys: dict[int, int] = {}
        for one in found:  # The newest comes first.
            shards.setdefault(one.shard, one.id)
            keys.setdefault(one.key_hash, one.id)
        only = KeyLimits(shards, json.dumps(keys))
        return self._claim(partial(self._reader.read_keys, only=only, limit=len(found)), token)

    def read(self, claim: Claim, largest: int) -> None:
        super().read(claim, largest)
        if claim.rows and claim.rows[0].must_wait and claim.rows[0].key is not None:
            claim.waiting.append(claim.rows[0])
            claim.drop_messages()

    def settle(self, claim: Claim, settlement: Settlement) -> None:
        self._watermarks.ready.busy(claim.shards)
        try:
            super().settle(claim, settlement)
            whole = len(settlement.delivered) == len(claim.rows) and not (claim.waiting or claim.unsent)
            if whole and claim.snapshot is not None:
                self._watermarks.acknowledge(claim.snapshot, {row.shard or 0: row.id for row in claim.rows})
            self._watermarks.ready.add(claim.more)
        finally:
            self._watermarks.ready.done(claim.shards)

    def _claim_of(self, reading: ShardRead, token: UUID) -> Claim:
        claim = claim_of(reading.rows, token, self._settings, reading.locked_us)
        claim.snapshot, claim.more, claim.shares = reading.snapshot, reading.more, reading.shares
        claim.shards = tuple({row.shard or 0 for row in reading.rows})
        claim.stuck = bool([row for row in reading.rows if row.send_limit is not None])
        if claim.unread is None and (claim.stuck or claim.unsent):
            _leave_out(claim)
        return claim

    def _insert_claim(self, conn: psycopg.Connection[Any], claim: Claim, watch: bool) -> bool:
        """Insert the claim's row. Locked shards without messages are not part of it, and are free after the commit.
        With `watch`, return False instead if a message of the sink has a priority or a group.
        """
        ids: dict[int, list[int]] = {shard: [] for shard in claim.shards}
        for row in claim.rows:
            ids[row.shard or 0].append(row.id)
        noted = {
            "token": claim.token,
            "sink": claim.sink,
            "worker": self._worker,
            "lease": self._settings.lease,
            "shards": list(ids),
            "counts": [len(of_shard) for of_shard in ids.values()],
            "ids": Ids(chain.from_iterable(ids.values())),
            "watch": watch,
        }
        inserted = conn.execute(statement("claims/claim_shards"), noted).fetchone()
        if inserted == (True,):
            asked = {"sink": claim.sink, "ids": claim.ids, "shards": [row.shard for row in claim.rows]}
            claim.handed_over = dict(conn.execute(statement("handovers/waiting"), asked).fetchall())
        return inserted is not None


def _leave_out(claim: Claim) -> None:
    """Remove from a claim's `rows` and `messages` those that would break the order of their key.

    Rows beyond the limit of their stuck key go to `claim.waiting`. Rows behind a message of `claim.unsent` stay ready
    for the next claim.
    """
    kept: list[int] = []
    given_up: set[str | None] = set()
    for at, row in enumerate(claim.rows):
        if row.must_wait:
            claim.waiting.append(row)
            claim.unsent.pop(row.id, None)
        elif row.key in given_up:
            # The earlier message's death decides first whether the key is blocked.
            claim.unsent.pop(row.id, None)
        else:
            kept.append(at)
            if row.key is not None and row.id in claim.unsent:
                given_up.add(row.key)
    claim.rows, claim.messages = [claim.rows[at] for at in kept], [claim.messages[at] for at in kept]
