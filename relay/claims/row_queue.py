"""Claims individual rows, for unordered sinks. A claim lists the rows' ids, and does not modify the rows."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from relay.claims.claim import Claim, ClaimResult
from relay.claims.ctid import Ctids
from relay.claims.delivered import NO_SETTLE
from relay.claims.outages.searches import SearchHit
from relay.claims.priority.chooser import MAX_CHOICES
from relay.claims.queue import Queue
from relay.claims.settlement import Settlement
from relay.claims.start_hint import StartHint


class RowQueue(Queue):
    """The queue of an unordered sink."""

    @property
    def _hint(self) -> StartHint:
        return self.shared.start_hint

    def claim_hits(self, hits: Sequence[SearchHit], token: UUID) -> Claim | None:
        result = self._claim_rows(len(hits), token, chosen=Ctids([hit.ctid for hit in hits]))
        return self._claim_of(result, token) if result.rows else None

    def until_recheck(self, since: float) -> float | None:
        return self._hint.until_full_scan(since)

    def _claim_chosen(self, limit: int, token: UUID) -> ClaimResult | None:
        skip_ids: list[int] = []
        for _ in range(MAX_CHOICES):
            choice = self._chooser.choose(limit, skip_ids)
            if not (choice and choice.messages):
                break
            candidates = choice.messages
            result = self._claim_rows(limit, token, chosen=Ctids([message.ctid for message in candidates]))
            if ids := {row.id for row in result.rows}:
                return result._replace(
                    shares=self._chooser.charge_shares(choice, [message for message in candidates if message.id in ids])
                )
            skip_ids += [message.id for message in candidates]
        return None

    def _claim_oldest(
        self, limit: int, token: UUID, settle: dict[str, Any], delivered_claim: Claim | None
    ) -> ClaimResult:
        self._watermarks.follow(self._database)
        snapshot = self._watermarks.snapshot
        scan = self._hint.start(snapshot.after[0])
        scan_params = {"after": scan.after, "stop_if_prioritized": self._chooser.stop_if_prioritized}
        try:
            result = self._claim_rows(limit, token, **scan_params, **settle)
        except BaseException:
            self._hint.failed(scan)
            raise
        if not self._watermarks.check(snapshot, result.info["server"], result.info["last_id"]):
            self._hint.forget()
        elif result.has_scanned:
            self._hint.succeeded(scan, result.rows[-1].id if result.rows else None, result.info["seconds"])
        else:
            self._hint.failed(scan)
        self._chooser.claimed_oldest(result.rows, limit)
        return result

    def _claim_rows(self, limit: int, token: UUID, **params: Any) -> ClaimResult:
        defaults = {"token": token, "messages": limit, "after": 0, "chosen": None}
        return self._call("claims/claims/claim_rows", NO_SETTLE | defaults | params)

    def abandon(self, token: UUID) -> None:
        super().abandon(token)
        # The ids in the abandoned claim are unknown, so the next scan starts at the beginning.
        self._hint.go_back(1)

    def _after_settle(self, claim: Claim, settlement: Settlement) -> None:
        super()._after_settle(claim, settlement)
        ready_ids = [rows[0].id for rows in (*settlement.uncounted.values(), settlement.unsent) if rows]
        ready_ids += [row.id for row, _ in settlement.rewrites]
        ready_ids += [
            destination.lowest_unparked
            for destination in settlement.destinations.values()
            if destination.lowest_unparked
        ]
        if ready_ids:
            self._hint.go_back(min(ready_ids))

    def release(self, claim: Claim, *, unknown: bool, reason: str | None, died: bool = False) -> None:
        super().release(claim, unknown=unknown, reason=reason, died=died)
        if claim.rows:
            self._hint.go_back(claim.rows[0].id)
