"""Wraps a worker's sink: opens it, sends batches, resolves sends that are in doubt, and updates the circuit."""

import time
from collections.abc import Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

from relay.claims.batch_size import SendTimer
from relay.claims.claim import Claim, LostClaim
from relay.claims.outages.circuit import PROBE_MESSAGES
from relay.claims.outcomes import batch_of, describe_error, error_location, merge_outcomes, sanitize, validate
from relay.claims.queue import SharedState
from relay.delivery.active import ActiveClaim, Sent
from relay.delivery.leases import Lease
from relay.errors import RelayError
from relay.rate_limits.limiter import Allowance, Limiter
from relay.runtime.liveness import expect_progress_within
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from sinks.base import Batch, Defer, Outcome, Retry, Sink, SinkUnavailable
from sinks.contract.concurrency import SMALL_SEND_BYTES, Concurrent


class SendResult(NamedTuple):
    outcomes: Sequence[Outcome]
    certain: bool = True
    """False if an earlier try had an unknown outcome: a copy of that request may still be under way."""


class Sender:
    """Opens, calls and closes the sink of one worker, and reports each success or outage to the circuit.

    Args:
        sink: an object that no other worker uses.
        limiter: the sink's rate limiter, which also learns of outages.
    """

    def __init__(
        self,
        shared: SharedState,
        sink: Sink,
        shutdown: Shutdown,
        limiter: Limiter | None = None,
    ) -> None:
        self.limiter = limiter
        self.sink = sink
        self._shared = shared
        self._settings = shared.settings
        self._circuit = shared.circuit
        self._shutdown = shutdown
        self.timer = SendTimer(shared.settings.batch_messages, shutdown.is_set)
        self.settled_tokens: list[UUID] = []
        """Tokens of settled claims. The next batch passes them on, so that the broker can delete its fence records."""
        self._exported_counts = {"clients_replaced": 0, "messages_dropped": 0}
        self._is_open = False

    @property
    def is_open(self) -> bool:
        return self._is_open

    def allowance(self, *, continues_probe: bool = False) -> int:
        """Return how many messages the circuit lets this worker claim now, and open the sink if it is closed. Return 0
        if the worker must wait for a probe, or if the sink cannot be opened.

        Args:
            continues_probe: True for the search that follows a refused probe. That search skips the circuit's backoff.
        """
        full_size = self._settings.batch_messages
        limit = (
            min(full_size, self._circuit.probe_messages)
            if continues_probe
            else self._circuit.allowance(self, full_size)
        )
        if not limit:
            return 0
        if not self._is_open and not self._try_open():
            return 0
        return min(limit, self.timer.limit)

    def usual_allowance(self) -> int:
        """Return the same as `allowance`, but return 0 instead of probing or opening the sink."""
        is_healthy = self._is_open and self._circuit.reason is None
        return self._circuit.allowance(self, self.timer.limit) if is_healthy else 0

    def send_whole(
        self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome], *, has_backlog: bool
    ) -> Sent:
        """Send a claim as one batch, without the messages whose positions have an outcome in `preset_outcomes`."""
        claim = active_claim.claim
        batch = batch_of(
            claim,
            preset_outcomes,
            settled=self.settled_tokens,
            lost=active_claim.lease.lost,
            stopping=self.timer.must_stop,
        )
        self.timer.start()
        result = self._try_send(active_claim, claim, batch)
        if result.sink_outcomes and result.error is None:
            self.settled_tokens.clear()
            result.sink_outcomes = self.timer.end(result.sink_outcomes, has_backlog=has_backlog)
        result.outcomes = merge_outcomes(claim, result.sink_outcomes, preset_outcomes)
        result.purpose = active_claim.purpose
        return result

    def _try_send(self, active_claim: ActiveClaim, claim: Claim, batch: Batch) -> Sent:
        try:
            outcomes, is_certain = self.send(batch, active_claim.lease) if batch.messages else SendResult(())
            if len(outcomes) != len(batch.messages):
                raise LostClaim
        except BaseException as error:  # noqa: BLE001 - a sink may raise anything, and no message may stop the relay
            outcomes = [Defer(describe_error(error))] * len(batch.messages)
            return Sent(active_claim, claim, outcomes, outcomes, error)
        return Sent(active_claim, claim, outcomes, outcomes, certain=is_certain)

    def send(self, batch: Batch, lease: Lease) -> SendResult:
        """Send a batch. If the outcome is unknown, ask a fenced sink again under the same token, for up to one lease.

        A large batch that has timed out is not sent again, because it would probably time out again. Later claims take
        its messages in smaller batches, and a fenced sink then asks the broker about this batch's token.

        Raises:
            SinkUnavailable, ClaimRevoked: as `Sink.send`.
            BaseException: whatever else a sink raises.
        """
        is_certain = True
        backoff = Backoff(0.05, 1.0)
        deadline = time.monotonic() + self._settings.lease
        # This loop avoids tenacity, because it is on the hot path and the decision to retry depends on all earlier
        # errors.
        while True:
            expect_progress_within(self.sink.longest_send(batch))
            started_at = time.monotonic()
            try:
                if not self._is_open:
                    self.sink.open()
                    self._is_open = True
                outcomes = validate(self.sink.send(batch))
            except SinkUnavailable as error:
                # The batch may be too large for the link, and would then time out again.
                has_timed_out = time.monotonic() - started_at > self._settings.send_timeout / 2
                is_too_large = has_timed_out and _is_worth_splitting(batch)
                if is_too_large:
                    self.timer.timed_out(len(batch.messages))
                if not self.sink.fenced:
                    if error.unknown and not batch.in_doubt:
                        batch.in_doubt.update(message.id for message in batch.messages)
                    # Without a fence the broker cannot be asked about the batch, so it is simply sent again.
                    raise SinkUnavailable(error.reason, unknown=False) from error
                is_certain = is_certain and not error.unknown
                if is_certain:
                    raise
                # The broker can still tell whether it has the batch, as long as nobody asks under another token.
                if is_too_large or lease.lost() or self._shutdown.is_set() or time.monotonic() > deadline:
                    raise SinkUnavailable(error.reason, unknown=True) from error
                self.close()
                self.record_outage(error.reason)
                self._shutdown.wait(backoff.next())
                continue
            if len(outcomes) != len(batch.messages) and not lease.lost():
                raise RelayError(f"sink gave {len(outcomes)} outcomes for {len(batch.messages)} messages")
            return SendResult(outcomes, is_certain)

    def export_counts(self, metrics: Metrics) -> None:
        """Add the increase of the sink's counters since the last call to the metrics."""
        for name, old_count in self._exported_counts.items():
            if (new_count := getattr(self.sink, name)) != old_count:
                # A counter restarts at 0 when the sink is recreated.
                getattr(metrics, name).labels(self._settings.name).inc(
                    new_count - old_count if new_count > old_count else new_count
                )
                self._exported_counts[name] = new_count

    def probe_without_message(self) -> None:
        """If the circuit is open, probe the broker without a message, and close the circuit if it responds."""
        if self._circuit.reason is None:
            return
        try:
            has_answered = self.sink.ask()
        except BaseException as error:  # noqa: BLE001 - a sink may raise anything
            self.close()
            self.record_outage(describe_error(error))
        else:
            if has_answered:
                self.record_success()

    def wait_for_limit(self, allowance: Allowance) -> float:
        """Return the seconds to wait after the rate limit or the window allowed no message. If the window is full and
        the circuit is open, also probe the broker.
        """
        if allowance.key == "window":
            self.probe_without_message()
        return allowance.wait

    def record_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        """Call `record_success` if any outcome shows that the broker is up. An uncounted retry is no such evidence."""
        for outcome in outcomes:
            is_outage = isinstance(outcome, Defer) and outcome.destination in (None, self.sink.sole_destination)
            if not (is_outage or (isinstance(outcome, Retry) and not outcome.counted)):
                self.record_success()
                return

    def record_success(self) -> None:
        """Close the circuit because the broker responded, and let claims grow again. Log the recovery if the circuit
        was open.
        """
        if self._circuit.worked(self._settings.batch_messages):
            log.info("sink works again", code="sink_recovered", sink=self._settings.name)

    def record_outage(self, reason: str, delivered: int = 0) -> None:
        """Open the circuit, tell the rate limiter, and log a new outage. `delivered` is the number of messages of the
        batch that the broker still accepted. If there are any, the broker is throttling and not down.
        """
        if self.limiter is not None:
            self.limiter.failed(throttled=delivered > 0)
        # No warning during a stop: a sink may then defer unsent messages although its broker works.
        if self._circuit.failed(sanitize(reason), delivered) and not self._shutdown.is_set():
            log.warning(
                "sink is unavailable", code="sink_unavailable", sink=self._settings.name, reason=sanitize(reason)
            )

    def close(self) -> None:
        self._is_open = False
        try:
            self.sink.close()
        except BaseException as error:  # noqa: BLE001 - a sink may raise anything
            log.warning(
                "sink did not close",
                code="sink_close_failed",
                sink=self._settings.name,
                error=type(error).__name__,
                where=error_location(error),
            )

    def _try_open(self) -> bool:
        try:
            self.sink.open()
        except BaseException as error:  # noqa: BLE001 - a sink may raise anything
            self.close()
            self.record_outage(
                describe_error(error)
                if isinstance(error, SinkUnavailable)
                else f"{describe_error(error)} ({error_location(error)})"
            )
            self._shared.could_open = False
            return False
        if self._shared.could_open is False and isinstance(self.sink, Concurrent) and not self.sink.has_broker:
            # The sink has opened after an earlier failure, such as a failed import of the application's jobs. This sink
            # has no broker that could answer a probe, so close the circuit here.
            self.record_success()
        self._is_open = self._shared.could_open = True
        return True


def _is_worth_splitting(batch: Batch) -> bool:
    sizes = [len(message.data) for message in batch.messages]
    return len(sizes) > PROBE_MESSAGES or (len(sizes) > 1 and sum(sizes) > SMALL_SEND_BYTES)
