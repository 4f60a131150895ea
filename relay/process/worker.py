"""One worker of a sink: a thread that repeats claim → send → settle. No transaction is open during a send.

In each round the `Engine`:

1. claims no more than the circuit, the rate limit and the batch limits allow: the oldest messages or, if those keep
   failing, others;
2. sends, and asks a fenced sink again if the outcome is unknown;
3. settles the outcomes, and usually makes the next claim in the same call. If the database refuses, it retries the
   settle, never the send, and claims nothing meanwhile;
4. releases a claim that it could not try, without counting an attempt;
5. releases a claim that the schema does not let it settle, and claims nothing until the schema has changed.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from uuid import UUID

import structlog

from relay.claims.batch_size import SendTimer
from relay.claims.claim import Claim, LostClaim
from relay.claims.held_messages import park_ahead
from relay.claims.outcomes import batch_of, describe_error, error_location, merge_outcomes, not_sent, sanitize
from relay.claims.pools import Pooling
from relay.claims.queue import Mismatch, NextClaim, Queue, SharedState
from relay.claims.row_queue import RowQueue
from relay.claims.searches import Search, Searches, find
from relay.claims.settlement import Settlement
from relay.claims.shard_queue import ShardQueue
from relay.config.settings import SinkSettings
from relay.database.connection import Database, us_since_1970
from relay.errors import RelayError, SchemaMismatch
from relay.process.database_calls import DatabaseCalls
from relay.process.leases import Lease, Leases
from relay.process.sender import Sender, SendResult
from relay.process.shutdown import Shutdown
from relay.process.sleep import LONGEST_S, Sleep
from relay.rate_limits.limiter import Limiter
from relay.statements import statement
from relay.telemetry.logs import log_settlement
from relay.telemetry.metrics import Metrics
from sinks.base import ClaimRevoked, Defer, Outcome, Retry, Sink, SinkUnavailable

log = structlog.get_logger("relay")

SLOW_CLAIM_SHARE = 0.1
"""The fraction of the lease from which a claim is too slow to share a call with a settle. Its time-out would undo the
settle, and no heartbeat renews the lease meanwhile.
"""


def new_queue(database: Database, sink: SinkSettings, worker: str, shared: SharedState | None = None) -> Queue:
    """Return a `ShardQueue` for an ordered sink, and a `RowQueue` otherwise. The arguments are those of `Queue`."""
    kind = ShardQueue if sink.ordered else RowQueue
    return kind(database, sink, worker, shared)


class Worker:
    """The thread body of one worker: runs its `Engine` until the shutdown, and sleeps while there is no work."""

    def __init__(self, engine: Engine, shutdown: Shutdown) -> None:
        self.engine = engine
        self._shutdown = shutdown
        self.sleep = Sleep()
        self.idle = False
        """True if the last round claimed nothing."""
        self.worked_s = 0.0
        """The seconds of all rounds that had a batch."""

    def wake(self) -> None:
        """End the worker's sleep: there may be work."""
        self.sleep.wake()

    def run(self) -> None:
        while not self._shutdown.is_set() or self.engine.queue.is_ahead:
            try:
                self.round()
            except Exception:
                # A bug must not end the relay quietly: log it, and go on slowly.
                log.exception("worker failed", code="worker_failed", sink=self.engine.name)
                self._shutdown.wait(LONGEST_S)
        self.engine.close()

    def round(self) -> None:
        """Run the engine once. If it claimed nothing, sleep until the next try is due or `wake` is called."""
        started = time.monotonic()
        wait = self.engine.run_once(claims_ahead=True)
        self.idle = wait != 0.0
        if not self.idle:
            self.worked_s += time.monotonic() - started
            self.sleep.worked(self.engine.waited_s)
            return
        woken_at = self.sleep.begin()
        if self._shutdown.is_set():
            return
        if wait is None:
            self.sleep.until_work(self.engine.until_recheck(woken_at), self.engine.ping)
        elif woken_at < started:
            self.sleep.wait(wait)


