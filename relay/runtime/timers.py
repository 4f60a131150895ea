"""Timers for work that a loop does only now and then."""

import math
import time


def period_s(took_s: float, share: float, *, shortest_s: float = 0.0, longest_s: float = math.inf) -> float:
    """Return the interval in seconds at which work that lasts `took_s` uses the fraction `share` of the time.

    The result is kept between `shortest_s` and `longest_s`.
    """
    return min(max(took_s / share, shortest_s), longest_s)


class Interval:
    """A timer that is due at once, and again `seconds` after each restart. It uses the monotonic clock."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._due_at = -math.inf

    @property
    def remaining(self) -> float:
        """Seconds until the timer is due; 0 if it is."""
        return max(0.0, self._due_at - time.monotonic())

    def is_due(self) -> bool:
        return time.monotonic() >= self._due_at

    def fire(self) -> bool:
        """Return whether the timer is due, and restart it if so."""
        is_due = self.is_due()
        if is_due:
            self.restart()
        return is_due

    def restart(self, seconds: float | None = None) -> None:
        """Make the timer due after `seconds`, or after its usual interval. 0 makes it due at once."""
        self._due_at = time.monotonic() + (self.seconds if seconds is None else seconds)


class Quota:
    """A limit of `events` in each period of `seconds`, as for log lines."""

    def __init__(self, events: int, seconds: float) -> None:
        self._events = self._remaining_events = events
        self._period = Interval(seconds)

    def take(self) -> bool:
        """Return whether a further event is allowed now, and count it."""
        if self._period.fire():
            self._remaining_events = self._events
        self._remaining_events -= 1
        return self._remaining_events >= 0
