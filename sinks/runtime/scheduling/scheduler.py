"""The scheduler: it keeps the order of each lane and the limits of each destination, and starts a sink's calls.

Jobs come from one feed, or from two: the outbox and a broker. Each feed's owner adds jobs, and collects those that have
ended, in one thread. A call that ends starts the next, in the thread that reports the end. So a job never waits for an
owner, which may be busy with its source of messages.
"""

import asyncio
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final

from sinks.base import DELIVERED, Defer, Message, Outcome
from sinks.contract.concurrency import (
    SMALL_SEND_BYTES,
    AmbiguousFailure,
    Call,
    Capacity,
    Concurrent,
    Failed,
    Origin,
    Result,
    count_failures,
)
from sinks.key_order import AFTER_FAILURE
from sinks.runtime.scheduling.failure_classifier import RECENT_S, FailureClassifier, RecentCalls
from sinks.runtime.scheduling.jobs import (
    CANCELLED,
    GATHER_S,
    PREFETCH_S,
    RESERVATION_S,
    Feed,
    ScheduledCall,
    ScheduledJob,
)

LOCK_POLL_S: Final = 0.0005
"""Seconds between attempts to get the scheduler's lock when a call ends."""


class _DeliveryRate:
    """An exponentially decaying count of the deliveries in roughly the last `PREFETCH_S` seconds.

    The count determines how many jobs are prefetched. Long calls get less weight, so that few jobs wait behind them.
    """

    __slots__ = ("_added_at", "_count")

    def __init__(self) -> None:
        self._count = self._added_at = 0.0

    def add(self, messages: int, seconds: float, now: float) -> None:
        weight = messages if seconds < PREFETCH_S else messages * PREFETCH_S / seconds
        self._count = self._count * math.exp((self._added_at - now) / PREFETCH_S) + weight
        self._added_at = now

    def count(self, now: float) -> int:
        return int(self._count * math.exp((self._added_at - now) / PREFETCH_S))


@dataclass(slots=True, eq=False)
class _Destination:
    """The load of one destination."""

    name: str | None
    capacity: Capacity
    recent: RecentCalls
    waiting: deque[ScheduledJob] = field(default_factory=deque)
    """The jobs that need only a slot."""
    running: int = 0
    """The number of its slots that are in use."""
    running_bytes: int = 0
    ambiguous_calls: list[ScheduledCall] = field(default_factory=list)
    """The failed calls that wait until the destination's other calls show whether it is down. They keep their slots, so
    that an outage costs only one round of calls.
    """
    is_halted: bool = False
    """True if no call may start until `collect` has released all waiting jobs, so that none overtakes another."""
    cause: Defer | None = None
    """The outcome that halted the destination. None if it was halted because its jobs may no longer start."""
    origin: Origin | None = None
    """The origin of the jobs in the destination's latest call."""
    message_bytes: int = 0
    """The mean size of the messages in its latest call."""
    full_since: float = math.inf
    """The `time.monotonic()` since which the destination has been short of slots; infinite while it has enough."""
    delivery_rate: _DeliveryRate = field(default_factory=_DeliveryRate)

    @property
    def is_full(self) -> bool:
        """True if its own limits allow no further call."""
        if self.running >= self.capacity.calls_per_destination:
            return True
        next_bytes = len(self.waiting[0].message.data) if self.waiting else self.message_bytes
        return self.running > 0 and self.running_bytes + next_bytes > self.recent.byte_limit

    def adapt_byte_limit(self, call: ScheduledCall, *, is_accepted: bool) -> None:
        """Adapt `byte_limit` to a call that has just ended. On a narrow link, concurrent calls can all time out."""
        recent = self.recent
        is_slow = call.ended - call.started > self.capacity.timeout_s / 2
        if is_accepted:
            recent.byte_limit += call.size / (50 if is_slow else 4)
            if recent.is_limit_tentative:
                recent.byte_limit = math.inf
                recent.is_limit_tentative = False
                recent.limit_removed_at = call.ended
            return
        has_timed_out = is_slow and any(isinstance(result, AmbiguousFailure | Failed) for result in call.results)
        can_send_less = self.running_bytes > max(SMALL_SEND_BYTES, len(call.messages[0].data))
        # If a later call has succeeded, the link is not the cause.
        if has_timed_out and can_send_less and recent.accepted_start <= call.started:
            if recent.byte_limit > 2 * self.running_bytes:
                # A hang looks like a narrow link. But on such a link, calls time out as soon as the limit is gone.
                recent.is_limit_tentative = recent.accepted_start >= recent.limit_removed_at + self.capacity.timeout_s
            recent.byte_limit = min(recent.byte_limit, max(SMALL_SEND_BYTES, self.running_bytes / 4))


