"""Notices that the event loop of async jobs is blocked, and by whom. The watcher's checks drive it."""

from __future__ import annotations

import asyncio
import gc
import math
from contextvars import Context
from typing import Any, Final, NamedTuple

from sinks.basics.events import Events
from sinks.local.frames import is_application
from sinks.local.running import RUNNING, Running
from sinks.local.tracing import TracedThread, stacks, this_thread
from sinks.runtime.executors import EventLoop
from sinks.runtime.hosting.watcher import TICK_S, WATCHER

log = Events("sinks.local")

LONG_S: Final = 0.5
"""The seconds after which a block is logged."""
QUIET_S: Final = 60.0
"""The seconds for which the same kind and place are not logged again."""


class Block(NamedTuple):
    """A period in which one task or callback keeps the loop from running the others."""

    since: float
    """The start of the block, as a `time.monotonic()`."""
    lost_s: float
    """The seconds that the block has cost the other jobs since the last `look`."""
    task: asyncio.Task[Any] | None
    culprit: Running | None
    """The job that started the blocking task. That job may have ended since."""


class LoopWatch:
    """Queues a callback on the loop at each check. If that has not run by the next check, the loop is blocked."""

    thread: TracedThread

    def __init__(self, events: EventLoop) -> None:
        self.block: Block | None = None
        self._events = events
        self._looked_at = -math.inf
        self._task: asyncio.Task[Any] | None = None
        self._is_answered = False
        self._logged: dict[tuple[str | None, str], float] = {}
        events.call(self._answer)

    def look(self, now: float) -> Block | None:
        """Return the current block, as of the watcher's check at `now`."""
        if now == self._looked_at:
            return self.block
        task, lost_s = asyncio.current_task(self._events.loop), now - WATCHER.previous_check
        is_same = not self._is_answered and task is self._task and self._looked_at == WATCHER.previous_check
        # A call that keeps the GIL blocks the watcher too.
        if not (is_same or lost_s > LONG_S):
            self.block = None
        elif is_same and self.block is not None:
            self.block = self.block._replace(lost_s=lost_s)
        else:  # Add one tick, because the block's end will fall between two checks.
            self.block = Block(now - lost_s, lost_s + TICK_S, task, _job_of(task))
        self._looked_at, self._task = now, task
        if self.block is not None and now - self.block.since >= LONG_S and (is_same or task is not None):
            self._log(self.block, now)
        if self._is_answered:
            self._is_answered = False
            self._events.call(self._answer)
        return self.block

    def _answer(self) -> None:
        self.thread, self._is_answered = this_thread(), True

    def _log(self, block: Block, now: float) -> None:
        stack = stacks(self._events.ident).get(self._events.ident, [])
        if not stack or asyncio.current_task(self._events.loop) is not block.task:
            return
        frame = next(filter(is_application, stack), stack[0])
        message = block.culprit.message if block.culprit else None
        key = (message.kind if message else None, frame.f_code.co_filename + frame.f_code.co_name)
        self._logged = {one: at for one, at in self._logged.items() if at > now - QUIET_S}
        if key not in self._logged:
            self._logged[key] = now
            fields: dict[str, Any] = {"place": f"{frame.f_code.co_filename}:{frame.f_lineno}"}
            if message is not None:
                fields |= {"kind": message.kind, "id": message.id, "message_id": str(message.message_id)}
            log.warning("an async job blocks all others", code="event_loop_blocked", **fields)


def _job_of(task: asyncio.Task[Any] | None) -> Running | None:
    # `Task.get_context` needs Python 3.12.
    return next((one.get(RUNNING) for one in gc.get_referents(task) if isinstance(one, Context)), None)
