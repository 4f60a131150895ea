"""`Queue`, a worker's access to the messages of its sink, and the settle: one transaction that ends a claim and writes
its outcomes. The subclasses in `row_queue.py` and `shard_queue.py` differ in how they claim.

A claim changes no message. So a message whose attempt does not count needs no write: it is free when the claim ends.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle
from typing import Any, NamedTuple
from uuid import UUID

import psycopg

from relay.claims.batch_size import BatchSizer
from relay.claims.circuit import Circuit
from relay.claims.claim import Claim, LostClaim, Row
from relay.claims.ctid import Ctids, bits_of, lock_rows
from relay.claims.destinations import Destinations
from relay.claims.history import write_history
from relay.claims.large_messages import read
from relay.claims.open_claims import ADVANCE_EVERY, OpenClaims
from relay.claims.outcomes import sanitize
from relay.claims.parking import write_destinations
from relay.claims.priority.turns import Turns
from relay.claims.scan_floor import ScanFloor
from relay.claims.searches import Found
from relay.claims.settlement import Settlement, decide
from relay.claims.start_hint import StartHint
from relay.claims.stuck_keys import park_on_hold, unpark_keys, write_stuck_keys
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import SchemaMismatch
from relay.statements import statement
from sinks.base import Outcome
from sinks.receipts import Receipt, Receipts, digest


class Mismatch(NamedTuple):
    """A database schema that does not fit this release, so that a settle kept failing."""

    reason: str
    digest: str | None
    """A hash of that schema, to notice when it changes; None until it is read."""


class SharedState:
    """The state that the workers of one sink share in a process."""

    def __init__(self, settings: SinkSettings) -> None:
        self.settings = settings
        self.circuit = Circuit()
        self.destinations = Destinations()
        self.start_hint = StartHint()
        """The start of the next scan in an unordered sink."""
        self.scan_floor = ScanFloor(settings.name)
        """The start of its full scans."""
        self.watermarks = Watermarks(settings.name, settings.shards)
        """The start of each shard's next read in an ordered sink."""
        self.mismatch: Mismatch | None = None
        """Set while no worker may claim, because the schema would refuse its settle."""
        self.last_settles: dict[float, float] = {}
        """The time of the last committed settle, by the start time of its server; both in seconds since 1970."""

    @property
    def unavailable(self) -> str | None:
        """The fault that stops the sink; None if there is none. A pause does not count.

        Faults are a schema mismatch, an open circuit, failing settles, and all tried destinations being unavailable.
        """
        mismatch = self.mismatch and self.mismatch.reason
        return mismatch or self.circuit.reason or self.circuit.unsettled_reason or self.destinations.blocked


class _AlreadyEnded(Exception):
    """An earlier try of this settle has committed, though its response was lost. The current try must commit too."""


