"""Claims of single rows, for sinks without order. A claim lists their ids, and changes none of them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from relay.claims.claim import Claim, ClaimResult
from relay.claims.ctid import Ctids
from relay.claims.delivered import NO_SETTLE
from relay.claims.outages.searches import Found
from relay.claims.priority.chooser import CHOICES
from relay.claims.queue import Queue
from relay.claims.settlement import Settlement
from relay.claims.start_hint import StartHint


class RowQueue(Queue):
    """The queue of an unordered sink."""

    @property
    def _hint(self) -> StartHint:
        return self.shared.start_hint

    def claim_found(self, found: Sequence[Found], token: UUID) -> Claim | None:
        answer = self._claim_rows(len(found), token, chosen=Ctids([one.ctid for one in found]))
        return self._claim_of(answer, token) if answer.rows else None

    def until_recheck(self, since: float) -> float | None:
        return self._hint.until_full_scan(since)

    def _claim_chosen(self, limit: int, token: UUID) -> ClaimResult | None:
        skip: list[int] = []
        for _ in range(CHOICES):
            choice = self._chooser.choose(limit, skip)
            if not (choice and (chosen := choice.messages)):
                break
            answer = self._claim_rows(limit, token, chosen=Ctids([one.ctid for one in chosen]))
            if ids := {row.id for row in answer.rows}:
                return answer._replace(
                    shares=self._chooser.charge_shares(choice, [one for one in chosen if one.id in ids])
                )
            skip += [one.id for one in chosen]
        return None

    def _claim_oldest(self, limit: int, token: UUID, settle: dict[str, Any], delivered: Claim | None) -> ClaimResult:
        self._watermarks.follow(self._database)
        snapshot = self._watermarks.snapshot
        scan = self._hint.start(snapshot.after[0])
        start = {"after": scan.after, "stop_if_prioritized": self._chooser.stop_if_prioritized}
        try:
            answer = self._claim_rows(limit, token, **start, **settle)
        except BaseException:
            self._hint.failed(scan)
            raise
        if not self._watermarks.check(snapshot, answer.info["server"], answer.info["last_id"]):
            self._hint.forget()
        elif answer.has_looked:
            self._hint.found(scan, answer.rows[-1].id if answer.rows else None, answer.info["seconds"])
        else:
            self._hint.failed(scan)
        self._chooser.claimed_oldest(answer.rows, limit)
        return answer

    def _claim_rows(self, limit: int, token: UUID, **params: Any) -> ClaimResult:
        usual = {"token": token, "messages": limit, "after": 0, "chosen": None}
        return self._call("claims/claims/claim_rows", NO_SETTLE | usual | params)

    def abandon(self, token: UUID) -> None:
        super().abandon(token)
        # Its ids are unknown, so the next scan starts at the beginning.
        self._hint.go_back(1)

    def _after_settle(self, claim: Claim, settlement: Settlement) -> None:
        super()._after_settle(claim, settlement)
        ready = [rows[0].id for rows in (*settlement.uncounted.values(), settlement.unsent) if rows]
        ready += [row.id for row, _ in settlement.rewrites]
        ready += [result.lowest_unparked for result in settlement.destinations.values() if result.lowest_unparked]
        if ready:
            self._hint.go_back(min(ready))

    def release(self, claim: Claim, *, unknown: bool, reason: str | None, died: bool = False) -> None:
        super().release(claim, unknown=unknown, reason=reason, died=died)
        if claim.rows:
            self._hint.go_back(claim.rows[0].id)
