"""The scheduler: it keeps the order of each lane and the limits of each destination, and starts a sink's calls.

Jobs come from one feed, or from two: the outbox and a broker. Each feed's owner adds jobs, and collects those that have
ended, in one thread. A call that ends starts the next, in the thread that reports the end. So a job never waits for an
owner, which may be busy with its source of messages.
"""

from __future__ import annotations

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
    Call,
    Capacity,
    Concurrent,
    Doubt,
    Failed,
    Origin,
    Result,
    count_failures,
)
from sinks.key_order import AFTER_FAILURE
from sinks.runtime.scheduling.jobs import (
    CANCELLED,
    GATHER_S,
    PREFETCH_S,
    RESERVATION_S,
    Feed,
    ScheduledCall,
    ScheduledJob,
)
from sinks.runtime.scheduling.judge import RECENT_S, Judge, RecentCalls

LOCK_POLL_S: Final = 0.0005
"""Seconds between the tries of an ended call to get the scheduler's lock."""


class _Pace:
    """Counts the deliveries of about the last `PREFETCH_S`. Long calls count less, so that few are fetched ahead."""

    __slots__ = ("_at", "_count")

    def __init__(self) -> None:
        self._count = self._at = 0.0

    def add(self, messages: int, seconds: float, now: float) -> None:
        weight = messages if seconds < PREFETCH_S else messages * PREFETCH_S / seconds
        self._count, self._at = self._count * math.exp((self._at - now) / PREFETCH_S) + weight, now

    def count(self, now: float) -> int:
        return int(self._count * math.exp((self._at - now) / PREFETCH_S))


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
    doubted: list[ScheduledCall] = field(default_factory=list)
    """The failed calls that wait until the destination's other calls show whether it is down. They keep their slots, so
    that an outage costs only one round of calls.
    """
    is_halted: bool = False
    """True if no call may start until `collect` has given back all waiting jobs, so that none overtakes another."""
    cause: Defer | None = None
    """The outcome that halted the destination; None if its jobs were overdue."""
    origin: Origin | None = None
    """The origin of the jobs in the destination's latest call."""
    message_bytes: int = 0
    """The mean size of the messages in its latest call."""
    full_since: float = math.inf
    """The `time.monotonic()` since which it has been short of slots; infinite if it is not."""
    pace: _Pace = field(default_factory=_Pace)

    @property
    def is_full(self) -> bool:
        """True if its own limits allow no further call."""
        if self.running >= self.capacity.calls_each:
            return True
        next_bytes = len(self.waiting[0].message.data) if self.waiting else self.message_bytes
        return self.running > 0 and self.running_bytes + next_bytes > self.recent.byte_limit

    def adapt_byte_limit(self, call: ScheduledCall, *, is_accepted: bool) -> None:
        """Adapt `byte_limit` to a call that has just ended. On a narrow link, concurrent calls can all time out."""
        recent, is_slow = self.recent, call.ended - call.started > self.capacity.timeout_s / 2
        if is_accepted:
            recent.byte_limit += call.size / (50 if is_slow else 4)
            return
        has_timed_out = is_slow and any(isinstance(result, Doubt | Failed) for result in call.results)
        can_send_less = self.running_bytes > max(SMALL_SEND_BYTES, len(call.messages[0].data))
        # If a later call has succeeded, the link is not the cause.
        if has_timed_out and can_send_less and recent.accepted_start <= call.started:
            recent.byte_limit = min(recent.byte_limit, max(SMALL_SEND_BYTES, self.running_bytes / 4))


