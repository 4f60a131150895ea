"""The backlog of a destination that works but is slow. It is parked, so that claims reach the other destinations.

Each priority and group is parked under a name of its own, so that they still take turns.
"""

from __future__ import annotations

from itertools import count

from relay.claims.priority.shares import PRIORITIES

MARK = " (surplus: "
"""The part of such a name that follows the destination. Ordinary messages are parked under the destination alone."""
MOST_NAMES = 100
"""The number of names of one destination from which further groups share one."""
LOWER_EVERY = 10
"""Every so many turns go to a lower priority."""

Share = tuple[str, int]
"""A message's priority, and its group or 0."""
ORDINARY: Share = ("normal", 0)


class Surplus:
    """The names under which one worker has parked the messages of one destination."""

    def __init__(self) -> None:
        self.levels: dict[str, int] = {}
        """The index into `PRIORITIES` of each name. The name that has waited longest for its turn comes first."""
        self._turns = count(1)

    def name_for(self, destination: str, share: Share) -> str:
        """Return the name under which to park a message, and remember it."""
        priority, group = share
        name = destination if share == ORDINARY else f"{destination}{MARK}{priority}, group {group})"
        if group and name not in self.levels and len(self.levels) >= MOST_NAMES:
            return self.name_for(destination, (priority, 0))
        self.levels[name] = PRIORITIES.index(priority)
        return name

    def take_turn(self) -> str:
        """Return the name whose messages are unparked next. There must be one."""
        name = min(self.levels, key=self.levels.__getitem__)
        if next(self._turns) % LOWER_EVERY == 0:
            name = next((lower for lower, level in self.levels.items() if level > self.levels[name]), name)
        self.levels[name] = self.levels.pop(name)
        return name