class Queue(ABC):
    """Claims and settles the messages of one sink for one worker, which holds one claim at a time.

    Args:
        worker: the worker's name, which is stored with its claims.
        shared: the state shared with the sink's other workers in this process; None if there are none.

    Raises:
        DatabaseUnavailable: from any method that uses the database; try again later.
        RelayError: from the same methods, if an operator has to act.
    """

    def __init__(
        self, database: Database, settings: SinkSettings, worker: str, shared: SharedState | None = None
    ) -> None:
        self.shared = shared or SharedState(settings)
        self._database = database
        self._settings = settings
        self._worker = worker
        self._sizer = BatchSizer(settings.batch_messages, settings.batch_bytes)
        self._open_claims = OpenClaims(database)
        watermarks = self.shared.watermarks if settings.ordered else self.shared.scan_floor.watermarks
        self._turns = Turns(database, settings, self._open_claims, watermarks)
        self._settles, self._empty_claims = (cycle(range(ADVANCE_EVERY - 1, -1, -1)) for _ in range(2))
        """Countdowns to the next advance of `_open_claims`."""
        self._last_end: tuple[UUID, str] | None = None
        """The claim token and the transaction id of the last try to end a claim."""
        self._last_end_at: dict[float, float] = {}
        """The time of that try, as an entry for `SharedState.last_settles`."""
        self._has_history = settings.history is not None
        """True if `relay.sinks` gave the sink a history at the last settle."""

    @property
    def database(self) -> Database:
        """The queue's connection, for the worker's other statements."""
        return self._database

    @abstractmethod
    def claim(self, limit: int, token: UUID | None = None) -> Claim | None:
        """Claim up to `limit` due messages, or return None if there are none.

        `token` identifies the claim, and must never have been used. By default it is random.
        """

    @abstractmethod
    def claim_found(self, found: Sequence[Found], token: UUID) -> Claim | None:
        """Claim the messages that a search found, as far as they are free. In an ordered sink, the claim has as many
        messages, but the first ones of their keys.
        """

    def _found_nothing(self) -> None:
        """Note an empty claim. Other workers may be busy meanwhile, and leave ended claims behind."""
        self._sizer.took(0, 0)
        if not next(self._empty_claims):
            self._open_claims.advance()

    def ask_for_receipts(self, claim: Claim) -> None:
        """Set `claim.receipts` to an empty collection for the sink to fill, if the settle will need one: the sink has a
        history, or a cut-over runs and the claim may hold adopted jobs.
        """
        if claim.unread is not None or any("adopted_from" in message.headers for message in claim.messages):
            found = self._database.query(statement("claims/ledger_name"))
            claim.receipts = Receipts(found[0][0]) if found else None
        if self._has_history and claim.receipts is None:
            claim.receipts = Receipts(None)

    def read(self, claim: Claim, largest: int) -> None:
        """Fetch the data of the claim's only message, which was claimed without it. A message of more than `largest`
        bytes dies unread. Raises as `large_messages.read` does.
        """
        read(self._database, claim, largest)

    def refuse_mismatch(self) -> None:
        """If a settle has failed on the schema (`shared.mismatch`), raise `SchemaMismatch` while the schema is
        unchanged. Once it has changed, clear `shared.mismatch`.
        """
        mismatch = self.shared.mismatch
        if mismatch is None:
            return
        ((digest,),) = self._database.query(statement("database/schema_digest"))
        if mismatch.digest in (None, digest):
            self.shared.mismatch = mismatch._replace(digest=digest)
            raise SchemaMismatch(mismatch.reason)
        self.shared.mismatch = None

    def abandon(self, token: UUID) -> None:
        """Release a claim whose response was lost. Does nothing if the claim was never created."""
        self._database.run(statement("settle/end_claim"), {"token": token})

    def decide(self, claim: Claim, outcomes: Sequence[Outcome]) -> Settlement:
        """Return what the settle must write for the sink's outcomes."""
        return decide(claim, outcomes, self._settings, self.shared.destinations)

    def settle(self, claim: Claim, settlement: Settlement) -> None:
        """End the claim and write its outcomes, in one transaction.

        Raises:
            LostClaim: the claim is gone, as after its lease ran out. Nothing was written.
        """
        if not next(self._settles):
            self._open_claims.advance()  # Here it sees at least this claim.
        with self._database.transaction() as conn, suppress(_AlreadyEnded):
            self._end(conn, claim.token)
            if claim.receipts is not None:
                _write_receipts(conn, claim, claim.receipts, settlement.delivered)
            if settlement.delivered and self._has_history:
                write_history(conn, claim, settlement.delivered, self._worker)
            if settlement.delivered:
                _delete(conn, claim.sink, settlement.delivered)
            _write_undelivered(conn, claim, settlement, self._settings)
            for hold, rows in settlement.on_hold.items():
                park_on_hold(conn, lock_rows(conn, claim.sink, rows), hold)
            if settlement.stuck or settlement.waiting:
                write_stuck_keys(conn, claim.sink, settlement, self._settings)
            # After the keys: a destination that works again is forgotten unless it sees what waits for it.
            write_destinations(conn, claim.sink, settlement.destinations, settlement.unknown)
            if settlement.progressed:
                unpark_keys(conn, claim.sink, settlement.progressed)
        self.shared.last_settles.update(self._last_end_at)

    def release(self, claim: Claim, *, unknown: bool, reason: str | None, died: bool = False) -> None:
        """End a claim without outcomes and without counting an attempt, so that its messages are due again. Raises as
        `settle` does.

        Args:
            unknown: the messages may have been delivered, so the claim's token is stored with them.
            reason: stored as their last error, but only with `unknown` or `died`.
            died: the sink crashed, and one of the messages may be the cause. It raises the `deaths` of each.
        """
        with self._database.transaction() as conn, suppress(_AlreadyEnded):
            self._end(conn, claim.token)
            if unknown or died:
                _release(conn, claim, claim.rows, reason=reason, unknown=unknown, died=died)
            elif claim.receipts is not None:
                _write_receipts(conn, claim, claim.receipts, ())

    def close(self) -> None:
        self._database.close()

    def _end(self, conn: psycopg.Connection[Any], token: UUID) -> None:
        """Delete the claim's row, as the first statement of a settle.

        Raises:
            LostClaim: another relay has reaped the claim.
            _AlreadyEnded: an earlier try of this settle has committed.
        """
        row = conn.execute(statement("settle/end_claim"), {"token": token}).fetchone()
        if row is not None:
            self._last_end, self._has_history = (token, row[0]), bool(row[1])
            self._last_end_at = {row[2]: row[3]}
        elif self._last_end is not None and self._last_end[0] == token and _is_committed(conn, self._last_end[1]):
            conn.execute(statement("settle/await_standby"), {"worker": self._worker})
            raise _AlreadyEnded
        else:
            raise LostClaim


