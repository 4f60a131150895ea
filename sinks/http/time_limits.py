"""The time limits of a client's requests. They share one timer, because one for each costs a tenth of a request."""

from __future__ import annotations

import asyncio
from contextvars import Context


class TimeLimits:
    """Lets each of the time-outs that it is given expire after the same seconds. Only the loop's thread may use it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, seconds: float) -> None:
        self._loop = loop
        self._seconds = seconds
        self._deadlines: dict[asyncio.Timeout, float] = {}
        """The earliest comes first."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, timeout: asyncio.Timeout) -> None:
        """Start the time of a time-out that has been entered. Call `remove` before it is left."""
        self._deadlines[timeout] = self._loop.time() + self._seconds
        if self._timer is None:
            self._expire()

    def remove(self, timeout: asyncio.Timeout) -> None:
        self._deadlines.pop(timeout, None)

    def _expire(self) -> None:
        """Expire the time-outs that are due, and set the timer for the next."""
        self._timer = None
        for timeout, deadline in list(self._deadlines.items()):
            if deadline > self._loop.time():
                self._timer = self._loop.call_at(deadline, self._expire, context=Context())
                return
            del self._deadlines[timeout]
            timeout.reschedule(deadline)
