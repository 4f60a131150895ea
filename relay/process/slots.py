"""Slots: the threads in which a worker's calls run side by side. A slot that becomes free takes the next call.

Nothing here uses the database. The worker's thread adds the messages of its claims, and collects what has ended.
docs/internals/architecture.md has the rules.
"""

from __future__ import annotations

import math
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim, Row
from relay.claims.outages.circuit import PROBE_MESSAGES
from relay.claims.outages.destinations import Skipped
from relay.claims.surplus import ORDINARY, Share, Surplus
from relay.config.settings import SinkSettings
from relay.process.active import USUAL, ActiveClaim, Purpose, Sent
from relay.process.thread_pool import ThreadPool
from sinks.base import DELIVERED, Defer, Message, Outcome
from sinks.concurrency import Capacity
from sinks.receipts import Receipts

LONGEST_WAIT_S = 1.0
"""The seconds after its claim at which a message is given back if it has not started."""
PREFETCH_S = 0.25
"""As many messages as were delivered in this many seconds may wait for a slot."""
SETTLE_DELAY_S = 0.05
"""The seconds for which a delivery waits to share its settle, while the slots have enough to do."""
GATHER_S = 0.003
"""The same, when they need more. Calls that began together often end together."""
SLOW = "it is slow, so this message waits for its turn"


class Step(NamedTuple):
    """Messages that start together. For a send, that is one message."""

    rows: Sequence[Row]
    messages: Sequence[Message]
    destination: str | None = None
    outcome: Outcome | None = None
    """The outcome that they get without a call, when their turn comes."""
    probes: str | None = None
    """The unavailable destination or pool that they test. The steps of a probe share one call."""
    uploads: Sequence[Callable[[], Message] | None] = ()


class Lane(NamedTuple):
    """Steps of one claim that must run one after another: those of an ordered key, or else a single one."""

    active: ActiveClaim
    steps: deque[Step]


@dataclass(slots=True, eq=False)
class _Call:
    """The first steps of some lanes, while they run."""

    lanes: Sequence[Lane]
    steps: Sequence[Step]
    slots: int
    purpose: Purpose


@dataclass(slots=True)
class _Destination:
    """The load of one destination. Times are those of `time.monotonic`."""

    waiting: deque[Lane] = field(default_factory=deque)
    """The lanes whose next step needs only a slot."""
    running: int = 0
    full_since: float = math.inf
    """The time since which it has been short of slots."""
    delivered_at: deque[float] = field(default_factory=deque)
    surplus: Surplus = field(default_factory=Surplus)
    has_ended: bool = False
    """True if one of its calls has ended since the last refill."""

    @property
    def has_parked(self) -> bool:
        return bool(self.surplus.levels)

    def rank(self) -> tuple[int, int]:
        """Return its place in the line for a slot: fewer running calls come first, and then older messages."""
        return self.running, self.waiting[0].steps[0].rows[0].id if self.waiting else 0

    def prefetch(self) -> int:
        """Return the number of its deliveries in the last `PREFETCH_S`."""
        while self.delivered_at and self.delivered_at[0] < time.monotonic() - PREFETCH_S:
            self.delivered_at.popleft()
        return len(self.delivered_at)