def _is_committed(conn: psycopg.Connection[Any], transaction: str) -> bool:
    row = conn.execute(statement("settle/was_committed"), {"transaction": transaction}).fetchone()
    return bool(row and row[0])


def _delete(conn: psycopg.Connection[Any], sink: str, rows: Sequence[Row]) -> None:
    """Delete delivered messages. The cheapest way is by the ctids of the claim; rows that have moved are
    found by id.
    """
    ids = [row.id for row in rows]
    where = {"sink": sink, "lowest": min(ids), "highest": max(ids)}
    bits = bits_of(ids)
    if bits is not None:
        there = {"ctids": Ctids([row.ctid for row in rows]), "bits": bits}
        if conn.execute(statement("settle/delete_delivered"), where | there).rowcount == len(ids):
            return
    conn.execute(statement("settle/delete_delivered"), where | {"ctids": lock_rows(conn, sink, rows), "bits": None})


def _write_undelivered(
    conn: psycopg.Connection[Any], claim: Claim, settlement: Settlement, settings: SinkSettings
) -> None:
    """Schedule retries, move dead messages to `relay.dead`, and release those whose attempt does not count. Also list
    in `relay.arrived` those that an earlier claim had delivered.
    """
    kept = {"keep_token": settlement.unknown}
    if settlement.retry:
        rows, reasons, afters = (list(column) for column in zip(*settlement.retry, strict=True))
        retry = {"ids": _ids(rows), "reasons": reasons, "afters": afters, "ctids": lock_rows(conn, claim.sink, rows)}
        backoff = {"base": settings.backoff.base, "max": settings.backoff.max}
        conn.execute(statement("settle/retry"), {**kept, **retry, **backoff})
    if settlement.dead:
        rows, reasons, _ = (list(column) for column in zip(*settlement.dead, strict=True))
        dead = {"ids": _ids(rows), "reasons": reasons, "ctids": lock_rows(conn, claim.sink, rows)}
        unsent = {"untried": list(claim.unsent), "expired": [row.id for row in rows if row.expired]}
        conn.execute(statement("settle/dead"), {**kept, **dead, **unsent})
    if settlement.arrived:
        message_ids = [row.message_id for row in settlement.arrived]
        arrived = {"sink": claim.sink, "ids": _ids(settlement.arrived), "message_ids": message_ids}
        conn.execute(statement("settle/note_arrived"), arrived)
    for (delay, reason), rows in settlement.uncounted.items():
        _release(conn, claim, rows, reason=reason, delay=delay)


def _release(conn: psycopg.Connection[Any], claim: Claim, rows: Sequence[Row], **facts: Any) -> None:
    """Update claimed rows without counting an attempt. `facts` may set `delay` in seconds, `reason` (the last error),
    `unknown` (store the claim's token) and `died` (raise `deaths`).
    """
    usual = {"delay": 0.0, "unknown": False, "died": False, "reason": None, "token": claim.token}
    conn.execute(statement("settle/release"), usual | facts | {"ctids": lock_rows(conn, claim.sink, rows)})


def _write_receipts(conn: psycopg.Connection[Any], claim: Claim, receipts: Receipts, delivered: Sequence[Row]) -> None:
    """During a cut-over, write the delivered messages to the ledger. Store the claim's token with those in doubt, so
    that a rollback does not return them to the source table.
    """
    if receipts.ledger is None:
        return
    if delivered:
        found = [receipts.by_id.get(row.id) or Receipt(None, digest(row.payload or row.body)) for row in delivered]
        entries = {
            "sink": claim.sink,
            "ids": _ids(delivered),
            "shards": [row.shard or 0 for row in delivered],
            "digests": [one.digest for one in found],
            "destinations": [one.destination for one in found],
            "positions": [one.position and sanitize(one.position) for one in found],
        }
        conn.execute(statement("settle/write_ledger"), entries)
    in_doubt = receipts.in_doubt.difference(_ids(delivered))
    if rows := [row for row in claim.rows if row.id in in_doubt and not row.prior_tokens]:
        _release(conn, claim, rows, unknown=True)


def _ids(rows: Sequence[Row]) -> list[int]:
    return [row.id for row in rows]
