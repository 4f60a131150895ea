"""The round of a consumer. It connects a broker to a scheduler, as `call_engine.py` does for the outbox.

A success is acknowledged. A failure goes to `failures.py`, and is acknowledged once it is stored. A record whose lease
is lost is dropped, because the broker gives it out again.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from contextvars import Context, copy_context
from enum import Enum, auto
from functools import lru_cache
from heapq import heappop, heappush
from itertools import pairwise
from typing import Final, cast
from uuid import uuid4

from relay.claims.claim import Claim, too_large
from relay.claims.outcomes import sanitize
from relay.database.connection import Database
from relay.delivery.active import LONGEST_WAIT_S
from relay.delivery.call_engine import MOST_BATCHES
from relay.delivery.consuming.backlog import Backlog, Fetched
from relay.delivery.consuming.failures import SUSPECT_CRASHES, FailureStore
from relay.delivery.consuming.slots import NOT_STARTED, SharingEngine
from relay.liveness import expect_progress_within
from relay.log import log
from relay.outage_retries import Backoff
from relay.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from sinks.base import DELIVERED, SHADOW, Cancellation, Defer, Reject, Retry, Sink, SinkUnavailable
from sinks.concurrency import Failed, Origin
from sinks.patterns import matches
from sinks.scheduling.jobs import CANCELLED
from sinks.scheduling.scheduler import Scheduler
from sinks.sources import Consumable, Lease, Owner, Record

IDLE_WAIT_S: Final = 0.25
"""The longest wait for a record, in seconds. A stop or a pause is noticed this late."""
BUSY_WAIT_S: Final = 0.02
"""The same while jobs are running, because the end of a job cannot interrupt a wait for the broker."""
WARNING_INTERVAL_S: Final = 600.0
"""The fewest seconds between two warnings about messages that are left to other consumers."""


class Way(Enum):
    """The next step of a job."""

    RUN = auto()
    STORE = auto()
    ASK = auto()
    """It is stored if its key waits, and otherwise run."""
    DROP = auto()


class Consumer:
    """Runs the messages of a broker in the sink of one worker. `run` and `store_failures` each need a thread.

    Args:
        broker: the sink that names the broker. It is never opened.
        renew: returns that sink, or a new one if its secrets have changed.
        is_paused: returns whether an operator has paused the local sink.
    """

    def __init__(
        self,
        engine: SharingEngine,
        broker: Sink,
        database: Database,
        *,
        shutdown: Shutdown,
        metrics: Metrics,
        renew: Callable[[Sink], Sink],
        is_paused: Callable[[], bool],
    ) -> None:
        self._engine, self._broker, self._shutdown, self._metrics = engine, broker, shutdown, metrics
        self._renew, self._is_paused = renew, is_paused
        self._shared = shared = engine.queue.shared
        self._settings = settings = shared.settings
        self.name = settings.name
        self.ended = engine.consumer_ended
        self._wake = threading.Event()
        self._owner = Owner(self._wake, self._wind_down, metrics.observer(self.name))
        self._source = cast(Consumable, broker).source(settings.subscription, self._owner)
        self.scheduler = Scheduler(
            lambda: engine.slots, shared.judge, self._wake.set, settings.batch_messages, math.inf
        )
        self._store = FailureStore(database, settings, metrics, self._wake.set)
        self._backlog = Backlog(ordered=settings.ordered)
        self._free_keys: dict[str | None, Lease] = {}
        """The keys that the database has just found not to wait, each with the lease for which it was asked."""
        kinds = settings.subscription.kinds
        self._is_wanted = lru_cache(1024)(lambda kind: any(matches(pattern, kind) for pattern in kinds))
        self._backoff = Backoff(0.1, 1.0)
        self._fetch_at = self._start_at = 0.0
        self._not_run = 0
        """The records of the last fetch that needed no slot."""
        self._record_bytes = 1
        self._hidden_until: list[float] = []
        """A heap, with a time for each message that this consumer has left to others."""
        self._warn_at = -math.inf
        shared.passed_over.append(self._hidden_until)
        shared.source_is_drained.append(self._is_drained)

    def run(self) -> None:
        try:
            while not self._shutdown.wait_for_abort(0) and (self._backlog.taken or not self._shutdown.is_set()):
                self._round()
            self._collect(early=True)
        finally:
            self._leave()
        self.ended.set()
        self._store.submit(())  # This wakes its thread.

    def store_failures(self) -> None:
        self._store.run(self.ended.wait)

    def _is_drained(self) -> bool:
        """Return whether the group has acknowledged all that it wants; False in an outage. Any thread may ask."""
        if self._backlog.messages:
            return False
        source = cast(Consumable, self._broker).source(self._settings.subscription, Owner())
        try:
            lag = source.lag()
            hidden_until = [until for heap in self._shared.passed_over for until in heap.copy()]
            if not 0 < lag <= len(hidden_until):
                return not lag
            # Only a message that is hidden throughout a count is surely part of it. The second count is quick, as the
            # source is connected by now.
            lag, now = source.lag(), time.monotonic()
            return lag <= sum(until > now for until in hidden_until)
        except SinkUnavailable:
            return False
        finally:
            source.close()

    def _round(self) -> None:
        self._wake.clear()
        self._collect()
        may_start = self._engine.is_open and not self._is_paused()
        if self._shutdown.is_set() or (may_start and time.monotonic() >= self._start_at):
            self._dispatch()
        if self._backlog.taken or (may_start and not self._shutdown.is_set()):
            self._fetch(self._room() if may_start and not self._shutdown.is_set() else 0)
        else:
            # Other members take over, and the group can be rewound.
            self._leave()
            self._note_broker(None)
            self._shutdown.wait(BUSY_WAIT_S if not self._is_paused() else IDLE_WAIT_S)

    def _leave(self) -> None:
        expect_progress_within(3 * self._broker.config.send_timeout)
        self._source.close()
        self._backlog = Backlog(ordered=self._settings.ordered)
        self._free_keys.clear()

    def _wind_down(self, leases: Collection[Lease]) -> None:
        for lease in leases:
            lease.is_ending = True
        # The other leases are not renewed meanwhile.
        deadline = time.monotonic() + min(self._settings.send_timeout, self._settings.lease / 3)
        while time.monotonic() < deadline and any(job.record.lease.is_ending for job in self._backlog.taken):
            self._wake.wait(BUSY_WAIT_S)
            self._wake.clear()
            self._collect()

    # Fetch.

    def _room(self) -> int:
        settings, backlog = self._settings, self._backlog
        if backlog.has_ready or not (room := self.scheduler.room()):
            return 0
        stuck = [len(job.message.data) for job in self.scheduler.stuck_jobs()]
        size, messages = backlog.size - sum(stuck), backlog.messages - len(stuck)
        fitting = -((size - MOST_BATCHES * settings.batch_bytes) // self._record_bytes)
        return max(0, min(room + 2 * self._not_run, 2 * settings.batch_messages - messages, fitting))

    def _fetch(self, most: int) -> None:
        wait_s = min(BUSY_WAIT_S if self._backlog.taken and most else IDLE_WAIT_S, self.scheduler.until_due())
        if (started := time.monotonic()) < self._fetch_at:
            self._wake.wait(min(wait_s, self._fetch_at - started))
            return
        expect_progress_within(3 * self._broker.config.send_timeout)
        try:
            records = self._source.fetch(most, 0.0 if self._wake.is_set() else wait_s)
        except SinkUnavailable as error:
            self._note_broker(sanitize(error.reason))
            self._fetch_at = time.monotonic() + self._backoff.next()
            self._renew_secrets()
            return
        self._note_broker(None)
        self._backoff.reset()
        if records:
            self._admit(records)

    def _admit(self, records: Sequence[Record]) -> None:
        shadows: list[Record] = []
        unwanted: list[Record] = []
        wanted, size, largest = [], self._backlog.size, self._settings.message_bytes
        for record in records:
            message = record.message
            is_known = record.problem is None or record.is_foreign
            if is_known and (SHADOW in message.headers or not self._is_wanted(message.kind)):
                # No consumer runs a shadow copy, so none has to be left to another.
                (shadows if SHADOW in message.headers else unwanted).append(record)
                continue
            if len(message.data) > largest:
                record.problem = record.problem or too_large(len(message.data), largest)
            wanted.append(record)
        self._source.acknowledge(shadows)
        self._pass_over(unwanted)
        self._backlog.add(wanted)
        self._not_run = len(shadows) + len(unwanted)
        self._record_bytes = (self._backlog.size - size) // max(len(wanted), 1) + 1
        if self._settings.ordered:
            for lease in {record.lease for record in wanted}:
                self._store.note_lease(lease)

    def _pass_over(self, records: Sequence[Record]) -> None:
        heap, now = self._hidden_until, time.monotonic()
        while heap and heap[0] <= now:
            heappop(heap)
        for until in self._source.pass_over(records):
            heappush(heap, until)
        if records and heap and now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL_S
            text = "messages of other kinds stay in the queue for another consumer: give each service its own queue"
            log.warning(text, code="messages_passed_over", sink=self.name, kind=records[0].message.kind)

    def _note_broker(self, problem: str | None) -> None:
        problems, source = self._shared.source_problems, self._broker.config.name
        if problem is not None:
            if self not in problems:
                log.warning("broker cannot be read", code="source_unavailable", sink=self.name, reason=problem)
            problems[self] = f'the broker of sink "{source}" cannot be read: {problem}'
        elif problems.pop(self, None):
            log.info("broker can be read again", code="source_recovered", sink=self.name)

    def _renew_secrets(self) -> None:
        with suppress(Exception):  # The broker's own sink reports secrets that are missing or invalid.
            if (broker := self._renew(self._broker)) is not self._broker:
                source = cast(Consumable, broker).source(self._settings.subscription, self._owner)
                self._source.close()
                self._broker, self._source = broker, source

    # Start.

    def _dispatch(self) -> None:
        while self._backlog.has_ready:
            runs: dict[Lease, list[list[Fetched]]] = {}
            for lane in self._backlog.take(self._way_of):
                way, lease = self._way_of(lane[0])
                if way is Way.RUN:
                    runs.setdefault(lease, []).append(lane)
                elif way is Way.DROP:
                    self._drop(lane)
                else:
                    for job in lane:
                        job.outcome = Reject(job.record.problem) if job.record.problem else None
                    self._not_run += len(lane)
                    self._store.submit(lane)
            self._free_keys.clear()
            for lease, lanes in runs.items():
                self._schedule(lease, lanes)

    def _way_of(self, job: Fetched) -> tuple[Way, Lease]:
        record, key = job.record, job.key
        lease = record.lease
        if lease.is_ending or lease.is_lost() or self._shutdown.is_set():
            return Way.DROP, lease
        if record.problem or record.crashes >= SUSPECT_CRASHES:
            return Way.STORE, lease
        if key is not None and self._free_keys.get(key) is not lease and self._store.may_wait(key, lease):
            return Way.ASK, lease
        return Way.RUN, lease

    def _schedule(self, lease: Lease, lanes: list[list[Fetched]]) -> None:
        jobs, now, is_stopping = [job for lane in lanes for job in lane], time.monotonic(), self._shutdown.is_set
        cancellation = Cancellation(lease.is_lost, lambda: lease.is_ending or is_stopping())
        origin = Origin(time.time_ns() // 1000, None, cancellation, self._span(jobs), now + LONGEST_WAIT_S)
        origin.max_attempts = self._settings.max_attempts
        origin.own_max_attempts = {job.message.id: job.record.max_attempts for job in jobs if job.record.max_attempts}
        for job in jobs:
            job.origin = origin
        for lane in lanes:
            for job, following in pairwise(lane) if len(lane) > 1 else ():
                job.next = following
        self.scheduler.add([lane[0] for lane in lanes])

    def _span(self, jobs: Sequence[Fetched]) -> Context:
        """Return a context with a trace span for these jobs, which links to their writers."""
        claim = Claim(uuid4(), self.name, [], [job.message for job in jobs], 0)
        with self._metrics.traces.batch(claim, time.monotonic()):
            return copy_context()

    # End.

    def _collect(self, *, early: bool = False) -> None:
        self._engine.slots.give_back_unwanted()
        backlog, delivered = self._backlog, []
        jobs = cast("list[Fetched]", self.scheduler.collect(early=early))
        if calls := [job.call for job in jobs if job.call is not None]:
            self._metrics.took_calls(self.name, calls)
        for job in jobs:
            if job not in backlog.taken:  # It is from before a restart of this thread.
                continue
            if job.outcome is DELIVERED:
                delivered.append(job)
            else:
                self._not_delivered(job)
        if delivered:
            self._acknowledge(delivered)
            self._report(delivered)
        while self._store.answers:
            lane, is_stored = self._store.answers.popleft()
            if lane[0] not in backlog.taken:
                continue
            if is_stored:
                self._acknowledge(lane, are_stored=True)
            else:
                self._free_keys[lane[0].key] = lane[0].record.lease
                for job in lane:
                    backlog.put_back(job)

    def _not_delivered(self, job: Fetched) -> None:
        outcome = job.outcome
        if isinstance(outcome, Failed) and not isinstance(outcome.error, SinkUnavailable):
            outcome = job.outcome = Retry(outcome.reason)
        if job.cause is CANCELLED:
            self._acknowledge([job])
        elif outcome is None or outcome is NOT_STARTED:
            self._backlog.put_back(job)
        elif isinstance(outcome, Defer) and outcome.destination is None:
            # The whole sink cannot run jobs now, so the outbox would be no better place.
            self._start_at = time.monotonic() + LONGEST_WAIT_S
            self._backlog.put_back(job)
        else:
            self._store.submit([job])

    def _acknowledge(self, jobs: Sequence[Fetched], *, are_stored: bool = False) -> None:
        now = time.monotonic()
        self._source.acknowledge([job.record for job in jobs if now < job.record.lease.until], are_stored=are_stored)
        self._backlog.remove(jobs)

    def _drop(self, jobs: Sequence[Fetched]) -> None:
        self._source.release([job.record for job in jobs if not job.record.lease.is_lost()])
        self._backlog.remove(jobs)

    def _report(self, delivered: Sequence[Fetched]) -> None:
        began_us = [job.message.created_us for job in delivered]
        self._metrics.count(self.name, {"delivered": len(delivered)}, began_us, time.time_ns() // 1000)
        self._engine.note_delivery()
        if log.is_debug:
            for job in delivered:
                identity = {"message_id": str(job.message.message_id), "kind": job.message.kind}
                log.debug("message delivered", code="message_delivered", sink=self.name, **identity, attempts=1)
