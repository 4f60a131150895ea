"""Decides what one worker does after failed sends.

If the broker is down, the worker opens the circuit. If the oldest messages keep failing, the worker plans a *search*,
which is a claim of the newest or of random messages. If the broker refuses only some messages, the worker *parks* them:
they stay in the outbox, and usual claims skip them.
"""

import time
from collections.abc import Sequence
from uuid import UUID

from relay.claims.claim import Claim
from relay.claims.outages.pools import Pooling
from relay.claims.outages.searches import Search, Searches
from relay.claims.queue import Queue
from relay.claims.settlement import Settlement
from relay.delivery.active import Purpose, Sent
from relay.delivery.sender import Sender
from relay.runtime.shutdown import Shutdown
from sinks.base import Outcome, SinkUnavailable


class Recovery:
    """Updates the circuit and plans searches, based on the sends that the engine reports."""

    def __init__(self, queue: Queue, sender: Sender, shutdown: Shutdown) -> None:
        self._queue = queue
        self._circuit = queue.shared.circuit
        self._destinations = queue.shared.destinations
        self._sender = sender
        self._shutdown = shutdown
        self._searches = Searches()

    @property
    def is_testing(self) -> bool:
        """True if the next claim is a probe or a search."""
        return self._circuit.reason is not None or self._searches.is_planned

    @property
    def has_no_refusals(self) -> bool:
        """True if no destination or message is being refused, so that a delivery need not be reported."""
        return not (self._destinations.unavailable or self._destinations.refusals.selective)

    def next_purpose(self) -> Purpose:
        return Purpose(self._searches.take(), self._circuit.reason is not None)

    def search(self, search: Search, limit: int, token: UUID) -> Claim | None:
        started_at = time.monotonic()
        try:
            hits = self._queue.find(search, limit)
            claim = self._queue.claim_hits(hits, token) if hits else None
        finally:
            self._searches.claimed(time.monotonic() - started_at)
        if claim is None:
            self._searches.after_search(search, 0)
        return claim

    def pooled(self, result: Sent) -> Sequence[Outcome]:
        """Note which messages of a send the broker has refused, and return the outcomes of the send.

        If a refused message is to be parked in a pool (`relay/claims/outages/pools.py`), the returned outcome of that
        message names the pool.
        """
        # During a shutdown, a sink defers messages even though the broker has not refused them.
        if self._shutdown.is_set() or not result.sink_outcomes or not isinstance(result.error, SinkUnavailable | None):
            return result.outcomes
        search, is_probe = result.purpose
        pooling = Pooling(self._destinations, result.claim, result.outcomes)
        pooling.note_evidence(claimed_at=result.active.received_at, probe=is_probe, search=search is not None)
        return pooling.pooled()

    def note(self, result: Sent, settlement: Settlement) -> None:
        """Open or close the circuit after a send, and plan a search if one is due."""
        search, is_probe = result.purpose
        # Ignore a send that began before the circuit opened. Only a probe shows whether the outage is over.
        if not result.sink_outcomes or (result.is_overlapped and self._circuit.reason is not None and not is_probe):
            return
        if settlement.unavailable is not None:
            reason = result.error.reason if isinstance(result.error, SinkUnavailable) else settlement.unavailable
            self._record_outage(result, reason, len(settlement.delivered))
        elif result.error is not None and len(result.sink_outcomes) > 1:
            # A single message may have failed the whole batch. So the batch size drops to one and grows again. The
            # faulty message is thus sent alone at some point, and can then be parked.
            self._sender.timer.start_over()
        else:
            self._sender.record_outcomes(result.sink_outcomes)
            self._searches.after_batch(search, result.sink_outcomes)

    def _record_outage(self, result: Sent, reason: str, delivered: int) -> None:
        """Open the circuit. If a probe was refused, try newer messages next."""
        search, is_probe = result.purpose
        if delivered or search is None or not search.is_probe:
            self._sender.record_outage(reason, delivered)
        if search is not None:
            self._searches.after_search(search, delivered)
        elif is_probe and not delivered:
            self._searches.after_probe(result.claim.rows[0].id, next(self._circuit.refused_probes))