class Engine:
    """The claim, send and settle of one worker.

    Args:
        queue, sink: objects that no other thread uses.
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
        self._shared = queue.shared
        self._settings = queue.shared.settings
        self.name = self._settings.name
        self.queue = queue
        is_limited = self._settings.rate or self._settings.window
        self._limiter = Limiter(queue.database, self._settings, metrics) if is_limited else None
        self._sender = Sender(queue.shared, sink, shutdown, renew, self._limiter)
        queue.shared.destinations.bind(sink)
        self._timer = SendTimer(self._settings.batch_messages, shutdown.is_set)
        self._searches = Searches()
        self._search: Search | None = None
        """The search of the current round; None if it claims as usual."""
        self._is_probe = False
        """True if the circuit was open when the current round began."""
        self._leases = leases
        self._shutdown = shutdown
        self._metrics = metrics
        self._traces = metrics.traces
        self._calls = DatabaseCalls(self.name, shutdown.wait_for_abort, self._unsettled, self._settings.lease)
        self._settled: list[UUID] = []
        """Tokens of settled claims. The next batch passes them on, so that the broker can delete their fence records.
        """
        self._claims_ahead = False
        self._next: tuple[NextClaim, float] | None = None
        """The claim that the last settle asked for, and the `time.monotonic()` before that."""
        self._unconfirmed: UUID | None = None
        """The token of a claim that was requested, and whose response was lost."""
        self._sink_counts = {"clients_replaced": 0, "messages_dropped": 0}
        """The sink's own counters after the last round. `Metrics` has a counter under each of these names."""
        self._claimed_at = 0.0
        """`time.monotonic()` when the last claim was received."""
        self._was_claim_slow = False
        self.claimed = 0
        """The number of non-empty claims so far."""
        self.waited_s = 0.0
        """The age of the last claim's oldest message at that claim, in seconds."""
        self.on_backlog: Callable[[], None] = lambda: None
        """Called when a claim may have left messages for other workers."""

    @property
    def database_error(self) -> str | None:
        """The database's last error; None after a success."""
        return self._calls.database_error

    @property
    def schema_fits(self) -> bool:
        """False while the schema is the cause of `database_error`."""
        return self._calls.schema_fits

    def until_recheck(self, since: float) -> float | None:
        """After a round without work, return the most seconds until the next; None if it can wait for new messages.

        Args:
            since: the `time.monotonic()` of the last news of a message.
        """
        seconds = self.queue.until_recheck(since)
        return seconds if self._shared.circuit.reason is None else min(LONGEST_S, seconds or LONGEST_S)

    def ping(self) -> bool:
        """Return whether the connection still leads to a writable server. If not, the next claim connects again.

        An empty claim would cost more than this, because each vacuum makes PostgreSQL plan it again.
        """
        with suppress(RelayError):
            if self.queue.database.query(statement("process/ping")):
                return True
        self.queue.database.close()
        return False

    def run_once(self, *, claims_ahead: bool = False) -> float | None:
        """Claim, send and settle one batch. Return 0 after a batch, and None if nothing was due. If the circuit, a
        rate, a window or a database error prevented the claim, return the seconds to wait.

        Args:
            claims_ahead: let the settle make the next claim. The caller then calls this again at once after a batch.
        """
        self._claims_ahead, search = claims_ahead, None
        if self._next is not None and self.queue.is_ahead:
            (limit, token), asked_at = self._next
            self._search, self._is_probe = None, False
        else:
            self._search = search = self._searches.take()
            self._is_probe = self._shared.circuit.reason is not None
            continues_probe = search is not None and search.is_probe
            if not (limit := min(self._timer.limit, self._sender.allowance(continues_probe=continues_probe))):
                return self._shared.circuit.wait()
            token, asked_at = None, time.monotonic()
        try:
            if self._shared.mismatch is not None and token is None:
                self._calls.call(self.queue.refuse_mismatch, "claim")
            if self._limiter is not None:
                allowance = self._calls.call(partial(self._limiter.allowance, limit), "pace")
                if not (limit := allowance.messages):
                    return self._sender.limited(allowance)
            claim = self._calls.call(lambda: self._claim(limit, token), "claim")
        except RelayError:
            return self._calls.wait()
        if claim is None and search is not None:
            self._searches.after_search(search, 0)
            return self.run_once(claims_ahead=claims_ahead)
        if claim is None:
            self._sender.nothing_to_send()
            return None
        self.claimed += 1
        self._claimed_at = time.monotonic()
        self._was_claim_slow = self._claimed_at - asked_at > SLOW_CLAIM_SHARE * self._settings.lease
        self.waited_s = (claim.claimed_us - us_since_1970(claim.rows[0].created_at)) / 1e6 if claim.rows else 0.0
        if self.queue.has_backlog:
            self.on_backlog()
        with self._leases.holding(claim, self._settings.lease, asked_at) as lease, self._traces.batch(claim, asked_at):
            self._metrics.took("claim", self.name, asked_at)
            try:
                self._deliver(claim, lease)
            except SchemaMismatch as error:
                self._give_back(claim, str(error))
        self._export_sink_counts()
        return 0.0

    def _export_sink_counts(self) -> None:
        for name, before in self._sink_counts.items():
            if (now := getattr(self._sender.sink, name)) != before:
                # A sink that was made anew begins at 0.
                getattr(self._metrics, name).labels(self.name).inc(now - before if now > before else now)
                self._sink_counts[name] = now

    def close(self) -> None:
        self._sender.close()
        self.queue.close()

    def _claim(self, limit: int, token: UUID | None) -> Claim | None:
        """Make a claim or, with `token`, take the one that the last settle made."""
        if token is None:
            self._abandon_unconfirmed()
            token = self._sender.sink.new_token()
        self._unconfirmed = token  # If a step fails, the next round gives the claim back.
        claim = self.queue.claim(limit, token) if self._search is None else self._find(self._search, limit, token)
        if claim is not None:
            self.queue.ask_for_receipts(claim)
        self._unconfirmed = None
        return claim

    def _abandon_unconfirmed(self) -> None:
        """End a claim that may exist although its response was lost. None of its messages was sent."""
        if self._unconfirmed is not None:
            self.queue.abandon(self._unconfirmed)
            self._unconfirmed = None

    def _next_claim(self) -> NextClaim | None:
        """Return the claim that the coming settle may make in the same call; None unless it would be a usual one."""
        is_troubled = self._shared.unavailable or self._searches.is_planned or self._unconfirmed is not None
        if (
            is_troubled
            or self._was_claim_slow
            or self._limiter
            or self._shutdown.is_set()
            or not (self._claims_ahead and self.queue.can_claim_ahead)
        ):
            return None
        if not (limit := min(self._timer.limit, self._sender.usual_allowance())):
            return None
        self._next = NextClaim(limit, self._sender.sink.new_token()), time.monotonic()
        self._unconfirmed = self._next[0].token
        return self._next[0]

    def _find(self, search: Search, limit: int, token: UUID) -> Claim | None:
        started = time.monotonic()
        try:
            found = find(self.queue.database, self.name, search, limit)
            return self.queue.claim_found(found, token) if found else None
        finally:
            self._searches.claimed(time.monotonic() - started)

    def _deliver(self, claim: Claim, lease: Lease) -> None:
        if claim.unread is not None and not self._read(claim):
            return
        decided = not_sent(claim, self._shared.destinations.hold_back(claim), fenced=self._sender.sink.fenced)
        batch = batch_of(claim, decided, settled=self._settled, lost=lease.lost, stopping=self._timer.must_stop)
        if not self._may_send(claim, len(batch.messages)):
            self._release(claim, unknown=False, reason="not sent: another worker used up the rate or window")
            return
        started = time.monotonic()
        self._timer.start()
        try:
            answer = self._sender.send(batch, lease) if batch.messages else SendResult(())
        except ClaimRevoked:
            self._lost(claim, "the broker knows a later claim")
            return
        except SinkUnavailable as error:
            self._sender.close()
            self._traces.failed("sink_unavailable")
            self._unavailable(claim, decided, error)
            return
        except BaseException as error:  # noqa: BLE001 - a sink may raise anything, and no message may stop the relay
            self._sender.close()
            self._crashed(claim, error)
            return
        self._metrics.took("send", self.name, started)
        if len(answer.outcomes) < len(batch.messages):
            # The sender accepts too few outcomes only if the lease is lost.
            self._lost(claim, "the lease ran out during the send")
            return
        if not batch.messages:
            self._settle(claim, self.queue.decide(claim, merge_outcomes(claim, (), decided)))
            return
        self._settled.clear()
        outcomes = self._timer.end(answer.outcomes, has_backlog=self.queue.has_backlog)
        settlement = self._decide(claim, merge_outcomes(claim, outcomes, decided))
        if settlement.unavailable is not None:
            self._broken(claim, settlement.unavailable, len(settlement.delivered))
        else:
            self._sender.answered(outcomes)
            self._searches.after_batch(self._search, outcomes)
        # Where an answer was unknown, a copy of the request may still be under way: its fence record must stay.
        if self._settle(claim, settlement) and answer.certain and not claim.is_inferred:
            self._settled.append(claim.token)

    def _decide(self, claim: Claim, outcomes: Sequence[Outcome]) -> Settlement:
        if self._shutdown.is_set():  # The sink may have deferred messages only because of that.
            return self.queue.decide(claim, outcomes)
        pooling = Pooling(self._shared.destinations, claim, outcomes)
        pooling.note_evidence(claimed_at=self._claimed_at, probe=self._is_probe, search=self._search is not None)
        return self.queue.decide(claim, pooling.pooled())

    def _unavailable(self, claim: Claim, decided: Mapping[int, Outcome], error: SinkUnavailable) -> None:
        """End a claim whose whole batch failed. Usually that is an outage. If refusals are known to depend on the
        message, the batches start over at one message, until the cause is alone and can be parked.
        """
        sent = len(claim.messages) - len(decided)
        settlement = self._decide(claim, merge_outcomes(claim, [Defer(sanitize(error.reason))] * sent, decided))
        if settlement.unavailable is not None:
            self._broken(claim, error.reason)
        elif sent > 1:
            self._timer.start_over()
        else:
            settlement.unknown = claim.token if error.unknown else None
            self._searches.after_batch(self._search, [Defer(error.reason)])
            self._settle(claim, settlement)
            return
        self._release(claim, unknown=error.unknown, reason=error.reason)

    def _broken(self, claim: Claim, reason: str, delivered: int = 0) -> None:
        """Open the circuit, unless this was the search that ends a refused probe. After such a probe, plan it."""
        if delivered or self._search is None or not self._search.is_probe:
            self._sender.broken(reason, delivered)
        if self._search is not None:
            self._searches.after_search(self._search, delivered)
        elif self._is_probe and not delivered:
            self._searches.after_probe(claim.rows[0].id, next(self._shared.circuit.refused_probes))

    def _may_send(self, claim: Claim, messages: int) -> bool:
        """Take `messages` from the sink's rate and window. Return False if they refuse, or the database fails."""
        if self._limiter is None or not messages:
            return True
        try:
            return self._calls.call(partial(self._limiter.take, messages, claim.shares), "pace")
        except RelayError:
            self._shutdown.wait(self._calls.wait())
            return False

    def _read(self, claim: Claim) -> bool:
        """Fetch the data of a message that was claimed without it. Return False if that failed and ended the claim."""
        largest = min(self._settings.message_bytes, self._sender.sink.largest or self._settings.message_bytes)
        failed = self._calls.read(claim.messages[0].id, lambda: self.queue.read(claim, largest))
        if failed is None:
            return True
        if failed.is_message_error and claim.messages[0].kind:
            self._settle(claim, self.queue.decide(claim, [Retry(sanitize(failed.reason))]))
        else:
            self._release(claim, unknown=False, reason=failed.reason)
        self._shutdown.wait(failed.wait)
        return False

    def _settle(self, claim: Claim, settlement: Settlement) -> bool:
        """Write a settlement, and count and log it. Return False if the claim was lost."""
        answered_at = time.monotonic()
        then = self._next_claim() if self.queue.is_one_call(claim, settlement) else None
        if not self._write(lambda: self.queue.settle(claim, settlement, then)):
            self._lost(claim, "it was gone at the settle")
            return False
        self._metrics.took("settle", self.name, answered_at)
        if then is not None and not self.queue.is_ahead:
            with suppress(RelayError):  # The next claim tries again, but a shutdown or an open circuit makes none.
                self._abandon_unconfirmed()
        self._metrics.settled(self.name, settlement, claim.claimed_us + round((answered_at - self._claimed_at) * 1e6))
        log_settlement(self.name, settlement, self._shared.destinations)
        if settlement.on_hold and self._limiter is not None:
            with suppress(RelayError):  # Later claims park them too.
                park_ahead(self.queue.database, self._settings, claim.rows[0].id)
        return True

    def _release(self, claim: Claim, *, unknown: bool, reason: str) -> None:
        if not self._write(lambda: self.queue.release(claim, unknown=unknown, reason=sanitize(reason))):
            self._lost(claim, "it was gone at the release")

    def _crashed(self, claim: Claim, error: BaseException) -> None:
        """Log an unexpected exception of the sink, and end the claim with its messages in doubt. It counts as an
        attempt only if the claim has a single message.
        """
        reason, place = describe_error(error), error_location(error)
        self._traces.failed("sink_failed")
        log.error(
            "sink failed",
            code="sink_failed",
            sink=self.name,
            count=len(claim.messages),
            error=type(error).__name__,
            where=place,
        )
        if len(claim.messages) == 1:
            settlement = self.queue.decide(claim, [Retry(reason)])
            settlement.unknown = claim.token
            self._write(lambda: self.queue.settle(claim, settlement))
        else:
            self._write(lambda: self.queue.release(claim, unknown=True, reason=reason, died=True))

    def _give_back(self, claim: Claim, reason: str) -> None:
        """Release a claim that the schema does not let this relay settle, and stop the sink's claims in this process
        until the schema changes. If the release fails too, the lease runs out.
        """
        self._shared.mismatch = Mismatch(reason, None)
        with suppress(RelayError, LostClaim):
            self.queue.release(claim, unknown=True, reason="its relay could not settle it: the schema does not fit")
        log.warning("claim given back", code="claim_given_back", sink=self.name, count=len(claim.messages))

    def _write(self, write: Callable[[], None]) -> bool:
        return self._calls.retry(write, lost=LostClaim)

    def _unsettled(self, reason: str | None) -> None:
        circuit = self._shared.circuit
        if circuit.note_unsettled(self, reason):
            self._metrics.unsettled.labels(self.name).set(len(circuit.unsettled))

    def _lost(self, claim: Claim, how: str) -> None:
        self._metrics.lost.labels(self.name).inc()
        self._traces.failed("claim_lost")
        log.warning(
            "claim lost", code="claim_lost", sink=self.name, token=str(claim.token), count=len(claim.messages), how=how
        )
