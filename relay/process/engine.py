"""The round of one worker: claim → send → settle. No transaction is open during a send.

A sink that takes whole batches goes through all three steps in one round. For a sink with slots, a round settles what
has ended, claims for the free slots, and leaves the sends running.

`claimer.py` sizes and keeps the claims, `sender.py` calls the sink, and `dispatcher.py` feeds the slots. `recovery.py`
has all that follows from a failing broker or destination.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import structlog

from relay.claims.claim import Claim, LostClaim
from relay.claims.holds import park_ahead
from relay.claims.outcomes import describe_error, error_location, not_sent, sanitize
from relay.claims.queue import Mismatch, Queue
from relay.claims.regrouping import regroup
from relay.claims.settlement import Settlement
from relay.database.connection import us_since_1970
from relay.errors import RelayError, SchemaMismatch
from relay.process.active import USUAL, ActiveClaim, Sent
from relay.process.claimer import Claimer
from relay.process.database_calls import DatabaseCalls
from relay.process.dispatcher import Dispatcher, ids_by_claim, join
from relay.process.leases import Leases
from relay.process.recovery import Recovery
from relay.process.sender import Sender
from relay.process.shutdown import Shutdown
from relay.process.sleep import LONGEST_S
from relay.rate_limits.limiter import Limiter
from relay.statements import statement
from relay.telemetry.logs import log_settlement
from relay.telemetry.metrics import Metrics
from sinks.base import ClaimRevoked, Retry, Sink, SinkUnavailable

log = structlog.get_logger("relay")


class Engine:
    """The claim, send and settle of one worker.

    Args:
        queue, sink: objects that no other worker uses.
        leases: the process's leases, which the heartbeat renews.
        renew: called before the sink is opened; returns it, or a new one if its secrets have changed.
    """

    def __init__(
        self,
        queue: Queue,
        sink: Sink,
        *,
        leases: Leases,
        shutdown: Shutdown,
        metrics: Metrics,
        renew: Callable[[Sink], Sink] = lambda sink: sink,
    ) -> None:
        self._settings = settings = queue.shared.settings
        self.name = settings.name
        self.queue = queue
        self._shutdown = shutdown
        self._metrics = metrics
        queue.shared.destinations.bind(sink)
        limiter = Limiter(queue.database, settings, metrics) if settings.rate or settings.window else None
        self._calls = DatabaseCalls(self.name, shutdown.wait_for_abort, self._unsettled, settings.lease)
        self._sender = Sender(queue.shared, sink, shutdown, renew, limiter)
        self._recovery = Recovery(queue, self._sender, shutdown)
        self._claimer = Claimer(queue, self._sender, self._recovery, self._calls, leases, metrics)
        self._dispatcher = Dispatcher(queue, self._sender, shutdown, metrics, lambda: self.on_ended())  # noqa: PLW0108
        self._claims_ahead = False
        self.claimed = 0
        """The number of non-empty claims so far."""
        self.waited_s = 0.0
        """The age of the last claim's oldest message at that claim, in seconds."""
        self.on_backlog: Callable[[], None] = lambda: None
        """Called when a claim may have left messages for other workers."""
        self.on_ended: Callable[[], None] = lambda: None
        """Called from a slot's thread when `until_due` has changed."""

    def run_once(self, *, claims_ahead: bool = False) -> float | None:
        """Run one round. Return 0 after a claim, and None if nothing was due. If something prevented the claim, such as
        the circuit or a lack of slots, return the seconds to wait.

        Args:
            claims_ahead: let claims outlive the round. The caller then goes on for as long as `has_claims` is true.
                Otherwise every sink gets a whole batch, which is settled at the return.
        """
        self._claims_ahead = claims_ahead
        self._settle_ended()
        active = self._claim()
        if not isinstance(active, ActiveClaim):
            return active
        self._deliver(active)
        self._sender.export_counts(self._metrics)
        return 0.0

    # The usual path: claim, send, settle.

    def _claim(self) -> ActiveClaim | float | None:
        if self._claimer.ahead:
            active: ActiveClaim | float | None = self._claimer.ahead.pop()
        elif room := self._room() if self._claims_ahead else self._settings.batch_messages:
            active = self._claimer.claim(room)
        else:
            return LONGEST_S
        if isinstance(active, ActiveClaim):
            claim = active.claim
            if claim.is_suspect and len(self.queue.in_flight) > 1:
                self._claimer.ahead.append(active)
                return LONGEST_S
            self.claimed += 1
            self.waited_s = (claim.claimed_us - us_since_1970(claim.rows[0].created_at)) / 1e6 if claim.rows else 0.0
            if self.queue.has_backlog:
                self.on_backlog()
        return active

    def _room(self) -> int:
        """Return the most messages of a claim that may outlive this round."""
        may_claim = self._claims_ahead and not self._shutdown.is_set()
        return self._dispatcher.room(is_testing=self._recovery.is_testing) if may_claim else 0

    def _deliver(self, active: ActiveClaim, *, is_uploaded: bool = False) -> None:
        is_running = False
        try:
            is_running = active.context.run(self._send, active, is_uploaded=is_uploaded)
        except SchemaMismatch as error:
            self._give_back(active.claim, error)
        finally:
            if not is_running:
                self._claimer.end(active)
        if is_running and not (is_uploaded or self.queue.has_backlog):
            self._claimer.ahead.append(None)  # A claim right now would find nothing.

    def _send(self, active: ActiveClaim, *, is_uploaded: bool) -> bool:
        """Send and settle a claim, or else pass it to slots and return True."""
        claim = active.claim
        if claim.unread_bytes is not None and not is_uploaded and not self._read(active):
            return False
        decided = not_sent(
            claim, self.queue.shared.destinations.skip_unavailable(claim), fenced=self._sender.sink.fenced
        )
        plan = self._dispatcher.plan(active, decided, is_uploaded=is_uploaded) if self._claims_ahead else None
        if not (is_uploaded or self._may_send(claim, plan.messages if plan else len(claim.messages) - len(decided))):
            self._release(claim, unknown=False, reason="not sent: another worker used up the rate or window")
        elif plan:
            plan.slots.add(active, plan.lanes)
            return True
        else:
            started = time.monotonic()
            sent = self._sender.send_whole(active, decided, has_backlog=self.queue.has_backlog)
            if sent.error is None:
                self._metrics.took("send", self.name, started)
            sent.outcomes = self._recovery.pooled(sent)
            self._settle(sent)
        return False

    def _settle(self, sent: Sent) -> bool:
        """Write the result of a send. Return False if its claim was gone."""
        if sent.error is not None:
            return self._settle_error(sent, sent.error)
        settlement = self.queue.decide(sent.claim, sent.outcomes)
        self._recovery.note(sent, settlement)
        is_written = self._write_outcomes(sent, settlement)
        # Where an answer was unknown, a copy of the request may still be under way: its fence record must stay.
        if is_written and sent.answers and sent.certain and not (sent.claim.is_inferred or sent.is_overlapped):
            self._sender.settled.append(sent.claim.token)
        return is_written

    def _write_outcomes(self, sent: Sent, settlement: Settlement) -> bool:
        claim, answered_at = sent.claim, time.monotonic()
        self._dispatcher.mark_surplus(settlement)
        if not self._write(claim, lambda: self._claimer.settle(claim, settlement, self._room())):
            return False
        self._metrics.took("settle", self.name, answered_at)
        self._metrics.settled(
            self.name, settlement, claim.claimed_us + round((answered_at - sent.active.received_at) * 1e6)
        )
        log_settlement(self.name, settlement, self.queue.shared.destinations)
        if settlement.on_hold and self._sender.limiter is not None:
            with suppress(RelayError):  # Later claims park them too.
                park_ahead(self.queue.database, self._settings, claim.rows[0].id)
        return True

    def _write(self, claim: Claim, write: Callable[[], None]) -> bool:
        """Call `write` until the database takes it, and claim nothing meanwhile. Return False if the claim is gone."""
        is_written = self._calls.retry(write, lost=LostClaim)
        if not is_written and len(claim.sources) < 2:
            self._lost(claim, "it was gone at the settle")
        return is_written

    # Claims that end in parts.

    def _settle_ended(self) -> None:
        if not self.has_claims:
            return
        self._dispatcher.collect()
        while self._dispatcher.ended:
            parts = self._dispatcher.ended.popleft()
            with self._claimer.removing(ids_by_claim(parts)):
                for part in parts:
                    part.outcomes = self._recovery.pooled(part)
                self._settle_parts(parts)
        while self._dispatcher.uploaded:
            self._send_uploaded(self._dispatcher.uploaded.popleft())
        if self._dispatcher.refill():
            self._claimer.look_again()

    def _settle_parts(self, parts: Sequence[Sent]) -> None:
        sent, sources, asked_at = join(parts), ids_by_claim(parts), time.monotonic()
        try:
            is_written = sent.active.context.run(self._settle, sent)
        except SchemaMismatch as error:
            self._give_back(sent.claim, error)
            return
        for active in sources:
            if is_written:
                active.lease.renewed(asked_at)
            elif len(sources) > 1:  # Only some of them may be gone.
                self._settle_parts([part for part in parts if part.active is active])
            else:
                active.lease.lose()

    def _send_uploaded(self, parts: Sequence[Sent]) -> None:
        """Send these parts of one claim under a new token, because a fence takes each token for one batch."""
        source, ids, asked_at = parts[0].active, ids_by_claim(parts), time.monotonic()
        with self._claimer.removing(ids):
            claim = regroup([(source.claim, ids[source])], self._sender.sink.new_token())
            claim.messages = sorted((one for part in parts for one in part.claim.messages), key=lambda one: one.id)
            is_stored = self._write(claim, partial(self.queue.store_regrouped, claim))
        if is_stored:
            claim.claimed_us += round((asked_at - source.received_at) * 1e6)
            self._deliver(self._claimer.begin(claim, USUAL, asked_at), is_uploaded=True)

    # The steps that only some claims need.

    def _may_send(self, claim: Claim, messages: int) -> bool:
        """Take `messages` from the sink's rate and window. Return False if they refuse, or the database fails."""
        if self._sender.limiter is None or not messages:
            return True
        try:
            return self._calls.call(partial(self._sender.limiter.take, messages, claim.shares), "pace")
        except RelayError:
            self._shutdown.wait(self._calls.wait())
            return False

    def _read(self, active: ActiveClaim) -> bool:
        """Fetch the data of a message that was claimed without it. Return False if that failed and ended the claim."""
        claim, limit = active.claim, self._settings.message_bytes
        failed = self._calls.read(
            claim.messages[0].id, lambda: self.queue.read(claim, min(limit, self._sender.sink.largest or limit))
        )
        if failed is None:
            return True
        if failed.is_message_error and claim.messages[0].kind:
            self._settle(Sent(active, claim, [Retry(sanitize(failed.reason))]))
        else:
            self._release(claim, unknown=False, reason=failed.reason)
        self._shutdown.wait(failed.wait)
        return False

    def _settle_error(self, sent: Sent, error: BaseException) -> bool:
        """End a claim whose send raised. An outage counts no attempt."""
        claim = sent.claim
        if isinstance(error, ClaimRevoked | LostClaim):
            is_revoked = isinstance(error, ClaimRevoked)
            self._lost(claim, "the broker knows a later claim" if is_revoked else "the lease ran out during the send")
            return False
        self._sender.close()
        if not isinstance(error, SinkUnavailable):
            return self._settle_crash(claim, error)
        self._metrics.traces.failed("sink_unavailable")
        settlement = self.queue.decide(claim, sent.outcomes)
        self._recovery.note(sent, settlement)
        if settlement.unavailable is not None or len(sent.answers) > 1:
            return self._release(claim, unknown=error.unknown, reason=error.reason)
        settlement.unknown = claim.token if error.unknown else None  # The message itself is refused, and is parked.
        return self._write_outcomes(sent, settlement)

    def _settle_crash(self, claim: Claim, error: BaseException) -> bool:
        """Log an unexpected exception of the sink, and end the claim with its messages in doubt. It counts as an
        attempt only if the claim has a single message.
        """
        self._metrics.traces.failed("sink_failed")
        cause = {"error": type(error).__name__, "where": error_location(error)}
        log.error("sink failed", code="sink_failed", sink=self.name, count=len(claim.messages), **cause)
        if len(claim.messages) != 1:
            return self._release(claim, unknown=True, reason=describe_error(error), died=True)
        settlement = self.queue.decide(claim, [Retry(describe_error(error))])
        settlement.unknown = claim.token
        return self._write(claim, lambda: self.queue.settle(claim, settlement))

    def _release(self, claim: Claim, *, unknown: bool, reason: str, died: bool = False) -> bool:
        return self._write(
            claim, lambda: self.queue.release(claim, unknown=unknown, reason=sanitize(reason), died=died)
        )

    def _give_back(self, claim: Claim, error: SchemaMismatch) -> None:
        """Release a claim that the schema does not let this relay settle, and stop the sink's claims in this process
        until the schema changes. If the release fails too, the lease runs out.
        """
        self.queue.shared.mismatch = Mismatch(str(error), None)
        with suppress(RelayError, LostClaim):
            self.queue.release(claim, unknown=True, reason="its relay could not settle it: the schema does not fit")
        log.warning("claim given back", code="claim_given_back", sink=self.name, count=len(claim.messages))

    def _unsettled(self, reason: str | None) -> None:
        circuit = self.queue.shared.circuit
        if circuit.note_unsettled(self, reason):
            self._metrics.unsettled.labels(self.name).set(len(circuit.unsettled))

    def _lost(self, claim: Claim, how: str) -> None:
        self._metrics.lost.labels(self.name).inc()
        self._metrics.traces.failed("claim_lost")
        log.warning(
            "claim lost", code="claim_lost", sink=self.name, token=str(claim.token), count=len(claim.messages), how=how
        )

    # Between the rounds.

    @property
    def has_claims(self) -> bool:
        """True if a further round has something to send or to settle."""
        return bool(self.queue.in_flight)

    @property
    def database_error(self) -> str | None:
        """The database's last error; None after a success."""
        return self._calls.database_error

    @property
    def schema_fits(self) -> bool:
        """False while the schema is the cause of `database_error`."""
        return self._calls.schema_fits

    def until_due(self) -> float | None:
        """Return the most seconds until the next round, for the sake of running sends; None if there are none."""
        return min(self._dispatcher.until_due(), LONGEST_S) if self.has_claims else None

    def until_recheck(self, since: float) -> float | None:
        """After a round without work, return the most seconds until the next; None if it can wait for new messages.

        Args:
            since: the `time.monotonic()` of the last news of a message.
        """
        seconds = self.queue.until_recheck(since)
        return seconds if self.queue.shared.circuit.reason is None else min(LONGEST_S, seconds or LONGEST_S)

    def ping(self) -> bool:
        """Return whether the connection still leads to a writable server. If not, the next claim connects again.

        An empty claim would cost more than this, because each vacuum makes PostgreSQL plan it again.
        """
        with suppress(RelayError):
            if self.queue.database.query(statement("process/ping")):
                return True
        self.queue.database.close()
        return False

    def close(self) -> None:
        self._sender.close()
        self.queue.close()