class Scheduler:
    """The running and waiting jobs of one instance of a sink.

    Args:
        sink: returns that instance, which its owner may replace.
        messages: the most jobs that run, or wait for a slot in one feed. As many again may wait behind them in lanes.
        size: a limit on the bytes of the running calls, in a sink with several destinations. Beyond it, a destination
            gets a slot only if it has no running call.
    """

    def __init__(self, sink: Callable[[], Concurrent], judge: Judge, messages: int, size: float) -> None:
        self._sink = sink
        self._judge = judge
        self._most_messages = messages
        self._most_bytes = size
        self._lock = threading.Lock()
        self._starting = threading.local()
        self._destinations: dict[str | None, _Destination] = {}
        self._startable: dict[_Destination, None] = {}
        """The destinations that may have a waiting job and a free slot of their own."""
        self._calls: dict[ScheduledCall, list[ScheduledJob]] = {}
        """The calls that have started and are not closed, oldest first, with their jobs."""
        self._stuck_calls: set[ScheduledCall] = set()
        """The calls of stuck jobs. They are still in `_calls`, but have released their slots."""
        self._slots = self._running = self._running_bytes = 0
        """The number of slots in use, the number of jobs in them, and the bytes of those jobs."""
        self._pace = _Pace()
        self._feeds: list[Feed] = []
        self._latest: Feed | None = None
        """The feed whose job got the latest slot. If all slots are in use, the other feed gets the next."""

    def new_feed(self, on_due: Callable[[], None]) -> Feed:
        """Return a further feed. `on_due` is called from any thread when its `until_due` has become shorter."""
        self._feeds.append(feed := Feed(on_due))
        return feed

    # For the owner of a feed.

    def room(self, feed: Feed, *, ahead_s: float = PREFETCH_S, slow: Collection[str] = (), top_up: bool = False) -> int:
        """Return how many jobs to fetch now: enough for the free slots, and enough to keep the slots busy for `ahead_s`
        seconds. The waiting jobs of `slow` destinations do not count, because they cannot fill other slots.

        Jobs are fetched ahead only once half of those fetched ahead have started. With `top_up` they always are, which
        is for a fetch that costs no round trip of its own. While all slots are in use, the feeds take turns.
        """
        capacity = self._sink().capacity()
        with self._lock:
            left = self._most_messages - self._running
            waiting = feed.waiting - sum(len(self._destinations[name].waiting) for name in slow)
            if capacity.messages > 1 and capacity.has_rivals:
                ahead = left  # Only a large fetch fills the calls of many destinations.
            else:
                ahead = min(int(self._pace.count(time.monotonic()) * ahead_s / PREFETCH_S), left)
            wanted = (capacity.calls - self._slots) * capacity.messages
            wanted += ahead if top_up or waiting <= ahead // 2 else 0
            if (reserver := self._reserver()) is not None:
                wanted = self.free_slots() - (reserver is not feed)
                if reserver is feed and wanted <= 0:
                    feed.reserved_until = time.monotonic() + RESERVATION_S
            room = max(int(self._has_turn(feed)), min(wanted - waiting, left - feed.waiting))
            feed.wants_room = not room and len(self._feeds) > 1
            return room

    def slots(self) -> int:
        return self._sink().capacity().calls

    def usage(self) -> tuple[int, int, int]:
        """Return the slots in use, the slots that one destination may use, and the jobs that wait in their lanes."""
        capacity = self._sink().capacity()
        return self._slots, min(capacity.calls, capacity.calls_each), sum(feed.behind for feed in self._feeds)

    def free_slots(self) -> int:
        """Return the number of further jobs that would start at once."""
        return self.slots() - self._slots - sum(feed.waiting for feed in self._feeds)

    def reserve_slot(self, feed: Feed) -> None:
        """Keep one slot free for this feed until it next adds jobs. No feed fetches ahead meanwhile."""
        feed.reserved_until = time.monotonic() + RESERVATION_S

    def space(self, feed: Feed) -> int:
        """Return the most jobs that may be added now, whether or not slots are free for them."""
        return max(0, self._most_messages - self._running - feed.waiting)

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
            calls = self._next_calls(now := time.monotonic())
            self._note_congestion(now)
            due = self._newly_due(besides=feed)
        self._act(due, calls)

    def until_due(self, feed: Feed) -> float:
        """Return the seconds after which `collect` should be called."""
        with self._lock:
            feed.announced = feed.due_at()
            due = min([feed.announced, *(origin.start_by for origin in feed.origins if origin.unstarted)])
            return max(0.0, due - time.monotonic())

    def collect(self, feed: Feed, *, early: bool = False) -> list[ScheduledJob]:
        """Return the feed's jobs that have ended or are given back, those of a lane in their order. Delivered jobs are
        kept for a moment, so that more share a settle, unless the caller wants them `early`.
        """
        with self._lock:
            now = time.monotonic()
            feed.origins = {origin for origin in feed.origins if origin.unstarted}
            overdue = {origin for origin in feed.origins if _is_overdue(origin, now)}
            for jobs in self._calls.values() if overdue and feed.behind else ():
                for job in jobs:
                    if job.origin in overdue and job.next is not None:
                        self._give_back_followers(job, None)
                        # The lane may continue among the waiting jobs of a later origin, which must not overtake.
                        destination = self._destination(job.destination)
                        if destination.capacity.keeps_order:
                            destination.is_halted = True
            for one in list(self._destinations.values()):
                if not one.capacity.has_rivals and one.capacity != (capacity := self._capacity(one.name)):
                    one.capacity, self._startable[one] = capacity, None
                if one.doubted and now >= one.doubted[0].ended + RECENT_S:
                    self._close_doubted(one)
                if one.is_halted or (overdue and any(job.origin in overdue for job in one.waiting)):
                    self._give_back_waiting(one)
            calls = self._next_calls(now)
            self._note_congestion(now)
            ended: list[ScheduledJob] = []
            if early or now >= feed.due_at():
                ended, feed.ended, feed.first_end = feed.ended, ended, math.inf
                feed.low_water = feed.waiting // 2
                doubted = (one.doubted[0].ended for one in self._destinations.values() if one.doubted)
                feed.collect_at = min(doubted, default=math.inf) + RECENT_S
            due = self._newly_due(besides=feed)
        self._act(due, calls)
        return ended

    def withdraw(self, feed: Feed) -> None:
        """Keep the feed's waiting jobs from starting. `collect` gives them back."""
        with self._lock:
            for origin in feed.origins:
                origin.start_by = -math.inf

    def transfer(self, job: ScheduledJob, call: ScheduledCall, feed: Feed, origin: Origin, message: Message) -> None:
        """Pass a started job to another feed, with a new `message` and `origin`. That feed collects the job, even if it
        has ended already. The rest of its lane is given back.
        """
        with self._lock:
            self._give_back_followers(job, None)
            if job in job.feed.ended:
                job.feed.ended.remove(job)
            job.feed, job.origin, job.message = feed, origin, message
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
            old = takewhile(lambda call: call.started < started_before, self._calls)
            return {call: self._calls[call][0] for call in old if not call.ended}

    def stuck_jobs(self, feed: Feed) -> list[ScheduledJob]:
        """Return the feed's stuck jobs, whose calls have released their slots. Nothing may wait for them."""
        if not self._stuck_calls:
            return []
        with self._lock:
            return [job for call in self._stuck_calls for job in self._calls[call] if job.feed is feed]

    def slow_destinations(self, full_s: float, also: Collection[str]) -> dict[str, int]:
        """Return how many more jobs each slow destination has room for, and each of `also`.

        A destination is slow if it has been short of slots for `full_s`, and the sink delivers fewer than `messages`
        jobs a second. A faster sink works off the surplus about as quickly as the worker could park it.
        """
        with self._lock:
            now = time.monotonic()
            slow = [self._destination(name) for name in also]
            if self._pace.count(now) < PREFETCH_S * self._most_messages:
                slow += [one for one in self._destinations.values() if one.full_since <= now - full_s]
            return {one.name: self._room_of(one, now) for one in slow if one.name is not None}

    # For an operator, from any thread.

    @property
    def can_cancel(self) -> bool:
        return type(self._sink()).stop is not Concurrent.stop

    def cancel(self, call: ScheduledCall) -> None:
        """Stop a call. Unless it succeeds all the same, its jobs are given back with the cause `CANCELLED`."""
        call.is_cancelled = True
        self._sink().stop(call)

    # The feeds.

    def _has_turn(self, feed: Feed) -> bool:
        """Return whether a feed may queue a job for the next slot, because another feed has had the last one."""
        return not feed.waiting and self._latest not in (feed, None) and self._reserver() is None

    def _reserver(self) -> Feed | None:
        return next((one for one in self._feeds if one.reserved_until and time.monotonic() < one.reserved_until), None)

    def _newly_due(self, *, besides: Feed | None = None, has_free_slot: bool = False) -> list[Feed]:
        """Return the feeds whose owners have to be told that they should collect sooner."""
        due = []
        for feed in self._feeds:
            if feed.wants_room and ((has_free_slot and not feed.ended) or self._has_turn(feed)):
                feed.wants_room, feed.collect_at = False, 0.0
            if feed is not besides and (due_at := feed.due_at()) < feed.announced:
                feed.announced = due_at
                due.append(feed)
        return due

    def _act(self, due: list[Feed], calls: list[ScheduledCall]) -> None:
        """Wake the owners of the `due` feeds, and start the calls. The caller must have released the lock."""
        for feed in due:
            feed.on_due()
        if calls:
            self._start(calls)

    # The way of a job: it waits, starts, and ends.

    def _admit_followers(self, job: ScheduledJob) -> None:
        feed = job.feed
        while (following := job.next) is not None:
            if feed.behind >= self._most_messages:
                job.next = None
                for surplus in following.lane():
                    surplus.next = surplus.outcome = None
                    feed.return_now(surplus)
                return
            feed.behind += 1
            following.feed = feed
            job.origin.unstarted += 1
            job = following

    def _enqueue(self, job: ScheduledJob | None) -> None:
        while job is not None and job.outcome is not None:
            job.origin.unstarted -= 1
            job.feed.return_now(job)
            job = self._follower(job, goes_on=job.outcome == DELIVERED)
        if job is not None:
            one = self._destinations.get(job.destination) or self._destination(job.destination)
            if one.capacity.keeps_order and job.origin is one.origin:
                one.waiting.appendleft(job)
            else:
                one.waiting.append(job)
            job.feed.waiting += 1
            self._startable[one] = None

    def _next_calls(self, now: float) -> list[ScheduledCall]:
        """Give each free slot to the destination with the fewest running calls. Return the new calls, for `_start`."""
        calls = []
        while self._startable:
            one = min(self._startable, key=_rank) if len(self._startable) > 1 else next(iter(self._startable))
            if one.is_halted or not one.waiting or one.is_full:
                del self._startable[one]
            elif self._is_crowded_out(one):
                break
            elif one.capacity.keeps_order and one.running and one.waiting[0].origin is not one.origin:
                del self._startable[one]
            elif _is_overdue(one.waiting[0].origin, now):
                self._halt(one, one.cause)
            else:
                calls.append(self._begin(one, now))
        return calls

    def _begin(self, one: _Destination, now: float) -> ScheduledCall:
        job = one.waiting.popleft()
        job.feed.waiting -= 1
        self._latest = job.feed
        jobs, messages, origin, size = [job], [job.message], job.origin, len(job.message.data)
        if one.capacity.messages > 1:
            size = self._fill(jobs, one, size)
            messages = [job.message for job in jobs]
        call = ScheduledCall(messages, one.name, origin, self._end, size, now, on_stuck=self._release_slot)
        self._calls[call] = jobs
        origin.unstarted -= len(jobs)
        one.origin, one.message_bytes = origin, size // len(jobs)
        self._count_slot(call, one, 1)
        return call

    def _count_slot(self, call: ScheduledCall, one: _Destination, change: int) -> None:
        """Add a call to the load with a `change` of 1, or take it off with -1."""
        one.running += change
        one.running_bytes += change * call.size
        self._slots += 0 if one.capacity.is_apart else change
        self._running += change * len(call.messages)
        self._running_bytes += change * call.size

    def _release_slot(self, call: Call) -> None:
        with self._lock:
            if not isinstance(call, ScheduledCall) or call.ended or call in self._stuck_calls:
                return
            one = self._destinations[call.destination]
            self._stuck_calls.add(call)
            self._count_slot(call, one, -1)
            self._startable[one], self._calls[call][0].feed.collect_at = None, 0.0
            due = self._newly_due(has_free_slot=True)
        self._act(due, [])

    def _fill(self, jobs: list[ScheduledJob], one: _Destination, size: int) -> int:
        """Add further jobs to the first of a call, as far as they fit. Return the bytes of all."""
        capacity = one.capacity
        most_bytes = min(capacity.call_bytes, one.recent.byte_limit - one.running_bytes)
        while len(jobs) < capacity.messages:
            follower = jobs[-1].next if capacity.keeps_order else None
            job = follower or (one.waiting[0] if one.waiting else None)
            if job is None or job.origin is not jobs[0].origin or job.destination != one.name:
                break
            if size + len(job.message.data) > most_bytes or job.outcome is not None:
                break
            if follower is None:
                one.waiting.popleft()
                job.feed.waiting -= 1
            else:
                self._follower(jobs[-1], goes_on=True)
            jobs.append(job)
            size += len(job.message.data)
        return size

    def _start(self, calls: list[ScheduledCall]) -> None:
        # A call may end inside `start`, and begin others. This loop starts them, because recursion could overflow.
        state = self._starting.__dict__
        if (pending := state.get("calls")) is not None:
            pending += calls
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
            now, one = time.monotonic(), self._destinations[call.destination]
            call.ended, call.results = now, results
            if is_accepted := DELIVERED in results:
                self._judge.accepted(one.recent, call.started, now)
            one.adapt_byte_limit(call, is_accepted=is_accepted)
            if not is_accepted and any(isinstance(result, Doubt) and result.outage for result in results):
                one.recent.failures += 1
                one.doubted.append(call)
                owner = self._calls[call][0].feed
                owner.collect_at = min(owner.collect_at, now + RECENT_S)
            else:
                self._close(call, one)
            if one.doubted and (is_accepted or len(one.doubted) == one.running):
                self._close_doubted(one)
            calls = self._next_calls(now)
            for feed in self._feeds:
                if feed.ended and now < feed.first_end:
                    feed.first_end = now
                if feed.ended and not calls:
                    feed.collect_at = min(feed.collect_at, now + GATHER_S if self._calls else 0.0)
            due = self._newly_due(has_free_slot=not calls)
        finally:
            self._lock.release()
        self._act(due, calls)

    def _close(self, call: ScheduledCall, one: _Destination) -> None:
        """Free a call's slot, give its jobs their outcomes, and let their lanes go on."""
        jobs = self._calls.pop(call)
        self._count_slot(call, one, -1)
        delivered = 0
        for position, job in enumerate(jobs):
            job.call, result = call, call.results[position]
            if result is DELIVERED:
                job.outcome = DELIVERED
                delivered += 1
            elif call.is_cancelled:
                job.call, job.cause = None, CANCELLED
            else:
                job.outcome = self._judge.outcome(result, job.message.id, one.name, call.started)
                job.feed.collect_at = 0.0
                self._note_failure(one, job.outcome)
            job.feed.ended.append(job)
            if job.next is not None:
                self._enqueue(self._follower(job, goes_on=job.outcome == DELIVERED or one.capacity.keeps_order))
        call.failures = count_failures(call.results) if delivered < len(jobs) else 0
        call.results = ()
        self._pace.add(delivered, call.ended - call.started, call.ended)
        if one.capacity.has_rivals:
            one.pace.add(delivered, call.ended - call.started, call.ended)
        if one.capacity.messages > 1:  # Sinks with several messages in a call adjust their limits as they go.
            one.capacity = self._capacity(one.name)
        self._startable[one] = None

    def _close_doubted(self, one: _Destination) -> None:
        while one.doubted:
            self._close(one.doubted.pop(0), one)

    def _note_failure(self, one: _Destination, outcome: Outcome) -> None:
        if isinstance(outcome, Defer) and outcome.destination in (None, one.name):
            one.recent.accepted_end = -math.inf
            for refused in [one] if outcome.destination else self._destinations.values():
                self._halt(refused, outcome)

    def _halt(self, one: _Destination, cause: Defer | None) -> None:
        one.is_halted, one.cause = True, cause
        for feed in self._feeds:  # Wake both owners, because one of them may be busy.
            feed.collect_at = 0.0

    def _follower(self, job: ScheduledJob, *, goes_on: bool) -> ScheduledJob | None:
        """Take the next job off a job's lane, or give back the rest of the lane unless it `goes_on`."""
        if not goes_on:
            self._give_back_followers(job, AFTER_FAILURE)
        following, job.next = job.next, None
        job.feed.behind -= following is not None
        return following

    def _give_back_waiting(self, one: _Destination) -> None:
        while one.waiting:
            job = one.waiting.popleft()
            job.feed.waiting -= 1
            self._give_back(job, one.cause)
            self._give_back_followers(job, one.cause)
        for call, jobs in self._calls.items() if one.capacity.keeps_order else ():
            for job in jobs if call.destination == one.name else ():
                self._give_back_followers(job, one.cause)
        one.is_halted, one.cause = False, None

    def _give_back_followers(self, job: ScheduledJob, cause: Outcome | None) -> None:
        following, job.next = job.next, None
        for follower in following.lane() if following else ():
            job.feed.behind -= 1
            follower.next = None
            self._give_back(follower, cause)

    def _give_back(self, job: ScheduledJob, cause: Outcome | None) -> None:
        job.outcome, job.cause = None, cause
        job.origin.unstarted -= 1
        job.feed.return_now(job)

    # The limits of destinations.

    def _destination(self, name: str | None) -> _Destination:
        if name not in self._destinations:
            self._destinations[name] = _Destination(name, self._capacity(name), self._judge.recent(name))
        return self._destinations[name]

    def _capacity(self, name: str | None) -> Capacity:
        capacity = self._sink().capacity(name)
        if capacity.has_rivals and capacity.calls > self._most_messages:
            return capacity._replace(calls=self._most_messages, reserved=self._most_messages // 4)
        return capacity

    def _is_crowded_out(self, one: _Destination) -> bool:
        """Return whether the limits of the whole sink leave this destination no further slot."""
        capacity = one.capacity
        if capacity.is_apart:
            return False
        if not (one.running and capacity.has_rivals):
            return self._slots >= capacity.calls
        return self._slots >= capacity.calls - capacity.reserved or self._running_bytes >= self._most_bytes

    def _note_congestion(self, now: float) -> None:
        """Note since when each destination is short of slots, and forget the idle ones."""
        for one in list(self._destinations.values()):
            capacity = one.capacity
            if one.running and (one.is_full or self._is_crowded_out(one)):
                if capacity.has_rivals and not capacity.keeps_order:
                    one.full_since = min(one.full_since, now)
            elif not (one.running or one.waiting or one.is_halted or one.pace.count(now)):
                del self._destinations[one.name]
            elif not one.running or (not one.waiting and 2 * one.running < capacity.calls_each):
                one.full_since = math.inf

    def _room_of(self, one: _Destination, now: float) -> int:
        free = 0 if self._is_crowded_out(one) else (one.capacity.calls_each - one.running) * one.capacity.messages
        free_bytes = min(self._most_bytes - self._running_bytes, one.recent.byte_limit - one.running_bytes)
        fitting = free_bytes / max(one.message_bytes, 1)
        # An idle destination has room for at least one job, because only the end of a call unparks more.
        return int(max(min(free + one.pace.count(now), fitting), not one.running)) - len(one.waiting)


def _acquire_without_convoy(lock: threading.Lock) -> None:
    """Poll for a lock, except on an event loop, which must not sleep.

    A thread that blocks in `acquire` gets the lock before it has the GIL, so the running thread blocks at its next end.
    Once that has begun, most quick calls cost a change of threads.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        while not lock.acquire(blocking=False):
            time.sleep(LOCK_POLL_S)
    else:
        lock.acquire()


def _rank(one: _Destination) -> tuple[bool, int, int]:
    return not one.capacity.is_apart, one.running, one.waiting[0].message.id if one.waiting else 0


def _is_overdue(origin: Origin, now: float) -> bool:
    return now >= origin.start_by or origin.cancellation.lost() or origin.cancellation.stopping()
