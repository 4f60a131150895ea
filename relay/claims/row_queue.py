"""Claims of single rows, for sinks without order. A claim lists their ids, and changes none of them."""

from __future__ import annotations

from collections.abc import Sequence
from uuid import UUID, uuid4

from relay.claims.claim import Claim, NextShares, Row, claim_of, rows_of
from relay.claims.ctid import Ctids
from relay.claims.priority.turns import CHOICES
from relay.claims.queue import Queue
from relay.claims.searches import Found
from relay.claims.settlement import Settlement
from relay.claims.start_hint import StartHint
from relay.database.connection import us_since_1970
from relay.statements import statement

TRIES = 10
"""The most tries of one claim, which is repeated when other workers took all its rows first."""


class _HasTurns(Exception):
    """A claim of the oldest messages took nothing, because it saw the sink's first priority or group."""


class RowQueue(Queue):
    """The queue of an unordered sink."""

    @property
    def _hint(self) -> StartHint:
        return self.shared.start_hint

    def claim(self, limit: int, token: UUID | None = None) -> Claim | None:
        token, limit = token or uuid4(), min(limit, self._sizer.limit)
        try:
            rows, shares = self._claim_chosen(limit, token)
            rows = rows or self._claim_oldest(limit, token)
        except _HasTurns:
            self._turns.use()
            return self.claim(limit, token)
        except BaseException:
            self._sizer.failed()
            raise
        self.shared.scan_floor.claimed(len(rows))
        if not rows:
            self._found_nothing()
            return None
        claim = claim_of(rows, token, self._settings, us_since_1970(rows[0].claimed_at or 0))
        claim.shares = shares
        self._sizer.took(len(rows), claim.size)
        return claim

    def claim_found(self, found: Sequence[Found], token: UUID) -> Claim | None:
        rows = self._claim_rows(len(found), token, 0, Ctids([one.ctid for one in found]))
        return claim_of(rows, token, self._settings, us_since_1970(rows[0].claimed_at or 0)) if rows else None

    def _claim_chosen(self, limit: int, token: UUID) -> tuple[list[Row], NextShares | None]:
        """Claim the messages that priority and fairness choose. Return their rows, or none if there is no choice, and
        `Claim.shares`.
        """
        skip: list[int] = []
        for _ in range(CHOICES):
            choice = self._turns.choose(limit, skip)
            if not (choice and (chosen := choice.messages)):
                break
            if rows := self._claim_rows(limit, token, 0, Ctids([one.ctid for one in chosen])):
                ids = {row.id for row in rows}
                return rows, self._turns.claimed(choice, [one for one in chosen if one.id in ids])
            skip += [one.id for one in chosen]
        return [], None

    def _claim_oldest(self, limit: int, token: UUID) -> list[Row]:
        scan = self._hint.start()
        try:
            after = self.shared.scan_floor.after(self._database) if scan.is_full else scan.after
            rows = self._claim_rows(limit, token, after)
        except BaseException:
            self._hint.failed(scan)
            raise
        self._hint.found(scan, rows[-1].id if rows else None)
        self._turns.oldest(rows, limit)
        return rows

    def _claim_rows(self, limit: int, token: UUID, after: int, chosen: Ctids | None = None) -> list[Row]:
        """Claim up to `limit` messages with ids above `after`, or else the `chosen` ones, and return their rows."""
        params = {
            "token": token,
            "sink": self._settings.name,
            "worker": self._worker,
            "messages": limit,
            "apart": self._sizer.apart,
            "bytes": self._settings.batch_bytes,
            "lease": self._settings.lease,
            "after": after,
            "chosen": chosen,
            "watch": chosen is None and self._turns.is_watching,
            **self._open_claims.params(),
        }
        for _ in range(TRIES):
            rows = rows_of(self._database.query(statement("claims/claim_rows"), params))
            if rows and rows[0].shard is not None:
                raise _HasTurns
            # An empty row: others were quicker with all that this claim wanted, and there may be more.
            if not rows or rows[0].claimed_at is not None:
                return rows
        return []

    def abandon(self, token: UUID) -> None:
        super().abandon(token)
        # Its ids are unknown, so the next scan starts at the beginning.
        self._hint.go_back(1)

    def settle(self, claim: Claim, settlement: Settlement) -> None:
        super().settle(claim, settlement)
        ready = [rows[0].id for rows in (*settlement.uncounted.values(), settlement.unsent) if rows]
        ready += [result.lowest_unparked for result in settlement.destinations.values() if result.lowest_unparked]
        if ready:
            self._hint.go_back(min(ready))

    def release(self, claim: Claim, *, unknown: bool, reason: str | None, died: bool = False) -> None:
        super().release(claim, unknown=unknown, reason=reason, died=died)
        if claim.rows:
            self._hint.go_back(claim.rows[0].id)
