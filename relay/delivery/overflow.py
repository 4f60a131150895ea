"""Parks the *overflow* of a slow destination: the messages that exceed its capacity. The SQL calls them *surplus*.

A parked message stays in the outbox, and claims skip it until it is unparked. So claims reach the messages of the other
destinations.

Messages are parked and unparked under a *name*, which is usually that of their destination. Each combination of a
priority and a group gets a name of its own, so that priorities and groups still take turns at the unparking.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from relay.claims.claim import OVERFLOW_MARK, Claim
from relay.claims.outages.destinations import Skipped
from relay.claims.priority.shares import NO_GROUP, NORMAL, PRIORITIES, Share, Shares, note_turn, whose_turn
from relay.claims.queue import Queue
from relay.delivery.active import START_WITHIN_S
from relay.errors import RelayError
from sinks.runtime.scheduling.jobs import ScheduledJob
from sinks.runtime.scheduling.scheduler import Scheduler

SLOW_REASON = "it is slow, so this message waits for its turn"
MAX_NAMES = 100
"""Once a destination has this many names, further groups are parked under a shared name."""
ORDINARY: Share = (NORMAL, NO_GROUP)


class Overflow:
    """The names under which one worker has parked the messages of one destination."""

    def __init__(self) -> None:
        self.levels: dict[str, int] = {}
        """The priority level of each name. The name that has waited longest for its turn comes first."""
        self._credit = Shares().credit

    def name_for(self, destination: str, share: Share) -> str:
        """Return the name under which to park a message, and remember it."""
        level, group = share
        name = destination if share == ORDINARY else f"{destination}{OVERFLOW_MARK}{PRIORITIES[level]}, group {group})"
        if group and name not in self.levels and len(self.levels) >= MAX_NAMES:
            return self.name_for(destination, (level, NO_GROUP))
        self.levels[name] = level
        return name

    def take_turn(self) -> str:
        """Return the name whose message is unparked next. `levels` must not be empty."""
        levels = sorted(set(self.levels.values()))
        level = whose_turn(levels, self._credit)
        note_turn(level, levels, self._credit)
        name = next(name for name, name_level in self.levels.items() if name_level == level)
        self.levels[name] = self.levels.pop(name)
        return name


class OverflowParking:
    """Parks the overflow of a worker's slow destinations, and unparks it as slots become free."""

    def __init__(self, queue: Queue, scheduler: Scheduler) -> None:
        self._queue = queue
        self._scheduler = scheduler
        self._overflows: dict[str, Overflow] = {}
        self._unparked_ids: set[int] = set()
        """The ids that `refill` unparked last. They have waited for their turn, and are not parked again."""
        self.is_parking = False
        """True if the last claim contained overflow."""

    def capacities(self) -> dict[str, int]:
        """Return how many more messages each slow destination can take."""
        return self._scheduler.slow_destinations(START_WITHIN_S / 2, self._overflows)

    def names(self) -> set[str]:
        """Return the names under which messages are parked only because their destination is slow."""
        unavailable = self._queue.shared.destinations.unavailable
        return {
            name
            for destination, overflow in self._overflows.items()
            if destination not in unavailable
            for name in overflow.levels
        }

    def mark_for_parking(self, claim: Claim, lanes: Sequence[ScheduledJob]) -> None:
        """Give each lane beyond a slow destination's capacity an outcome that makes the settle park the lane."""
        capacities = self.capacities()
        if not capacities:
            self.is_parking = False
            return
        unavailable = self._queue.shared.destinations.unavailable
        parked_for = {row.id: row.destination for row in claim.rows}
        overflow = []
        # Messages that were parked before get the capacity first, because they have waited for their turn already.
        for job in sorted(lanes, key=lambda job: parked_for[job.message.id] is None):
            name = job.destination or ""
            if name in capacities and job.outcome is None and parked_for[job.message.id] not in unavailable:
                capacities[name] -= 1
                if capacities[name] < 0 and job.message.id not in self._unparked_ids:
                    overflow.append((name, job))
        self.is_parking = bool(overflow)
        self._unparked_ids.difference_update(parked_for)
        if not overflow:
            return
        # After an error, the jobs wait for a slot, and are released if no slot becomes free in time.
        with suppress(RelayError):
            shares = self._queue.shares_of(claim)
            for name, job in overflow:
                parking_names = self._overflows.get(name)
                if parking_names is None:
                    parking_names = self._overflows[name] = Overflow()
                job.outcome = Skipped(SLOW_REASON, parking_names.name_for(name, shares.get(job.message.id, ORDINARY)))

    def refill(self, ended_jobs: Sequence[ScheduledJob]) -> bool:
        """Unpark messages for the slow destinations whose calls have ended. Return whether any message was unparked."""
        if not self._overflows:
            return False
        freed_destinations = {
            job.destination or "" for job in ended_jobs if job.call is not None
        } & self._overflows.keys()
        capacities = self.capacities()
        unparked_ids = list[int]()
        with suppress(RelayError):  # The unparking is retried when the next call ends, and by maintenance.
            for name in freed_destinations - self._queue.shared.destinations.unavailable.keys():
                unparked_ids += self._unpark(self._overflows[name], capacities[name])
                if not self._overflows[name].levels:
                    del self._overflows[name]
        if unparked_ids:
            self._unparked_ids = set(unparked_ids)
        return bool(unparked_ids)

    def _unpark(self, overflow: Overflow, capacity: int) -> list[int]:
        unparked_ids: list[int] = []
        while len(unparked_ids) < capacity and overflow.levels:
            for name, quota in Counter(overflow.take_turn() for _ in range(capacity - len(unparked_ids))).items():
                ids = self._queue.unpark(name, quota)
                unparked_ids += ids
                if len(ids) < quota:
                    del overflow.levels[name]
        return unparked_ids
