"""Writes the result of a send to the database, to the metrics and to the log."""

import time
from collections.abc import Callable
from contextlib import suppress

from relay.claims.claim import Claim, LostClaim
from relay.claims.holds import park_ahead
from relay.claims.outcomes import describe_error, error_location, sanitize
from relay.claims.queue import Queue, UnfitSchema
from relay.claims.settlement import Settlement
from relay.delivery.active import Sent
from relay.delivery.claimer import Claimer
from relay.delivery.database_calls import DatabaseCalls
from relay.delivery.recovery import Recovery
from relay.delivery.sender import Sender
from relay.errors import RelayError, SchemaMismatch
from relay.runtime.log import log
from relay.telemetry.logs import log_settlement
from relay.telemetry.metrics import Metrics
from sinks.base import ClaimRevoked, Retry, SinkUnavailable


class Settler:
    """Ends the claims of one worker. Its methods return False if the claim was gone."""

    def __init__(
        self, queue: Queue, sender: Sender, recovery: Recovery, claimer: Claimer, calls: DatabaseCalls, metrics: Metrics
    ) -> None:
        self._queue = queue
        self._settings = queue.shared.settings
        self._name = self._settings.name
        self._sender = sender
        self._recovery = recovery
        self._claimer = claimer
        self._calls = calls
        self._metrics = metrics

    def settle(self, result: Sent, capacity: Callable[[], int] = lambda: 0) -> bool:
        """Write the result of a send. Usually the same round trip claims up to `capacity()` further messages."""
        if result.error is not None:
            return self._settle_error(result, result.error)
        settlement = self._queue.decide(result.claim, result.outcomes)
        self._recovery.note(result, settlement)
        is_written = self._write_outcomes(result, settlement, capacity)
        # After an unknown outcome, a copy of the request may still be under way, so its fence record must stay.
        must_keep_fence = not result.certain or result.claim.is_settle_inferred or result.is_overlapped
        if is_written and result.sink_outcomes and not must_keep_fence:
            self._sender.settled_tokens.append(result.claim.token)
        return is_written

    def release(self, claim: Claim, *, unknown: bool, reason: str, died: bool = False) -> bool:
        """End a claim without outcomes, as `Queue.release` does."""
        return self.write(
            claim, lambda: self._queue.release(claim, unknown=unknown, reason=sanitize(reason), died=died)
        )

    def write(self, claim: Claim, write: Callable[[], None]) -> bool:
        """Retry `write` until it succeeds. The retries block the worker, so it claims nothing during an outage."""
        is_written = self._calls.retry(write, lost=LostClaim)
        # If the messages come from several claims, the engine next settles each claim separately, and the lost claims
        # are reported then.
        if not is_written and len(claim.sources) < 2:
            self._report_lost_claim(claim, "it was gone at the settle")
        return is_written

    def release_on_mismatch(self, claim: Claim, error: SchemaMismatch) -> None:
        """Release a claim that the schema does not let this relay settle, and stop the sink's claims in this process
        until the schema changes. If the release fails too, the lease runs out.
        """
        self._queue.shared.mismatch = UnfitSchema(str(error), None)
        with suppress(RelayError, LostClaim):
            self._queue.release(claim, unknown=True, reason="its relay could not settle it: the schema does not fit")
        log.warning("claim given back", code="claim_given_back", sink=self._name, count=len(claim.messages))

    def _write_outcomes(self, result: Sent, settlement: Settlement, capacity: Callable[[], int]) -> bool:
        claim = result.claim
        answered_at = time.monotonic()
        for name in settlement.destinations.keys() & result.overflow_names:
            settlement.destinations[name].is_overflow = True
        if not self.write(claim, lambda: self._claimer.settle(claim, settlement, capacity())):
            return False
        self._metrics.took("settle", self._name, answered_at)
        self._metrics.settled(
            self._name, settlement, claim.claimed_us + round((answered_at - result.active.received_at) * 1e6)
        )
        log_settlement(self._name, settlement, self._queue.shared.destinations)
        if settlement.on_hold and self._sender.limiter is not None:
            with suppress(RelayError):  # After an error, later claims park the held messages.
                park_ahead(self._queue.database, self._settings, claim.rows[0].id)
        return True

    def _settle_error(self, result: Sent, error: BaseException) -> bool:
        """End a claim whose send raised an exception. An outage does not count as an attempt."""
        claim = result.claim
        if isinstance(error, ClaimRevoked | LostClaim):
            is_revoked = isinstance(error, ClaimRevoked)
            self._report_lost_claim(
                claim, "the broker knows a later claim" if is_revoked else "the lease ran out during the send"
            )
            return False
        self._sender.close()
        if not isinstance(error, SinkUnavailable):
            return self._settle_crash(claim, error)
        self._metrics.traces.failed("sink_unavailable")
        settlement = self._queue.decide(claim, result.outcomes)
        self._recovery.note(result, settlement)
        if settlement.unavailable is not None or len(result.sink_outcomes) > 1:
            return self.release(claim, unknown=error.unknown, reason=error.reason)
        settlement.unknown = claim.token if error.unknown else None  # The broker refuses only this message.
        return self._write_outcomes(result, settlement, lambda: 0)

    def _settle_crash(self, claim: Claim, error: BaseException) -> bool:
        """Log an unexpected exception of the sink, and end the claim with its messages in doubt. The failure counts as
        an attempt only if the claim has a single message.
        """
        self._metrics.traces.failed("sink_failed")
        cause = {"error": type(error).__name__, "where": error_location(error)}
        log.error("sink failed", code="sink_failed", sink=self._name, count=len(claim.messages), **cause)
        if len(claim.messages) != 1:
            return self.release(claim, unknown=True, reason=describe_error(error), died=True)
        settlement = self._queue.decide(claim, [Retry(describe_error(error))])
        settlement.unknown = claim.token
        return self.write(claim, lambda: self._queue.settle(claim, settlement))

    def _report_lost_claim(self, claim: Claim, reason: str) -> None:
        self._metrics.lost.labels(self._name).inc()
        self._metrics.traces.failed("claim_lost")
        log.warning(
            "claim lost",
            code="claim_lost",
            sink=self._name,
            token=str(claim.token),
            count=len(claim.messages),
            how=reason,
        )
