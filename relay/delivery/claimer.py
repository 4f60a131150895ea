"""Makes the claims of one worker, decides their size, and has their leases renewed."""

import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from contextvars import Context
from functools import partial
from uuid import UUID

from relay.claims.claim import Claim
from relay.claims.queue import Queue
from relay.claims.regrouping import remove
from relay.claims.settlement import Settlement
from relay.claims.start_hint import LONGEST_PAUSE_S
from relay.delivery.active import NORMAL_PURPOSE, START_WITHIN_S, ActiveClaim, Purpose
from relay.delivery.database_calls import DatabaseCalls
from relay.delivery.leases import Leases
from relay.delivery.recovery import Recovery
from relay.delivery.sender import Sender
from relay.errors import RelayError
from relay.runtime.timers import Interval, period_s
from relay.telemetry.metrics import Metrics
from sinks.contract.sources import BrokerLease

SLOW_CLAIM_SHARE = 0.1
"""If a claim has taken more than this fraction of the lease, the next claim does not share a round trip with a settle.
A time-out of that next claim would roll the settle back too. Also, the heartbeat does not renew the new claim's lease
until the round trip has ended.
"""
SLOW_SKIP_S = 0.02
"""In an ordered sink, a claim skips the keys that are running. It may read their whole backlog, and find nothing. If
that takes longer than this many seconds, the worker pauses.
"""
SKIP_SHARE = 0.2
"""The fraction of a worker's time that such slow, empty claims may take."""


