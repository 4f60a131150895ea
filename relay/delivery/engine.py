"""The steps that all workers share: a claim, the checks before a send, and the send of a whole batch.

`claimer.py` sizes and keeps the claims, `sender.py` calls the sink, and `settler.py` writes the outcomes. `recovery.py`
reacts to a broker or a destination that fails.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from relay.basics.statements import statement
from relay.claims.outcomes import not_sent, sanitize
from relay.claims.queue import Queue
from relay.database.connection import us_since_1970
from relay.delivery.active import ActiveClaim, Sent
from relay.delivery.claimer import Claimer
from relay.delivery.database_calls import DatabaseCalls
from relay.delivery.leases import Leases
from relay.delivery.recovery import Recovery
from relay.delivery.sender import Sender
from relay.delivery.settler import Settler
from relay.errors import RelayError, SchemaMismatch
from relay.rate_limits.limiter import Limiter
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from sinks.base import Outcome, Retry, Sink
from sinks.contract.concurrency import count_failures


class Engine(ABC):
    """The claim, send and settle of one worker.

    Args:
        queue, sink: objects that no other worker uses.
        leases: the process's leases, which the heartbeat renews.
    """

    def __init__(
        self,
        queue: Queue,
        sink: Sink,
        *,
        leases: Leases,
        shutdown: Shutdown,
        metrics: Metrics,
    ) -> None:
        self._settings = settings = queue.shared.settings
        self.name = settings.name
        self.queue = queue
        self._shutdown = shutdown
        self._metrics = metrics
        queue.shared.destinations.bind(sink)
        limiter = Limiter(queue.database, settings, metrics) if settings.rate or settings.window else None
        self._calls = DatabaseCalls(self.name, shutdown.wait_for_abort, self._set_settle_error, settings.lease)
        self._sender = Sender(queue.shared, sink, shutdown, limiter)
        self._recovery = Recovery(queue, self._sender, shutdown)
        self._claimer = Claimer(queue, self._sender, self._recovery, self._calls, leases, metrics)
        self._settler = Settler(queue, self._sender, self._recovery, self._claimer, self._calls, metrics)
        self.claimed = 0
        """The number of non-empty claims so far."""
        self.waited_s = 0.0
        """The age in seconds of the last claim's first message, from its creation until that claim."""
        self.is_finishing = False
        """True once the worker has seen the stop, and only waits for its running calls."""
        self.on_backlog: Callable[[], None] = lambda: None
        """Called when a claim may have left messages for other workers."""
        self.on_ended: Callable[[], None] = lambda: None
        """Called from any thread when `until_due` has become shorter."""

    @abstractmethod
    def run_once(self) -> float | None:
        """Run one round. Return 0 after a claim, and None if nothing was due. If something prevented the claim, such as
        the circuit or a lack of slots, return the seconds to wait.

        Claims outlive a round, so the caller goes on for as long as `has_claims` is true.
        """

    @abstractmethod
    def _capacity(self) -> int:
        """Return the maximum size of the next claim. A settle also calls this method, because it may make the next
        claim in the same round trip.
        """

    def _claim(self, capacity: int) -> ActiveClaim | float | None:
        """Claim up to `capacity` messages, and count the claim. The result is that of `Claimer.claim`."""
        active_claim = self._claimer.claim(capacity)
        if isinstance(active_claim, ActiveClaim):
            claim = active_claim.claim
            self.claimed += 1
            self.waited_s = (claim.claimed_us - us_since_1970(claim.rows[0].created_at)) / 1e6 if claim.rows else 0.0
            if self.queue.has_backlog:
                self.on_backlog()
        return active_claim

    def _work_on(self, active_claim: ActiveClaim, step: Callable[[ActiveClaim], None]) -> None:
        """Run a step in the claim's trace span. Then forget the claim, unless the step has scheduled its messages."""
        try:
            active_claim.context.run(step, active_claim)
        except SchemaMismatch as error:
            self._settler.release_on_mismatch(active_claim.claim, error)
        finally:
            if not active_claim.is_scheduled:
                self._claimer.end(active_claim)
        self._sender.export_counts(self._metrics)

    def _check_and_start(self, active_claim: ActiveClaim) -> None:
        if active_claim.claim.unread_bytes is None or self._read(active_claim):
            self._start(active_claim, self._preset_outcomes(active_claim))

    def _start(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> None:
        self._send_whole(active_claim, preset_outcomes)

    def _send_whole(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> None:
        if self._take_allowance(active_claim, len(active_claim.claim.messages) - len(preset_outcomes)):
            self._send_admitted(active_claim, preset_outcomes)

    def _send_admitted(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> None:
        started_at = time.monotonic()
        result = self._sender.send_whole(active_claim, preset_outcomes, has_backlog=self.queue.has_backlog)
        if result.error is None:
            self._metrics.took("send", self.name, started_at)
        self._metrics.steps.add(self.name, tried=len(result.sink_outcomes), failed=count_failures(result.sink_outcomes))
        result.outcomes = self._recovery.pooled(result)
        self._settler.settle(result, self._capacity)

    def _preset_outcomes(self, active_claim: ActiveClaim) -> dict[int, Outcome]:
        """Return the outcomes, by position, of the messages that must not be sent, such as expired ones."""
        skipped_outcomes = self.queue.shared.destinations.skip_unavailable(active_claim.claim)
        return not_sent(active_claim.claim, skipped_outcomes, fenced=self._sender.sink.fenced)

    def _take_allowance(self, active_claim: ActiveClaim, messages: int) -> bool:
        """Take `messages` from the sink's rate and window. If refused, release the claim and return False."""
        if self._sender.limiter is None or not messages:
            return True
        try:
            if self._calls.call(partial(self._sender.limiter.take, messages, active_claim.claim.shares), "pace"):
                return True
        except RelayError:
            self._shutdown.wait(self._calls.wait())
        self._settler.release(
            active_claim.claim, unknown=False, reason="not sent: another worker used up the rate or window"
        )
        return False

    def _read(self, active_claim: ActiveClaim, max_bytes: int | None = None) -> bool:
        """Fetch the data of a message that was claimed without it. Return False if that failed and ended the claim."""
        claim = active_claim.claim
        limit = max_bytes or self._settings.message_bytes
        failure = self._calls.read(
            claim.messages[0].id, lambda: self.queue.read(claim, min(limit, self._sender.sink.largest or limit))
        )
        if failure is None:
            return True
        if failure.is_message_error and claim.messages[0].kind:
            self._settler.settle(Sent(active_claim, claim, [Retry(sanitize(failure.reason))]))
        else:
            self._settler.release(claim, unknown=False, reason=failure.reason)
        self._shutdown.wait(failure.wait)
        return False

    def _set_settle_error(self, reason: str | None) -> None:
        circuit = self.queue.shared.circuit
        if circuit.note_unsettled(self, reason):
            self._metrics.unsettled.labels(self.name).set(len(circuit.unsettled))

    # Between the rounds.

    @property
    def has_claims(self) -> bool:
        """True if a further round has something to send or to settle."""
        return bool(self.queue.in_flight)

    @property
    def is_full(self) -> bool:
        """True if a further message would have to wait for a slot."""
        return False

    @property
    def database_error(self) -> str | None:
        return self._calls.database_error

    @property
    def schema_fits(self) -> bool:
        return self._calls.schema_fits

    def until_due(self) -> float | None:
        """Return the seconds until the worker's claims need the next round; None if it has no claims."""
        return 0.0 if self.has_claims else None

    def ping(self) -> bool:
        """Return whether the connection still leads to a writable server. If not, the next claim connects again.

        A ping is cheaper than an empty claim, which PostgreSQL plans again after each vacuum.
        """
        with suppress(RelayError):
            if self.queue.database.query(statement("process/process/ping")):
                return True
        self.queue.database.close()
        return False

    def close(self) -> None:
        self._sender.close()
        self.queue.close()
