"""Parks the *surplus* of a slow destination, which is the messages that the destination has no room for.

A parked message stays in the outbox, and claims skip it until it is unparked. So claims reach the messages of the other
destinations.

Messages are parked and unparked under a *name*, which is usually that of their destination. Each combination of a
priority and a group gets a name of its own, so that priorities and groups still take turns at the unparking.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from relay.claims.claim import SURPLUS_MARK, Claim
from relay.claims.outages.destinations import Skipped
from relay.claims.priority.shares import NO_GROUP, NORMAL, PRIORITIES, Share, Shares, note_turn, whose_turn
from relay.claims.queue import Queue
from relay.delivery.active import START_WITHIN_S
from relay.errors import RelayError
from sinks.runtime.scheduling.jobs import ScheduledJob
from sinks.runtime.scheduling.scheduler import Scheduler

SLOW = "it is slow, so this message waits for its turn"
MOST_NAMES = 100
"""Once a destination has this many names, further groups are parked under a shared one."""
ORDINARY: Share = (NORMAL, NO_GROUP)


class Surplus:
    """The names under which one worker has parked the messages of one destination."""

    def __init__(self) -> None:
        self.levels: dict[str, int] = {}
        """The priority level of each name. The name that has waited longest for its turn comes first."""
        self._credit = Shares().credit

    def name_for(self, destination: str, share: Share) -> str:
        """Return the name under which to park a message, and remember it."""
        level, group = share
        name = destination if share == ORDINARY else f"{destination}{SURPLUS_MARK}{PRIORITIES[level]}, group {group})"
        if group and name not in self.levels and len(self.levels) >= MOST_NAMES:
            return self.name_for(destination, (level, NO_GROUP))
        self.levels[name] = level
        return name

    def take_turn(self) -> str:
        """Return the name whose message is unparked next. There must be one."""
        levels = sorted(set(self.levels.values()))
        level = whose_turn(levels, self._credit)
        note_turn(level, levels, self._credit)
        name = next(name for name, its_level in self.levels.items() if its_level == level)
        self.levels[name] = self.levels.pop(name)
        return name


class SurplusParking:
    """Parks the messages for which a worker's slow destinations have no room, and unparks them as slots become free."""

    def __init__(self, queue: Queue, scheduler: Scheduler) -> None:
        self._queue = queue
        self._scheduler = scheduler
        self._parked: dict[str, Surplus] = {}
        self._unparked: set[int] = set()
        """The ids that `refill` unparked last. They have waited for their turn, and are not parked again."""
        self.is_parking = False
        """True if the last claim had a surplus."""

    def rooms(self) -> dict[str, int]:
        """Return how many more messages each slow destination has room for."""
        return self._scheduler.slow_destinations(START_WITHIN_S / 2, self._parked)

    def names(self) -> set[str]:
        """Return the names under which messages are parked only because their destination is slow."""
        unavailable = self._queue.shared.destinations.unavailable
        return {name for slow, surplus in self._parked.items() if slow not in unavailable for name in surplus.levels}

    def mark_for_parking(self, claim: Claim, lanes: Sequence[ScheduledJob]) -> None:
        """Mark each lane for which a slow destination has no room, with an outcome that makes the settle park it."""
        rooms, unavailable, surplus = self.rooms(), self._queue.shared.destinations.unavailable, []
        sources = {row.id: row.destination for row in claim.rows} if rooms else {}
        # Messages that were parked before get the room first, because they have waited for their turn already.
        for job in sorted(lanes if rooms else (), key=lambda job: sources[job.message.id] is None):
            name = job.destination or ""
            if name in rooms and job.outcome is None and sources[job.message.id] not in unavailable:
                rooms[name] -= 1
                if rooms[name] < 0 and job.message.id not in self._unparked:
                    surplus.append((name, job))
        self.is_parking = bool(surplus)
        self._unparked.difference_update(sources)
        with suppress(RelayError):  # After an error the jobs wait for a slot, and are given back if none comes.
            shares = self._queue.shares_of(claim) if surplus else {}
            for name, job in surplus:
                parked = self._parked.get(name) or self._parked.setdefault(name, Surplus())
                job.outcome = Skipped(SLOW, parked.name_for(name, shares.get(job.message.id, ORDINARY)))

    def refill(self, ended: Sequence[ScheduledJob]) -> bool:
        """Unpark messages for the slow destinations whose calls have ended. Return whether there were any."""
        if not self._parked:
            return False
        freed = {job.destination or "" for job in ended if job.call is not None} & self._parked.keys()
        rooms, unparked = self.rooms(), list[int]()
        with suppress(RelayError):  # The next call that ends tries again, and so does maintenance.
            for name in freed - self._queue.shared.destinations.unavailable.keys():
                unparked += self._unpark(self._parked[name], rooms[name])
                if not self._parked[name].levels:
                    del self._parked[name]
        self._unparked = set(unparked) or self._unparked
        return bool(unparked)

    def _unpark(self, surplus: Surplus, room: int) -> list[int]:
        unparked: list[int] = []
        while len(unparked) < room and surplus.levels:
            for name, wanted in Counter(surplus.take_turn() for _ in range(room - len(unparked))).items():
                found = self._queue.unpark(name, wanted)
                unparked += found
                if len(found) < wanted:
                    del surplus.levels[name]
        return unparked
