"""The time limits of a client's requests. They share one timer, because one for each costs a tenth of a request."""

from __future__ import annotations

import asyncio
from contextvars import Context
from typing import Any, cast


class TimeLimits:
    """A context manager like `asyncio.timeout`, for any number of a loop's tasks at once."""

    def __init__(self, loop: asyncio.AbstractEventLoop, seconds: float) -> None:
        self._loop = loop
        self._seconds = seconds
        self._deadlines: dict[asyncio.Task[Any], float] = {}
        """The earliest comes first."""
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> None:
        self._deadlines[self._task()] = self._loop.time() + self._seconds
        if self._timer is None:
            self._expire()

    def __exit__(self, *_: object) -> None:
        if self._deadlines.pop(task := self._task(), None) is None:
            task.uncancel()
            raise TimeoutError

    def _task(self) -> asyncio.Task[Any]:
        return cast("asyncio.Task[Any]", asyncio.current_task(self._loop))

    def _expire(self) -> None:
        """Cancel the tasks that are due, and set the timer for the next."""
        self._timer = None
        for task, deadline in list(self._deadlines.items()):
            if deadline > self._loop.time():
                self._timer = self._loop.call_at(deadline, self._expire, context=Context())
                return
            del self._deadlines[task]
            task.cancel()
