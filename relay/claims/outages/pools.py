"""Decides which deferred messages are parked in one of the pools that `destinations.py` names, and not for their own
destination or for the circuit.

If each refused message had its own retry time, thousands of them would keep all workers busy. In a pool, they cost one
probe at a time. Revisit this if users need a limit on the time until each such message is retried.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from relay.claims.claim import Claim
from relay.claims.outages.destinations import BEHIND, OTHERS, POOLS, REFUSED, UNTRIED, Destinations, Skipped, unnamed
from relay.claims.outages.refusals import Scope
from sinks.base import DELIVERED, Defer, Outcome

MOST_DESTINATIONS = 200
"""The most unavailable destinations of a sink that are told apart. With `{key}` in a name, there can be any number."""


class Pooling:
    """The outcomes of one claim. Call `note_evidence`, then `pooled`."""

    def __init__(self, destinations: Destinations, claim: Claim, outcomes: Sequence[Outcome]) -> None:
        self._destinations = destinations
        self._refusals = destinations.refusals
        self._claim = claim
        self._outcomes = outcomes
        self._sent: defaultdict[Scope, list[int]] = defaultdict(list)
        """The positions of the messages that the sink got: all under None, and those of each destination."""

    def note_evidence(self, *, claimed_at: float, probe: bool, search: bool) -> None:
        """Tell `Refusals` which messages were accepted.

        Args:
            claimed_at: `time.monotonic()` when the claim was received.
            probe: True if the circuit was open then.
            search: True if the claim was a search.
        """
        outcomes, selective, unavailable = self._outcomes, self._refusals.selective, self._destinations.unavailable
        if not (probe or selective or unavailable) and outcomes.count(DELIVERED) == len(outcomes):
            return
        self._find_scopes()
        for scope, positions in self._sent.items():
            answered = [at for at in positions if outcomes[at] == DELIVERED or self._refusal(at, scope)]
            accepted = [outcomes[at] == DELIVERED for at in answered]
            sources = {(self._claim.rows[at].destination, outcomes[at] == DELIVERED) for at in answered}
            if (REFUSED, True) in sources:
                self._refusals.forget(scope)
            elif scope in selective:
                self._refusals.sent(scope, accepted, new_refused=(None, False) in sources)
            elif accepted and (probe if scope is None else scope in unavailable):
                self._refusals.probed(scope, accepted, claimed_at=claimed_at, searched=search)

    def pooled(self) -> Sequence[Outcome]:
        """Return the outcomes, with a pool's name in each `Defer` that belongs there."""
        if not self._sent:
            return self._outcomes
        pooled, selective = list(self._outcomes), self._refusals.selective
        known = self._destinations.unavailable.keys() - POOLS
        for scope, positions in self._sent.items():
            tried = self._tried(positions)
            for at in positions:
                if (refusal := self._refusal(at, scope)) is None:
                    continue
                if scope is not None and scope not in known:
                    self._destinations.check_names(self._claim.messages[at])
                # The messages of a pool share one reason.
                reason = refusal.reason if scope is None else unnamed(scope, refusal.reason)
                source = self._claim.rows[at].destination
                is_sorted = scope in selective or (scope is None and source == UNTRIED)
                if source == REFUSED or (is_sorted and at in tried):
                    pooled[at] = Defer(reason, REFUSED)
                elif is_sorted:
                    pooled[at] = Skipped(refusal.reason, scope or UNTRIED)
                elif scope is not None and (scope in known or len(known) < MOST_DESTINATIONS):
                    known.add(scope)
                elif scope is not None:
                    pooled[at] = Defer(reason, OTHERS)
        return pooled

    def _find_scopes(self) -> None:
        for at, (row, outcome) in enumerate(zip(self._claim.rows, self._outcomes, strict=True)):
            if isinstance(outcome, Skipped) or outcome is BEHIND or row.hold:
                continue
            self._sent[None].append(at)
            if isinstance(outcome, Defer):
                name = outcome.destination
            elif row.destination is None or row.destination in POOLS:
                name = self._destinations.name(self._claim.messages[at])
            else:
                name = row.destination
            if name not in (None, self._destinations.sole):
                self._sent[name].append(at)

    def _refusal(self, at: int, scope: Scope) -> Defer | None:
        """Return the outcome at a position if it says that `scope` is unavailable."""
        outcome = self._outcomes[at]
        if not isinstance(outcome, Defer):
            return None
        named = None if outcome.destination == self._destinations.sole else outcome.destination
        return outcome if named == scope else None

    def _tried(self, positions: Sequence[int]) -> set[int]:
        """Return those of these positions whose messages the broker has seen, as far as the outcomes show.

        A sink may stop at a refusal, and defer the remaining messages without sending them. So a message counts as seen
        only up to the first failure or the last delivery, whichever comes later. A sink may also send different keys in
        parallel. So in an ordered sink, only the first message of each key counts.
        """
        first_failed = next((at for at in positions if self._outcomes[at] != DELIVERED), -1)
        last = max([first_failed, *(at for at in positions if self._outcomes[at] == DELIVERED)])
        heads: dict[str | int, int] = {}
        for at in positions:
            key = self._claim.rows[at].key if self._claim.ordered else None
            heads.setdefault(at if key is None else key, at)
        return {at for at in heads.values() if at <= last}