class Slots:
    """The slots of one worker.

    Args:
        capacity: returns the limits for a destination, or for None in general.
        run: makes one call for these messages of a claim, in a slot's thread. It raises nothing.
        on_ended: called from a slot's thread when the worker should ask `until_due` again.
        is_stopping: returns whether no further call may start.
    """

    def __init__(
        self,
        settings: SinkSettings,
        capacity: Callable[[str | None], Capacity],
        run: Callable[[ActiveClaim, Claim, Sequence[Step]], Sent],
        on_ended: Callable[[], None],
        is_stopping: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._capacity = capacity
        self._run = run
        self._on_ended = on_ended
        self._is_stopping = is_stopping
        self._threads = ThreadPool(f"sink {settings.name}", settings.lease)
        self._lock = threading.Lock()
        self._destinations: defaultdict[str | None, _Destination] = defaultdict(_Destination)
        self._calls: set[_Call] = set()
        self._ended: list[Sent] = []
        self._collect_at = math.inf
        self._is_parking = False
        """True if the last claim had a surplus."""
        self._has_news = False
        """True if a probe or a deferral has ended, which the circuit must learn before the next claim."""

    def room(self, *, prefetch: bool) -> int:
        """Return the number of messages to claim now. A probe is one call, so it must do without `prefetch`."""
        with self._lock:
            if self._has_news or any(call.purpose.is_probe for call in self._calls):
                return 0
            capacity = self._capacity(None)
            left = self._settings.batch_messages - sum(len(call.lanes) for call in self._calls)
            left -= sum(len(sent.answers) for sent in self._ended)
            waiting = sum(len(one.waiting) for name, one in self._destinations.items() if not self._is_slow(name))
            wanted = (capacity.calls - self._running()) * capacity.messages
            if not prefetch:
                wanted = wanted if self._calls else max(wanted, PROBE_MESSAGES)
            elif self._is_parking:
                wanted = left  # The messages of other destinations may be far behind.
            elif capacity.messages > 1:
                # Only a large claim fills the calls of many destinations.
                wanted = left if waiting <= capacity.calls * capacity.messages else 0
            elif 2 * waiting <= self._prefetch():
                wanted += self._prefetch()
            return max(0, min(wanted - waiting, left - self._waiting()))

    def park_surplus(self, lanes: Sequence[deque[Step]], shares: Callable[[], Mapping[int, Share]]) -> None:
        """Give an outcome that parks it to each lane for which a slow destination has no room.

        Args:
            shares: returns the priority and the group of messages, by id.
        """
        with self._lock:
            slow = {name: one for name, one in self._destinations.items() if name and self._is_slow(name)}
            room = {name: self._room_of(name) for name in slow}
        surplus = []
        # Unparked messages have waited for their turn already.
        for lane in sorted(lanes if slow else (), key=lambda lane: lane[0].rows[0].destination is None):
            if (name := lane[0].destination or "") in room and lane[0].outcome is None and lane[0].probes is None:
                room[name] -= 1
                if room[name] < 0:
                    surplus.append((name, lane))
        self._is_parking = bool(surplus)
        known = shares() if surplus else {}
        for name, lane in surplus:
            parked_as = slow[name].surplus.name_for(name, known.get(lane[0].rows[0].id, ORDINARY))
            lane[0] = lane[0]._replace(outcome=Skipped(SLOW, parked_as))

    def surpluses(self) -> dict[str, Surplus]:
        """Return what this worker has parked, by destination. Only the worker's thread changes that."""
        with self._lock:
            return {name: one.surplus for name, one in self._destinations.items() if name and one.has_parked}

    def take_refill(self, name: str) -> int:
        """Return the number of a slow destination's messages to unpark, for the calls that have ended."""
        with self._lock:
            one = self._destinations[name]
            has_ended, one.has_ended = one.has_ended, False
            return self._room_of(name) if has_ended else 0

    def add(self, active: ActiveClaim, lanes: Sequence[deque[Step]]) -> None:
        """Take the messages of a new claim, and start as many as there are free slots."""
        with self._lock:
            if active.claim.waiting:
                self._end(active, (), UNSENT)
            # Messages behind their key use no slot, so they have a limit of their own.
            behind = sum(len(lane.steps) for call in self._calls for lane in call.lanes)
            behind += sum(len(lane.steps) - 1 for one in self._destinations.values() for lane in one.waiting)
            probes: defaultdict[str | None, list[Lane]] = defaultdict(list)
            for steps in lanes:
                while len(steps) > 1 and behind + len(steps) > self._settings.batch_messages:
                    self._end(active, [steps.pop()], UNSENT)
                behind += len(steps) - 1
                if steps[0].outcome is None and (active.purpose != USUAL or steps[0].probes):
                    probes[steps[0].probes if active.purpose == USUAL else None].append(Lane(active, steps))
                else:
                    self._enqueue(Lane(active, steps))
            calls = [self._begin(together, active.purpose) for together in probes.values()]
            calls += iter(self._next_call, None)
        self._start(calls)

    def until_due(self) -> float:
        """Return the seconds after which `collect` should be called."""
        with self._lock:
            waiting = [lane for one in self._destinations.values() for lane in one.waiting]
            waiting += [lane for call in self._calls for lane in call.lanes if lane.steps]
            oldest = min((lane.active.received_at for lane in waiting), default=math.inf)
            return max(0.0, min(self._collect_at, oldest + LONGEST_WAIT_S) - time.monotonic())

    def collect(self) -> list[Sent]:
        """Return what is to be settled now: the calls that have ended, and the messages that may no longer start."""
        with self._lock:
            for name, one in list(self._destinations.items()):
                # All of them, so that none overtakes another.
                if any(self._is_overdue(lane) for lane in one.waiting):
                    self._give_back(one)
                if not (one.running or one.waiting or one.has_parked or one.prefetch()):
                    del self._destinations[name]
            for lane in [lane for call in self._calls for lane in call.lanes if lane.steps and self._is_overdue(lane)]:
                self._end_lane(lane)
            if time.monotonic() < self._collect_at:
                return []
            ended, self._ended, self._collect_at, self._has_news = self._ended, [], math.inf, False
            return ended

    def _start(self, calls: Iterable[_Call]) -> None:
        for call in calls:
            try:
                self._threads.run(partial(self._work, call))
            except RuntimeError as error:  # "can't start new thread"
                part = _part(call.lanes[0].active, call.steps)
                refused = [Defer(f"not started: {error}")] * len(part.rows)
                with self._lock:
                    self._finish(call, Sent(call.lanes[0].active, part, refused, refused))

    def _work(self, call: _Call) -> None:
        while True:
            active = call.lanes[0].active
            sent = active.context.copy().run(self._run, active, _part(active, call.steps), call.steps)
            with self._lock:
                collect_at = self._collect_at
                self._finish(call, sent)
                calls = list(iter(self._next_call, None))
                if not calls or 2 * self._waiting() <= self._prefetch():
                    self._collect_at = min(self._collect_at, time.monotonic() + GATHER_S if self._calls else 0.0)
                is_news = self._collect_at < collect_at
            if is_news:
                self._on_ended()
            if not calls:
                return
            call = calls.pop(0)
            self._start(calls)

    def _next_call(self) -> _Call | None:
        """Begin a call for the destination that has the fewest, if there is a slot for it."""
        busy = [
            (name, one)
            for name, one in self._destinations.items()
            if one.waiting or one.full_since < math.inf or one.running
        ]
        running = self._running()
        for name, one in sorted(busy, key=lambda item: item[1].rank()):
            capacity = self._capacity(name)
            if self._is_full(one, capacity, running):
                one.full_since = min(one.full_since, time.monotonic()) if one.running else math.inf
            elif one.waiting and self._is_overdue(one.waiting[0]):
                self._give_back(one)
            elif one.waiting:
                lanes = [one.waiting.popleft()]
                while one.waiting and len(lanes) < capacity.messages and one.waiting[0].active is lanes[0].active:
                    lanes.append(one.waiting.popleft())
                return self._begin(lanes, USUAL)
            elif 2 * one.running < capacity.calls_each:
                one.full_since = math.inf
        return None

    def _begin(self, lanes: Sequence[Lane], purpose: Purpose) -> _Call:
        lanes = sorted(lanes, key=lambda lane: lane.steps[0].rows[0].id)
        steps = [lane.steps.popleft() for lane in lanes]
        capacity = self._capacity(steps[0].destination)
        call = _Call(lanes, steps, min(math.ceil(len(steps) / capacity.messages), capacity.calls_each), purpose)
        self._calls.add(call)
        self._destinations[steps[0].destination].running += call.slots
        return call

    def _finish(self, call: _Call, sent: Sent) -> None:
        now, destination = time.monotonic(), self._destinations[call.steps[0].destination]
        self._calls.remove(call)
        destination.running -= call.slots
        destination.has_ended = True
        self._has_news |= call.purpose.is_probe
        sent.purpose, sent.is_overlapped = call.purpose, True
        self._ended.append(sent)
        is_usual = call.purpose == USUAL and sent.outcomes.count(DELIVERED) == len(sent.outcomes)
        self._collect_at = min(self._collect_at, now + SETTLE_DELAY_S if is_usual else 0.0)
        for lane, outcome in zip(call.lanes, sent.outcomes, strict=False):
            if outcome != DELIVERED:
                self._end_lane(lane)
                continue
            destination.delivered_at.append(now)
            self._enqueue(lane)
        if any(isinstance(outcome, Defer) for outcome in sent.outcomes):
            self._give_back(destination)  # An outage costs one round of calls.
            self._has_news = True

    def _enqueue(self, lane: Lane) -> None:
        if not lane.steps:
            return
        if (outcome := lane.steps[0].outcome) is None:
            self._destinations[lane.steps[0].destination].waiting.append(lane)
        else:
            self._end(lane.active, [lane.steps.popleft()], outcome)
            self._end_lane(lane)

    def _give_back(self, destination: _Destination) -> None:
        while destination.waiting:
            self._end_lane(destination.waiting.popleft())

    def _end_lane(self, lane: Lane) -> None:
        if lane.steps:
            self._end(lane.active, lane.steps, UNSENT)
            lane.steps.clear()

    def _end(self, active: ActiveClaim, steps: Collection[Step], outcome: Outcome) -> None:
        part = _part(active, steps)
        self._ended.append(Sent(active, part, [outcome] * len(part.rows), is_overlapped=True))
        self._collect_at = 0.0

    def _is_overdue(self, lane: Lane) -> bool:
        is_late = time.monotonic() >= lane.active.received_at + LONGEST_WAIT_S
        return is_late or lane.active.lease.lost() or self._is_stopping()

    def _is_full(self, one: _Destination, capacity: Capacity, running: int) -> bool:
        total, reserved = capacity.calls, capacity.reserved
        if total > self._settings.batch_messages and len(self._destinations) > 1:
            total, reserved = self._settings.batch_messages, self._settings.batch_messages // 4
        return one.running >= capacity.calls_each or running >= total - (reserved if one.running else 0)

    def _is_slow(self, name: str | None) -> bool:
        """Return whether a destination's surplus is parked: it has long been short of slots, and the sink takes less
        than a batch a second. A faster sink clears the way about as soon as parking would.
        """
        one = self._destinations[name]
        if one.has_parked or name is None or time.monotonic() - one.full_since < LONGEST_WAIT_S / 2:
            return one.has_parked
        return self._prefetch() < PREFETCH_S * self._settings.batch_messages and not self._capacity(name).keeps_order

    def _room_of(self, name: str | None) -> int:
        """Return how many more messages a slow destination may have: for its free slots, and to prefetch."""
        one, capacity = self._destinations[name], self._capacity(name)
        free = 0 if self._is_full(one, capacity, self._running()) else capacity.calls_each - one.running
        # Without a running call, nothing would end and unpark the next messages.
        return max(free * capacity.messages + one.prefetch(), int(not one.running)) - len(one.waiting)

    def _running(self) -> int:
        return sum(one.running for one in self._destinations.values())

    def _waiting(self) -> int:
        return sum(len(one.waiting) for one in self._destinations.values())

    def _prefetch(self) -> int:
        return sum(one.prefetch() for one in self._destinations.values())


def _part(active: ActiveClaim, steps: Collection[Step]) -> Claim:
    """Return the messages of these steps as a claim that exists only in memory."""
    claim, rows = active.claim, [row for step in steps for row in step.rows]
    messages = [message for step in steps for message in step.messages]
    receipts = None if claim.receipts is None else Receipts(claim.receipts.ledger)
    return Claim(claim.token, claim.sink, rows, messages, claim.claimed_us, receipts=receipts, ordered=claim.ordered)
