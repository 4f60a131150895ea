"""The *fetcher*: a thread beside a worker that reads jobs from a broker. `dispatcher.py` decides where the jobs go.

The worker's scheduler gets jobs from two *feeds*. The worker fills one feed from the outbox, and the fetcher fills the
other from the broker. To the broker, the fetcher is one consumer of a group.
"""

import math
import threading
import time
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from heapq import heappop, heappush
from typing import Final, cast

from relay.claims.claim import too_large
from relay.claims.outcomes import sanitize
from relay.database.connection import Database
from relay.delivery.call_engine import MAX_BATCHES
from relay.python_jobs.consuming.dispatcher import Dispatcher
from relay.python_jobs.consuming.link import FetcherLink
from relay.python_jobs.consuming.store import Store
from relay.runtime.liveness import expect_progress_within
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.runtime.shutdown import Shutdown
from relay.runtime.timers import Interval
from relay.telemetry.metrics import Metrics
from sinks.base import SHADOW, Sink, SinkUnavailable
from sinks.basics.patterns import matches
from sinks.contract.sources import BrokerLease, Consumable, Owner, Record

IDLE_WAIT_S: Final = 0.25
"""The longest wait for a record, in seconds. The fetcher notices a stop or a pause within this time."""
BUSY_WAIT_S: Final = 0.02
"""The longest wait for a record while jobs run, in seconds. A job's end cannot interrupt a wait for the broker."""
RECONNECT_INTERVAL_S: Final = 10.0
"""Seconds between reconnections to a broker that cannot be read. Each reconnection may make a Kafka group rebalance."""
WARNING_INTERVAL_S: Final = 600.0
"""The minimum number of seconds between two warnings about messages that are left to other consumers."""


