"""Decides which deferred messages are parked in a pool (see `destinations.py`), instead of waiting for their
destination or for the circuit to close.

If each refused message had its own retry time, thousands of them would keep all workers busy. In a pool, they cost one
probe at a time. Revisit this if users need a limit on the time until each such message is retried.
"""

from collections import defaultdict
from collections.abc import Sequence

from relay.claims.claim import Claim
from relay.claims.outages.destinations import BEHIND, OTHERS, POOLS, REFUSED, UNTRIED, Destinations, Skipped, mask_name
from relay.claims.outages.refusals import Scope
from sinks.base import DELIVERED, Defer, Outcome

MAX_DESTINATIONS = 200
"""The maximum number of a sink's unavailable destinations that are tracked individually. A name template with `{key}`
can produce any number of destinations.
"""


class Pooling:
    """Assigns the refused messages of one claim to pools. Call `note_evidence`, then `pooled`."""

    def __init__(self, destinations: Destinations, claim: Claim, outcomes: Sequence[Outcome]) -> None:
        self._destinations = destinations
        self._refusals = destinations.refusals
        self._claim = claim
        self._outcomes = outcomes
        self._sent_positions: defaultdict[Scope, list[int]] = defaultdict(list)
        """The positions of the messages that were passed to the sink, by destination. The key None lists all of them.
        """

    def note_evidence(self, *, claimed_at: float, probe: bool, search: bool) -> None:
        """Tell `Refusals` which messages were accepted.

        Args:
            claimed_at: `time.monotonic()` when the claim was received.
            probe: True if the circuit was open then.
            search: True if the claim was a search.
        """
        outcomes = self._outcomes
        selective_scopes = self._refusals.selective
        unavailable = self._destinations.unavailable
        if not (probe or selective_scopes or unavailable) and outcomes.count(DELIVERED) == len(outcomes):
            return
        self._find_scopes()
        for scope, positions in self._sent_positions.items():
            answered_positions = [
                index for index in positions if outcomes[index] == DELIVERED or self._refusal(index, scope)
            ]
            accepted = [outcomes[index] == DELIVERED for index in answered_positions]
            sources = {
                (self._claim.rows[index].destination, outcomes[index] == DELIVERED) for index in answered_positions
            }
            is_probe = probe if scope is None else scope in unavailable
            if (REFUSED, True) in sources:
                self._refusals.forget(scope)
            elif scope in selective_scopes:
                self._refusals.record_send(scope, accepted, is_new_message_refused=(None, False) in sources)
            elif accepted and is_probe:
                self._refusals.record_probe(scope, accepted, claimed_at=claimed_at, is_search=search)

    def pooled(self) -> Sequence[Outcome]:
        """Return the outcomes. The `Defer` of each message that belongs in a pool names that pool."""
        if not self._sent_positions:
            return self._outcomes
        outcomes = list(self._outcomes)
        selective_scopes = self._refusals.selective
        tracked_names = self._destinations.unavailable.keys() - POOLS
        for scope, positions in self._sent_positions.items():
            tried_positions = self._tried_positions(positions)
            for index in positions:
                if (refusal := self._refusal(index, scope)) is None:
                    continue
                if scope is not None and scope not in tracked_names:
                    self._destinations.detect_key_in_name(self._claim.messages[index])
                # The messages of a pool share one stored reason, so the reason must not name a single destination.
                reason = refusal.reason if scope is None else mask_name(scope, refusal.reason)
                parked_for = self._claim.rows[index].destination
                is_selective = scope in selective_scopes or (scope is None and parked_for == UNTRIED)
                if parked_for == REFUSED or (is_selective and index in tried_positions):
                    outcomes[index] = Defer(reason, REFUSED)
                elif is_selective:
                    outcomes[index] = Skipped(refusal.reason, scope or UNTRIED)
                elif scope is not None and (scope in tracked_names or len(tracked_names) < MAX_DESTINATIONS):
                    tracked_names.add(scope)
                elif scope is not None:
                    outcomes[index] = Defer(reason, OTHERS)
        return outcomes

    def _find_scopes(self) -> None:
        for index, (row, outcome) in enumerate(zip(self._claim.rows, self._outcomes, strict=True)):
            if isinstance(outcome, Skipped) or outcome is BEHIND or row.hold:
                continue
            self._sent_positions[None].append(index)
            if isinstance(outcome, Defer):
                name = outcome.destination
            elif row.destination is None or row.destination in POOLS:
                name = self._destinations.name(self._claim.messages[index])
            else:
                name = row.destination
            if name not in (None, self._destinations.sole):
                self._sent_positions[name].append(index)

    def _refusal(self, index: int, scope: Scope) -> Defer | None:
        """Return the outcome at a position if it says that `scope` is unavailable."""
        outcome = self._outcomes[index]
        if not isinstance(outcome, Defer):
            return None
        refused_scope = None if outcome.destination == self._destinations.sole else outcome.destination
        return outcome if refused_scope == scope else None

    def _tried_positions(self, positions: Sequence[int]) -> set[int]:
        """Return the positions whose messages the broker has seen, as far as the outcomes show.

        A sink may stop at a refusal, and defer the remaining messages without sending them. So a message counts as seen
        only up to the first failure or the last delivery, whichever comes later. A sink may also send different keys in
        parallel. So in an ordered sink, only the first message of each key counts.
        """
        first_failed_index = next((index for index in positions if self._outcomes[index] != DELIVERED), -1)
        last_tried_index = max(
            [first_failed_index, *(index for index in positions if self._outcomes[index] == DELIVERED)]
        )
        first_index_by_key: dict[str | int, int] = {}
        for index in positions:
            key = self._claim.rows[index].key if self._claim.ordered else None
            first_index_by_key.setdefault(index if key is None else key, index)
        return {index for index in first_index_by_key.values() if index <= last_tried_index}