class Claimer:
    """Makes claims, and keeps their leases alive until `end` is called."""

    def __init__(
        self, queue: Queue, sender: Sender, recovery: Recovery, calls: DatabaseCalls, leases: Leases, metrics: Metrics
    ) -> None:
        self._queue = queue
        self._shared = queue.shared
        self._sender = sender
        self._recovery = recovery
        self._calls = calls
        self._leases = leases
        self._metrics = metrics
        self.has_next_result = False
        """True if the next `claim` returns `_next_claim` without asking the database."""
        self._next_claim: ActiveClaim | None = None
        self._unconfirmed_token: UUID | None = None
        """The token of a claim that was requested, and whose response was lost."""
        self._slow_skip_pause = Interval(0.0)
        self._linger = Interval(queue.shared.settings.linger)
        """The pause for the setting `linger`. The pause starts when a claim takes messages and leaves no backlog, and
        the worker makes no claim until the pause is over.
        """
        self._last_claim_s = 0.0
        """The seconds that the last claim took."""

    def claim(self, capacity: int) -> ActiveClaim | float | None:
        """Claim up to `capacity` messages, or return the claim that the last settle has already made. Return None if
        nothing is due. Return the seconds to wait if the claim is prevented by a lack of capacity, `linger`, the
        circuit, a rate, a window or a database error.
        """
        if self.has_next_result:
            next_claim, self._next_claim = self._next_claim, None
            self.has_next_result = False
            return next_claim
        if not capacity:
            return START_WITHIN_S
        linger_s = self._linger.remaining
        skip_pause_s = self._slow_skip_pause.remaining if self._queue.in_flight else 0.0
        if pause_s := max(linger_s, skip_pause_s):
            return pause_s
        purpose = self._recovery.next_purpose()
        continues_probe = purpose.search is not None and purpose.search.is_probe
        if not (limit := min(capacity, self._sender.allowance(continues_probe=continues_probe))):
            return self._shared.circuit.wait()
        try:
            if self._shared.mismatch is not None:
                self._calls.call(self._queue.raise_if_schema_mismatch, "claim")
            if self._sender.limiter is not None:
                allowance = self._calls.call(partial(self._sender.limiter.allowance, limit), "pace")
                if not (limit := allowance.messages):
                    return self._sender.wait_for_limit(allowance)
            active_claim = self._calls.call(partial(self._claim, limit, purpose), "claim")
        except RelayError:
            return self._calls.wait()
        if active_claim is None and purpose.search is not None:
            return self.claim(capacity)
        if active_claim is None:
            self._sender.probe_without_message()
            if self._queue.in_flight and self._shared.settings.ordered and self._last_claim_s > SLOW_SKIP_S:
                self._slow_skip_pause.restart(
                    period_s(self._last_claim_s, SKIP_SHARE, longest_s=LONGEST_PAUSE_S) - self._last_claim_s
                )
        return active_claim

    def settle(self, claim: Claim, settlement: Settlement, capacity: int) -> None:
        """Settle a claim, and raise as `Queue.settle` does. The same round trip may claim `capacity` messages."""
        limit = min(capacity, self._sender.usual_allowance()) if self._may_claim_ahead(claim, settlement) else 0
        if limit:
            requested_at = time.monotonic()
            self._unconfirmed_token = self._sender.sink.new_token()
            with self._queue.database.pinned():
                next_claim = self._queue.settle_and_claim(claim, settlement, limit, self._unconfirmed_token)
            self._next_claim = self._accept_claim(next_claim, NORMAL_PURPOSE, requested_at)
            self.has_next_result = True
            return
        with self._queue.database.pinned():
            self._queue.settle(claim, settlement)
        with suppress(RelayError):  # The next claim does this too, but a stop or an open circuit may prevent it.
            self._abandon_unconfirmed()

    def begin(self, claim: Claim, purpose: Purpose, requested_at: float) -> ActiveClaim:
        """Call `keep_alive`, and add the claim to the worker's `in_flight`."""
        active_claim = self.keep_alive(claim, purpose, requested_at)
        self._queue.in_flight[claim.token] = claim
        return active_claim

    def keep_alive(self, claim: Claim, purpose: Purpose, requested_at: float) -> ActiveClaim:
        """Start the heartbeat and the trace span of a claim that was requested at `requested_at`, a `time.monotonic()`.
        Any thread may call this.
        """
        context = Context()
        resources = ExitStack()
        settings = self._shared.settings
        # A job must have stopped by the end of its lease, when another relay may start it.
        share = BrokerLease.SHARE if settings.runs_jobs else 1.0
        lease = resources.enter_context(self._leases.renewing(claim, settings.lease, requested_at, share))
        context.run(resources.enter_context, self._metrics.traces.batch(claim, requested_at))
        context.run(self._metrics.took, "claim", claim.sink, requested_at)
        return ActiveClaim(claim, purpose, time.monotonic(), lease, context, resources)

    def end(self, active_claim: ActiveClaim) -> None:
        """Forget a claim. If it is still in the database, its lease runs out."""
        self._queue.in_flight.pop(active_claim.claim.token, None)
        active_claim.context.run(active_claim.resources.close)

    def stand_down(self) -> bool:
        """Give up the right to probe and any unconfirmed claim, so that this worker blocks no other while it is idle.
        Return False if the claim could not be released.
        """
        self._shared.circuit.resign(self._sender)
        with suppress(RelayError):
            self._abandon_unconfirmed()
        return self._unconfirmed_token is None

    def expect_nothing(self) -> None:
        """Make the next `claim` return None without a query, because the last claim left no backlog."""
        self.has_next_result = True

    def look_again(self) -> None:
        """Undo `expect_nothing`, because messages may have become due."""
        self.has_next_result = self._next_claim is not None

    @contextmanager
    def removing(self, ids: Mapping[ActiveClaim, Collection[int]]) -> Iterator[None]:
        """After the block, remove these messages from their claims in memory, and end the claims that become empty."""
        self.look_again()
        try:
            yield
        finally:
            for active_claim, row_ids in ids.items():
                remove(active_claim.claim, row_ids)
                if not active_claim.claim.rows:
                    self.end(active_claim)

    def _claim(self, limit: int, purpose: Purpose) -> ActiveClaim | None:
        requested_at = time.monotonic()
        self._abandon_unconfirmed()
        token = self._unconfirmed_token = self._sender.sink.new_token()
        # Use one connection of the pool for the whole claim. A claim starts its scan at remembered positions in the
        # outbox, the watermarks and bounds. Positions that are valid on one connection may be wrong on another.
        with self._queue.database.pinned():
            if purpose.search is None:
                return self._accept_claim(self._queue.claim(limit, token), purpose, requested_at)
            return self._accept_claim(self._recovery.search(purpose.search, limit, token), purpose, requested_at)

    def _accept_claim(self, claim: Claim | None, purpose: Purpose, requested_at: float) -> ActiveClaim | None:
        if claim is not None:
            self._queue.ask_for_receipts(claim)
            if not self._queue.has_backlog:
                self._linger.restart()
        self._last_claim_s = time.monotonic() - requested_at
        self._unconfirmed_token = None
        return None if claim is None else self.begin(claim, purpose, requested_at)

    def _abandon_unconfirmed(self) -> None:
        """End a claim that may exist although its response was lost. None of its messages was sent."""
        if self._unconfirmed_token is not None:
            self._queue.abandon(self._unconfirmed_token)
            self._unconfirmed_token = None

    def _may_claim_ahead(self, claim: Claim, settlement: Settlement) -> bool:
        has_failure = self._shared.unavailable or self._recovery.is_testing or self._unconfirmed_token is not None
        is_slow = self._last_claim_s > SLOW_CLAIM_SHARE * self._shared.settings.lease
        if has_failure or is_slow:
            return False
        if self._sender.limiter or self._next_claim is not None or self._linger.remaining:
            return False
        return self._queue.can_claim_ahead and self._queue.is_one_call(claim, settlement)