class Fetcher:
    """Runs the messages of a broker in the sink of one worker. `run` and `store_failures` each need a thread.

    Args:
        broker: the sink whose configuration describes the broker. This sink is never opened.
        is_paused: returns whether an operator has paused the local sink.
        relay_id: the random suffix of the relay's name.
    """

    def __init__(
        self,
        link: FetcherLink,
        broker: Sink,
        database: Database,
        *,
        shutdown: Shutdown,
        metrics: Metrics,
        is_paused: Callable[[], bool],
        relay_id: str,
    ) -> None:
        self._link = link
        self._broker = broker
        self._shutdown = shutdown
        self._is_paused = is_paused
        self._shared = shared = link.shared
        self._settings = settings = shared.settings
        self.name = settings.name
        self.ended = link.ended
        self._wake = threading.Event()
        self._owner = Owner(self._wake, self._wind_down, metrics.observer(self.name), relay_id)
        self._source = cast(Consumable, broker).source(settings.subscription, self._owner)
        self._scheduler = link.scheduler
        self._feed = link.scheduler.new_feed(self._wake.set)
        self._store = Store(database, settings, link.worker, metrics, self._wake.set)
        self._dispatcher = Dispatcher(
            link, self._feed, self._store, lambda: self._source, shutdown=shutdown, metrics=metrics
        )
        kinds = settings.subscription.kinds
        self._is_subscribed_kind = lru_cache(1024)(lambda kind: any(matches(pattern, kind) for pattern in kinds))
        self._backoff = Backoff(0.1, 1.0)
        self._fetch_at = 0.0
        self._reconnect_timer = Interval(RECONNECT_INTERVAL_S)
        self._last_capacity = self._received_count = 0
        """The scheduler's free capacity at the last fetch, and the number of records that the fetch returned."""
        self._unscheduled_count = 0
        """The number of records of the last fetch that did not fill a slot. To make up for them, the next fetch
        requests twice that many extra records.
        """
        self._record_bytes = 1
        self._hidden_until: list[float] = []
        """A heap with one `time.monotonic()` for each message that this fetcher has left to other consumers. The broker
        hides the message from all consumers until that time.
        """
        self._warn_at = -math.inf
        shared.passed_over.append(self._hidden_until)
        shared.source_is_drained.append(self._is_drained)

    def run(self) -> None:
        try:
            while not self._shutdown.wait_for_abort(0) and (self._dispatcher.jobs.taken or not self._shutdown.is_set()):
                self._round()
            self._dispatcher.collect(early=True)
            self._dispatcher.drop_waiting(lambda _: True)
        finally:
            self._leave_group()
        self._link.end()
        self._store.wake()

    def store_failures(self) -> None:
        self._store.run(self.ended.wait)

    def _is_drained(self) -> bool:
        """Return whether the broker has no message left for this sink, or False during an outage. Thread-safe."""
        if self._dispatcher.jobs.messages:
            return False
        source = cast(Consumable, self._broker).source(self._settings.subscription, Owner())
        try:
            lag = source.lag()
            hidden_until = [until for heap in self._shared.passed_over for until in heap.copy()]
            if not 0 < lag <= len(hidden_until):
                return not lag
            # The lag may consist only of hidden messages that were left to other consumers. A hidden message is surely
            # included in the lag only if it stays hidden for the whole call of `lag`. So measure the lag again. The
            # second call is quick, because the source is already connected.
            lag = source.lag()
            now = time.monotonic()
            return lag <= sum(until > now for until in hidden_until)
        except SinkUnavailable:
            return False
        finally:
            source.close()

    def _round(self) -> None:
        self._wake.clear()
        dispatcher = self._dispatcher
        dispatcher.collect()
        dispatcher.take_over_long_jobs()
        may_start = self._link.is_open and not self._is_paused()
        is_dispatching = self._shutdown.is_set() or (may_start and time.monotonic() >= dispatcher.start_at)
        if is_dispatching:
            scheduled_lanes = dispatcher.dispatch()
            if scheduled_lanes < min(self._last_capacity, self._received_count):
                self._unscheduled_count = self._received_count - scheduled_lanes
            self._received_count = 0
        if dispatcher.jobs.taken or (may_start and not self._shutdown.is_set()):
            delay_s = dispatcher.jobs.delayed_until - time.monotonic() if is_dispatching else math.inf
            max_records = self._fetch_limit() if may_start and not self._shutdown.is_set() else 0
            self._fetch(max_records, max(delay_s, 0.0))
        else:
            # Leave the group, so that other consumers get the records, and an operator can rewind the group.
            dispatcher.drop_waiting(lambda _: True)
            self._leave_group()
            self._set_broker_error(None)
            self._shutdown.wait(BUSY_WAIT_S if not self._is_paused() else IDLE_WAIT_S)

    def _leave_group(self) -> None:
        expect_progress_within(3 * self._broker.config.send_timeout)
        self._source.close()
        self._dispatcher.forget()

    def _wind_down(self, leases: Collection[BrokerLease]) -> None:
        for lease in leases:
            lease.is_ending = True
        # The wait must be short, because the other leases are not renewed meanwhile.
        deadline = time.monotonic() + min(self._settings.send_timeout, self._settings.lease / 3)
        while time.monotonic() < deadline and any(job.record.lease.is_ending for job in self._dispatcher.jobs.taken):
            self._wake.wait(BUSY_WAIT_S)
            self._wake.clear()
            self._dispatcher.collect()
            self._dispatcher.take_over_long_jobs()
        self._dispatcher.drop_waiting(lambda lease: lease.is_ending)

    # Fetch.

    def _fetch_limit(self) -> int:
        settings = self._settings
        fetched_jobs = self._dispatcher.jobs
        self._dispatcher.is_full = False
        if fetched_jobs.has_ready:
            return 0
        capacity = self._scheduler.fetch_capacity(self._feed)
        if not capacity:
            return 0
        stuck_sizes = [len(job.message.data) for job in self._scheduler.stuck_jobs(self._feed)]
        size = fetched_jobs.size - sum(stuck_sizes)
        messages = fetched_jobs.messages - len(stuck_sizes)
        free_bytes = MAX_BATCHES * settings.batch_bytes - size
        limit_by_bytes = math.ceil(free_bytes / self._record_bytes)
        limit_by_memory = max(0, min(2 * settings.batch_messages - messages, limit_by_bytes))
        self._last_capacity = capacity
        self._dispatcher.is_full = not limit_by_memory
        return min(capacity + 2 * self._unscheduled_count, limit_by_memory)

    def _fetch(self, max_records: int, max_wait_s: float) -> None:
        if self._dispatcher.jobs.taken and (max_records or self._dispatcher.is_full):
            default_wait_s = BUSY_WAIT_S
        else:
            default_wait_s = IDLE_WAIT_S
        wait_s = min(default_wait_s, max_wait_s, self._scheduler.until_due(self._feed))
        if (now := time.monotonic()) < self._fetch_at:
            self._wake.wait(min(wait_s, self._fetch_at - now))
            return
        expect_progress_within(3 * self._broker.config.send_timeout)
        try:
            records = self._source.fetch(max_records, 0.0 if self._wake.is_set() else wait_s)
        except SinkUnavailable as error:
            self._set_broker_error(sanitize(error.reason))
            self._fetch_at = time.monotonic() + self._backoff.next()
            # Replace the broker's client from time to time, because a client reads files, such as a certificate, only
            # when it is made. Do not replace it while jobs are under way, because they would lose their leases.
            if not self._dispatcher.jobs.taken and self._reconnect_timer.fire():
                self._leave_group()
            return
        self._set_broker_error(None)
        self._backoff.reset()
        if records:
            self._admit(records)

    def _admit(self, records: Sequence[Record]) -> None:
        shadows: list[Record] = []
        unwanted_records: list[Record] = []
        wanted_records = []
        size = 0
        max_bytes = self._settings.message_bytes
        for record in records:
            message = record.message
            size += len(message.data)
            is_known = record.problem is None or record.is_foreign
            if is_known and SHADOW in message.headers:
                shadows.append(record)  # A shadow copy is simply acknowledged, because no consumer would run it.
                continue
            if is_known and not self._is_subscribed_kind(message.kind):
                unwanted_records.append(record)  # An unwanted record is left to other consumers.
                continue
            if len(message.data) > max_bytes:
                record.problem = record.problem or too_large(len(message.data), max_bytes)
            wanted_records.append(record)
        self._source.acknowledge(shadows)
        self._pass_over(unwanted_records)
        self._dispatcher.jobs.add(wanted_records)
        self._unscheduled_count = len(shadows) + len(unwanted_records)
        self._received_count = len(records)
        self._record_bytes = size // len(records) + 1
        if self._settings.ordered:
            for lease in {record.lease for record in wanted_records}:
                self._store.note_lease(lease)

    def _pass_over(self, records: Sequence[Record]) -> None:
        heap = self._hidden_until
        now = time.monotonic()
        while heap and heap[0] <= now:
            heappop(heap)
        for until in self._source.pass_over(records):
            heappush(heap, until)
        if records and heap and now >= self._warn_at:
            self._warn_at = now + WARNING_INTERVAL_S
            text = "messages of other kinds stay in the queue for another consumer: give each service its own queue"
            log.warning(text, code="messages_passed_over", sink=self.name, kind=records[0].message.kind)

    def _set_broker_error(self, problem: str | None) -> None:
        problems = self._shared.source_problems
        if problem is not None:
            if self not in problems:
                self._reconnect_timer.restart()
                log.warning("broker cannot be read", code="source_unavailable", sink=self.name, reason=problem)
            problems[self] = f'the broker of sink "{self._broker.config.name}" cannot be read: {problem}'
        elif problems.pop(self, None):
            log.info("broker can be read again", code="source_recovered", sink=self.name)