class Scheduler:
    """The running and waiting jobs of one instance of a sink.

    Args:
        sink: returns that instance, which its owner may replace.
        messages: the limit on the running jobs plus one feed's jobs that wait for a slot. The same limit applies
            separately to a feed's jobs that wait behind another job of their lane.
        size: a limit on the bytes of the running calls, in a sink with several destinations. Beyond it, a destination
            gets a slot only if it has no running call.
    """

    def __init__(
        self, sink: Callable[[], Concurrent], classifier: FailureClassifier, messages: int, size: float
    ) -> None:
        self._sink = sink
        self._classifier = classifier
        self._max_jobs = messages
        self._max_bytes = size
        self._lock = threading.Lock()
        self._thread_state = threading.local()
        self._destinations: dict[str | None, _Destination] = {}
        self._startable: dict[_Destination, None] = {}
        """The destinations that may have a waiting job and a free slot of their own."""
        self._calls: dict[ScheduledCall, list[ScheduledJob]] = {}
        """The calls that have started and are not closed, oldest first, with their jobs."""
        self._stuck_calls: set[ScheduledCall] = set()
        """The calls of stuck jobs. They are still in `_calls`, but have released their slots."""
        self._used_slots = self._running_jobs = self._running_bytes = 0
        """The number of slots in use, the number of jobs in them, and the bytes of those jobs."""
        self._delivery_rate = _DeliveryRate()
        self._feeds: list[Feed] = []
        self._last_served_feed: Feed | None = None
        """The feed whose job got the latest slot. If all slots are in use, the other feed gets the next."""

    def new_feed(self, on_due: Callable[[], None]) -> Feed:
        """Return a further feed. `on_due` is called from any thread when its `until_due` has become shorter."""
        feed = Feed(on_due)
        self._feeds.append(feed)
        return feed

    # Methods for the owner of a feed.

    def fetch_capacity(
        self, feed: Feed, *, ahead_s: float = PREFETCH_S, slow: Collection[str] = (), top_up: bool = False
    ) -> int:
        """Return how many jobs to fetch now: enough for the free slots, and enough to keep the slots busy for `ahead_s`
        seconds. The waiting jobs of `slow` destinations do not count, because they cannot fill other slots.

        To save round trips, the prefetch is refilled only when it is half empty. `top_up` always refills it, and is
        meant for a fetch that needs no extra round trip. While all slots are in use, the feeds take turns.
        """
        capacity = self._sink().capacity()
        with self._lock:
            job_allowance = self._max_jobs - self._running_jobs
            waiting = feed.waiting - sum(len(self._destinations[name].waiting) for name in slow)
            if capacity.messages > 1 and capacity.has_contention:
                prefetch_count = job_allowance  # Only a large fetch fills the calls of many destinations.
            else:
                prefetch_count = min(
                    int(self._delivery_rate.count(time.monotonic()) * ahead_s / PREFETCH_S), job_allowance
                )
            demand = (capacity.calls - self._used_slots) * capacity.messages
            if top_up or waiting <= prefetch_count // 2:
                demand += prefetch_count
            if (reserver := self._reserver()) is not None:
                demand = self.free_slots()
                if reserver is not feed:
                    demand -= 1
                elif demand <= 0:
                    feed.reserved_until = time.monotonic() + RESERVATION_S
            min_count = 1 if self._has_turn(feed) else 0
            fetch_count = max(min_count, min(demand - waiting, job_allowance - feed.waiting))
            feed.wants_capacity = not fetch_count and len(self._feeds) > 1
            return fetch_count

    def slots(self) -> int:
        return self._sink().capacity().calls

    def usage(self) -> tuple[int, int, int]:
        """Return the slots in use, the slots that one destination may use, and the jobs that wait in their lanes."""
        capacity = self._sink().capacity()
        return (
            self._used_slots,
            min(capacity.calls, capacity.calls_per_destination),
            sum(feed.behind for feed in self._feeds),
        )

    def free_slots(self) -> int:
        """Return the number of further jobs that would start at once."""
        return self.slots() - self._used_slots - sum(feed.waiting for feed in self._feeds)

    def reserve_slot(self, feed: Feed) -> None:
        """Keep one slot free for this feed until it next adds jobs. No feed fetches ahead meanwhile."""
        feed.reserved_until = time.monotonic() + RESERVATION_S

    def space(self, feed: Feed) -> int:
        """Return how many jobs may be added now, whether or not slots are free for them."""
        return max(0, self._max_jobs - self._running_jobs - feed.waiting)

    def add(self, feed: Feed, lanes: Sequence[ScheduledJob]) -> None:
        """Add lanes of one origin, each given by its first job, and start as many calls as there are free slots."""
        with self._lock:
            for job in lanes:
                job.feed = feed
                job.origin.unstarted += 1
                if job.next is not None:
                    self._admit_followers(job)
                self._enqueue(job)
            feed.origins.update(job.origin for job in lanes[:1])
            feed.low_water += len(lanes) // 2
            feed.reserved_until = 0.0
            now = time.monotonic()
            calls = self._next_calls(now)
            self._note_congestion(now)
            due_feeds = self._newly_due(besides=feed)
        self._wake_and_start(due_feeds, calls)

    def until_due(self, feed: Feed) -> float:
        """Return the seconds after which `collect` should be called."""
        with self._lock:
            feed.announced = feed.due_at()
            due_at = min([feed.announced, *(origin.start_by for origin in feed.origins if origin.unstarted)])
            return max(0.0, due_at - time.monotonic())

    def collect(self, feed: Feed, *, early: bool = False) -> list[ScheduledJob]:
        """Return the feed's ended and released jobs, with each lane's jobs in order. Unless `early` is true, delivered
        jobs are held back briefly, so that more of them share a settle.
        """
        with self._lock:
            now = time.monotonic()
            feed.origins = {origin for origin in feed.origins if origin.unstarted}
            overdue_origins = {origin for origin in feed.origins if _is_overdue(origin, now)}
            if overdue_origins and feed.behind:
                self._release_overdue_followers(overdue_origins)
            for destination in list(self._destinations.values()):
                if not destination.capacity.has_contention:
                    capacity = self._capacity(destination.name)
                    if destination.capacity != capacity:
                        destination.capacity = capacity
                        self._startable[destination] = None
                if destination.ambiguous_calls and now >= destination.ambiguous_calls[0].ended + RECENT_S:
                    self._close_ambiguous(destination)
                if destination.is_halted or (
                    overdue_origins and any(job.origin in overdue_origins for job in destination.waiting)
                ):
                    self._release_waiting(destination)
            calls = self._next_calls(now)
            self._note_congestion(now)
            ended_jobs: list[ScheduledJob] = []
            if early or now >= feed.due_at():
                ended_jobs, feed.ended = feed.ended, ended_jobs
                feed.first_end = math.inf
                feed.low_water = feed.waiting // 2
                failure_times = (
                    destination.ambiguous_calls[0].ended
                    for destination in self._destinations.values()
                    if destination.ambiguous_calls
                )
                feed.collect_at = min(failure_times, default=math.inf) + RECENT_S
            due_feeds = self._newly_due(besides=feed)
        self._wake_and_start(due_feeds, calls)
        return ended_jobs

    def withdraw(self, feed: Feed) -> None:
        """Keep the feed's waiting jobs from starting. `collect` releases them."""
        with self._lock:
            for origin in feed.origins:
                origin.start_by = -math.inf

    def transfer(self, job: ScheduledJob, call: ScheduledCall, feed: Feed, origin: Origin, message: Message) -> None:
        """Pass a started job to another feed, with a new `message` and `origin`. That feed collects the job, even if it
        has ended already. The rest of its lane is released.
        """
        with self._lock:
            self._release_followers(job, None)
            if job in job.feed.ended:
                job.feed.ended.remove(job)
            job.feed = feed
            job.origin = origin
            job.message = message
            # Other threads read these two fields without the lock, so nothing may run between their changes.
            call.origin, call.messages = origin, [message]
            if call not in self._calls:
                feed.return_now(job)
        feed.on_due()

    def oldest_call(self, feed: Feed) -> ScheduledCall | None:
        with self._lock:
            return next((call for call, jobs in self._calls.items() if jobs[0].feed is feed), None)

    def old_calls(self, started_before: float) -> dict[ScheduledCall, ScheduledJob]:
        """Return the running calls that started before this `time.monotonic()`, each with its first job."""
        with self._lock:
            calls = takewhile(lambda call: call.started < started_before, self._calls)
            return {call: self._calls[call][0] for call in calls if not call.ended}

    def stuck_jobs(self, feed: Feed) -> list[ScheduledJob]:
        """Return the feed's stuck jobs.

        Their calls have released their slots and may never end, so do not wait for them.
        """
        if not self._stuck_calls:
            return []
        with self._lock:
            return [job for call in self._stuck_calls for job in self._calls[call] if job.feed is feed]

    def slow_destinations(self, full_s: float, extra_names: Collection[str]) -> dict[str, int]:
        """Return the remaining capacity, in jobs, of each slow destination and each destination in `extra_names`.

        A destination is slow if it has been short of slots for `full_s` seconds, and the sink delivers fewer than
        `_max_jobs` jobs per second. A faster sink has no slow destinations, because it delivers the overflow about as
        quickly as the worker could park it.
        """
        with self._lock:
            now = time.monotonic()
            destinations = [self._destination(name) for name in extra_names]
            if self._delivery_rate.count(now) < PREFETCH_S * self._max_jobs:
                destinations += [
                    destination for destination in self._destinations.values() if destination.full_since <= now - full_s
                ]
            return {
                destination.name: self._remaining_capacity(destination, now)
                for destination in destinations
                if destination.name is not None
            }

    # Methods for an operator's cancel. Any thread may call them.

    @property
    def can_cancel(self) -> bool:
        return type(self._sink()).stop is not Concurrent.stop

    def cancel(self, call: ScheduledCall) -> None:
        """Stop a call. Unless it succeeds anyway, its jobs are released with the cause `CANCELLED`."""
        call.is_cancelled = True
        self._sink().stop(call)

    # The feeds.

    def _has_turn(self, feed: Feed) -> bool:
        """Return whether a feed may queue a job for the next slot, because another feed has had the last one."""
        return not feed.waiting and self._last_served_feed not in (feed, None) and self._reserver() is None

    def _reserver(self) -> Feed | None:
        return next(
            (feed for feed in self._feeds if feed.reserved_until and time.monotonic() < feed.reserved_until), None
        )

    def _newly_due(self, *, besides: Feed | None = None, has_free_slot: bool = False) -> list[Feed]:
        """Return the feeds whose owners have to be told that they should collect sooner."""
        due_feeds = []
        for feed in self._feeds:
            if feed.wants_capacity and ((has_free_slot and not feed.ended) or self._has_turn(feed)):
                feed.wants_capacity = False
                feed.collect_at = 0.0
            if feed is besides:
                continue
            due_at = feed.due_at()
            if due_at < feed.announced:
                feed.announced = due_at
                due_feeds.append(feed)
        return due_feeds

    def _wake_and_start(self, due_feeds: list[Feed], calls: list[ScheduledCall]) -> None:
        """Wake the owners of the `due` feeds, and start the calls. The caller must have released the lock."""
        for feed in due_feeds:
            feed.on_due()
        if calls:
            self._start(calls)

    # The lifecycle of a job: waiting, starting and ending.

    def _admit_followers(self, job: ScheduledJob) -> None:
        feed = job.feed
        while (next_job := job.next) is not None:
            if feed.behind >= self._max_jobs:
                job.next = None
                for overflow_job in next_job.lane():
                    overflow_job.next = overflow_job.outcome = None
                    feed.return_now(overflow_job)
                return
            feed.behind += 1
            next_job.feed = feed
            job.origin.unstarted += 1
            job = next_job

    def _enqueue(self, job: ScheduledJob | None) -> None:
        while job is not None and job.outcome is not None:
            job.origin.unstarted -= 1
            job.feed.return_now(job)
            job = self._pop_follower(job, lane_continues=job.outcome == DELIVERED)
        if job is not None:
            destination = self._destinations.get(job.destination) or self._destination(job.destination)
            if destination.capacity.keeps_order and job.origin is destination.origin:
                destination.waiting.appendleft(job)
            else:
                destination.waiting.append(job)
            job.feed.waiting += 1
            self._startable[destination] = None

    def _next_calls(self, now: float) -> list[ScheduledCall]:
        """Give each free slot to the destination with the fewest running calls. Return the new calls, for `_start`."""
        calls = []
        while self._startable:
            destination = min(self._startable, key=_rank) if len(self._startable) > 1 else next(iter(self._startable))
            if destination.is_halted or not destination.waiting or destination.is_full:
                del self._startable[destination]
            elif self._is_crowded_out(destination):
                break
            elif (
                destination.capacity.keeps_order
                and destination.running
                and destination.waiting[0].origin is not destination.origin
            ):
                del self._startable[destination]
            elif _is_overdue(destination.waiting[0].origin, now):
                self._halt(destination, destination.cause)
            else:
                calls.append(self._create_call(destination, now))
        return calls

    def _create_call(self, destination: _Destination, now: float) -> ScheduledCall:
        job = destination.waiting.popleft()
        job.feed.waiting -= 1
        self._last_served_feed = job.feed
        jobs = [job]
        messages = [job.message]
        origin = job.origin
        size = len(job.message.data)
        if destination.capacity.messages > 1:
            size = self._fill_call(jobs, destination, size)
            messages = [job.message for job in jobs]
        call = ScheduledCall(messages, destination.name, origin, self._end, size, now, on_stuck=self._release_slot)
        self._calls[call] = jobs
        origin.unstarted -= len(jobs)
        destination.origin = origin
        destination.message_bytes = size // len(jobs)
        self._count_slot(call, destination, 1)
        return call

    def _count_slot(self, call: ScheduledCall, destination: _Destination, change: int) -> None:
        """Add a call to the load with a `change` of 1, or take it off with -1."""
        destination.running += change
        destination.running_bytes += change * call.size
        if not destination.capacity.is_apart:
            self._used_slots += change
        self._running_jobs += change * len(call.messages)
        self._running_bytes += change * call.size

    def _release_slot(self, call: Call) -> None:
        with self._lock:
            if not isinstance(call, ScheduledCall) or call.ended or call in self._stuck_calls:
                return
            destination = self._destinations[call.destination]
            self._stuck_calls.add(call)
            self._count_slot(call, destination, -1)
            self._startable[destination] = None
            self._calls[call][0].feed.collect_at = 0.0
            due_feeds = self._newly_due(has_free_slot=True)
        self._wake_and_start(due_feeds, [])

    def _fill_call(self, jobs: list[ScheduledJob], destination: _Destination, size: int) -> int:
        """Append jobs to `jobs` until the call is full. Return the call's total bytes."""
        capacity = destination.capacity
        max_bytes = min(capacity.call_bytes, destination.recent.byte_limit - destination.running_bytes)
        while len(jobs) < capacity.messages:
            follower = jobs[-1].next if capacity.keeps_order else None
            job = follower or (destination.waiting[0] if destination.waiting else None)
            if job is None or job.origin is not jobs[0].origin or job.destination != destination.name:
                break
            if size + len(job.message.data) > max_bytes or job.outcome is not None:
                break
            if follower is None:
                destination.waiting.popleft()
                job.feed.waiting -= 1
            else:
                self._pop_follower(jobs[-1], lane_continues=True)
            jobs.append(job)
            size += len(job.message.data)
        return size

    def _start(self, calls: list[ScheduledCall]) -> None:
        # A call may end inside `start`, and begin others. This loop starts them, because recursion could overflow.
        state = self._thread_state.__dict__
        if (pending_calls := state.get("calls")) is not None:
            pending_calls += calls
            return
        state["calls"] = calls
        try:
            for call in calls:
                try:
                    self._sink().start(call)
                except BaseException as error:  # noqa: BLE001 - no message may stop the relay
                    call.fail(error)
        finally:
            state["calls"] = None

    def _end(self, call: Call, results: Sequence[Result]) -> None:
        if not self._lock.acquire(blocking=False):
            _acquire_without_convoy(self._lock)
        try:
            if not isinstance(call, ScheduledCall) or call.ended:
                return
            if call in self._stuck_calls:  # Count its slot again, because `_close` frees one.
                self._stuck_calls.remove(call)
                self._count_slot(call, self._destination(call.destination), 1)
            now = time.monotonic()
            destination = self._destinations[call.destination]
            call.ended = now
            call.results = results
            if is_accepted := DELIVERED in results:
                self._classifier.accepted(destination.recent, call.started, now)
            destination.adapt_byte_limit(call, is_accepted=is_accepted)
            if not is_accepted and any(isinstance(result, AmbiguousFailure) and result.outage for result in results):
                destination.recent.failures += 1
                destination.ambiguous_calls.append(call)
                owner = self._calls[call][0].feed
                owner.collect_at = min(owner.collect_at, now + RECENT_S)
            else:
                self._close(call, destination)
            if destination.ambiguous_calls and (is_accepted or len(destination.ambiguous_calls) == destination.running):
                self._close_ambiguous(destination)
            calls = self._next_calls(now)
            for feed in self._feeds:
                if feed.ended and now < feed.first_end:
                    feed.first_end = now
                if feed.ended and not calls:
                    feed.collect_at = min(feed.collect_at, now + GATHER_S if self._calls else 0.0)
            due_feeds = self._newly_due(has_free_slot=not calls)
        finally:
            self._lock.release()
        self._wake_and_start(due_feeds, calls)

    def _close(self, call: ScheduledCall, destination: _Destination) -> None:
        """Free a call's slot, give its jobs their outcomes, and let their lanes go on."""
        jobs = self._calls.pop(call)
        self._count_slot(call, destination, -1)
        delivered = 0
        for position, job in enumerate(jobs):
            result = call.results[position]
            job.call = call
            if result is DELIVERED:
                job.outcome = DELIVERED
                delivered += 1
            elif call.is_cancelled:
                job.call = None
                job.cause = CANCELLED
            else:
                job.outcome = self._classifier.outcome(result, job.message.id, destination.name, call.started)
                job.feed.collect_at = 0.0
                self._note_failure(destination, job.outcome)
            job.feed.ended.append(job)
            if job.next is not None:
                self._enqueue(
                    self._pop_follower(job, lane_continues=job.outcome == DELIVERED or destination.capacity.keeps_order)
                )
        call.failures = count_failures(call.results) if delivered < len(jobs) else 0
        call.results = ()
        self._delivery_rate.add(delivered, call.ended - call.started, call.ended)
        if destination.capacity.has_contention:
            destination.delivery_rate.add(delivered, call.ended - call.started, call.ended)
        if destination.capacity.messages > 1:  # Sinks with several messages in a call adjust their limits as they go.
            destination.capacity = self._capacity(destination.name)
        self._startable[destination] = None

    def _close_ambiguous(self, destination: _Destination) -> None:
        while destination.ambiguous_calls:
            self._close(destination.ambiguous_calls.pop(0), destination)

    def _note_failure(self, destination: _Destination, outcome: Outcome) -> None:
        if isinstance(outcome, Defer) and outcome.destination in (None, destination.name):
            destination.recent.accepted_end = -math.inf
            affected_destinations = [destination] if outcome.destination else self._destinations.values()
            for affected_destination in affected_destinations:
                self._halt(affected_destination, outcome)

    def _halt(self, destination: _Destination, cause: Defer | None) -> None:
        destination.is_halted = True
        destination.cause = cause
        # Any feed's `collect` ends the halt. Wake all owners, because one of them may be busy.
        for feed in self._feeds:
            feed.collect_at = 0.0

    def _pop_follower(self, job: ScheduledJob, *, lane_continues: bool) -> ScheduledJob | None:
        """Detach and return the next job of the lane. If the lane does not continue, release its remaining jobs."""
        if not lane_continues:
            self._release_followers(job, AFTER_FAILURE)
        next_job, job.next = job.next, None
        if next_job is not None:
            job.feed.behind -= 1
        return next_job

    def _release_waiting(self, destination: _Destination) -> None:
        while destination.waiting:
            job = destination.waiting.popleft()
            job.feed.waiting -= 1
            self._release_job(job, destination.cause)
            self._release_followers(job, destination.cause)
        if destination.capacity.keeps_order:
            for call, jobs in self._calls.items():
                if call.destination == destination.name:
                    for job in jobs:
                        self._release_followers(job, destination.cause)
        destination.is_halted = False
        destination.cause = None

    def _release_overdue_followers(self, overdue_origins: Collection[Origin]) -> None:
        """Release the jobs that wait behind a running job of these origins."""
        for jobs in self._calls.values():
            for job in jobs:
                if job.origin in overdue_origins and job.next is not None:
                    self._release_followers(job, None)
                    # The lane may continue among the waiting jobs of a later origin, which must not overtake.
                    destination = self._destination(job.destination)
                    if destination.capacity.keeps_order:
                        destination.is_halted = True

    def _release_followers(self, job: ScheduledJob, cause: Outcome | None) -> None:
        next_job, job.next = job.next, None
        if next_job is None:
            return
        for follower in next_job.lane():
            job.feed.behind -= 1
            follower.next = None
            self._release_job(follower, cause)

    def _release_job(self, job: ScheduledJob, cause: Outcome | None) -> None:
        job.outcome = None
        job.cause = cause
        job.origin.unstarted -= 1
        job.feed.return_now(job)

    # The limits of destinations.

    def _destination(self, name: str | None) -> _Destination:
        if name not in self._destinations:
            self._destinations[name] = _Destination(name, self._capacity(name), self._classifier.recent(name))
        return self._destinations[name]

    def _capacity(self, name: str | None) -> Capacity:
        capacity = self._sink().capacity(name)
        if capacity.has_contention and capacity.calls > self._max_jobs:
            return capacity._replace(calls=self._max_jobs, reserved=self._max_jobs // 4)
        return capacity

    def _is_crowded_out(self, destination: _Destination) -> bool:
        """Return whether the limits of the whole sink leave this destination no further slot."""
        capacity = destination.capacity
        if capacity.is_apart:
            return False
        if not (destination.running and capacity.has_contention):
            return self._used_slots >= capacity.calls
        return self._used_slots >= capacity.calls - capacity.reserved or self._running_bytes >= self._max_bytes

    def _note_congestion(self, now: float) -> None:
        """Note since when each destination is short of slots, and forget the idle ones."""
        for destination in list(self._destinations.values()):
            capacity = destination.capacity
            if destination.running and (destination.is_full or self._is_crowded_out(destination)):
                if capacity.has_contention and not capacity.keeps_order:
                    destination.full_since = min(destination.full_since, now)
            elif not (
                destination.running
                or destination.waiting
                or destination.is_halted
                or destination.delivery_rate.count(now)
            ):
                del self._destinations[destination.name]
            elif not destination.running or (
                not destination.waiting and 2 * destination.running < capacity.calls_per_destination
            ):
                destination.full_since = math.inf

    def _remaining_capacity(self, destination: _Destination, now: float) -> int:
        free_capacity = (
            0
            if self._is_crowded_out(destination)
            else (destination.capacity.calls_per_destination - destination.running) * destination.capacity.messages
        )
        free_bytes = min(
            self._max_bytes - self._running_bytes, destination.recent.byte_limit - destination.running_bytes
        )
        jobs_within_bytes = free_bytes / max(destination.message_bytes, 1)
        # An idle destination has room for at least one job, because only the end of a call unparks more.
        min_room = 0 if destination.running else 1
        room = max(min(free_capacity + destination.delivery_rate.count(now), jobs_within_bytes), min_room)
        return int(room) - len(destination.waiting)


def _acquire_without_convoy(lock: threading.Lock) -> None:
    """Poll for a lock, except on an event loop, which must not sleep.

    A thread that blocks in `acquire` receives the lock while it still waits for the GIL. The thread that has the GIL
    then blocks on the lock when its own call ends, and so on. In such a lock convoy, almost every quick call costs a
    thread switch.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        while not lock.acquire(blocking=False):
            time.sleep(LOCK_POLL_S)
    else:
        lock.acquire()


def _rank(destination: _Destination) -> tuple[bool, int, int]:
    return (
        not destination.capacity.is_apart,
        destination.running,
        destination.waiting[0].message.id if destination.waiting else 0,
    )


def _is_overdue(origin: Origin, now: float) -> bool:
    return now >= origin.start_by or origin.cancellation.lost() or origin.cancellation.stopping()
