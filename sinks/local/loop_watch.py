"""Detects when the event loop of async jobs is blocked, and by which job. The watcher thread runs the checks."""

import asyncio
import math
from typing import Any, Final, NamedTuple

from sinks.basics.events import Events
from sinks.local.frames import is_application
from sinks.local.running import RUNNING, Running
from sinks.local.tracing import TracedThread, stacks, this_thread
from sinks.runtime.executors import EventLoop
from sinks.runtime.hosting.watcher import TICK_S, WATCHER

log = Events("sinks.local")

LOG_AFTER_S: Final = 0.5
"""The seconds after which a block is logged."""
LOG_INTERVAL_S: Final = 60.0
"""The minimum seconds between two warnings for the same kind and function."""


class Block(NamedTuple):
    """A period in which one task or callback keeps the loop from running the others."""

    since: float
    """The start of the block, as a `time.monotonic()`."""
    lost_s: float
    """The seconds that the block has cost the other jobs since the last `detect_block`."""
    task: asyncio.Task[Any] | None
    culprit: Running | None
    """The job that started the blocking task. That job may have ended since."""


class LoopWatch:
    """Queues a callback on the loop at each check. If that has not run by the next check, the loop is blocked."""

    thread: TracedThread

    def __init__(self, event_loop: EventLoop) -> None:
        self.block: Block | None = None
        self._event_loop = event_loop
        self._checked_at = -math.inf
        self._task: asyncio.Task[Any] | None = None
        self._has_heartbeat = False
        self._logged_at: dict[tuple[str | None, str], float] = {}
        event_loop.call(self._heartbeat)

    def detect_block(self, now: float) -> Block | None:
        """Return the current block, as of the watcher's check at `now`."""
        if now == self._checked_at:
            return self.block
        task = asyncio.current_task(self._event_loop.loop)
        lost_s = now - WATCHER.previous_check
        are_checks_consecutive = self._checked_at == WATCHER.previous_check
        is_stalled = not self._has_heartbeat and task is self._task and are_checks_consecutive
        # A call that keeps the GIL blocks the watcher too.
        is_watcher_late = lost_s > LOG_AFTER_S
        if not is_stalled and not is_watcher_late:
            self.block = None
        elif is_stalled and self.block is not None:
            self.block = self.block._replace(lost_s=lost_s)
        else:  # Add one tick, because the block's end will fall between two checks.
            self.block = Block(now - lost_s, lost_s + TICK_S, task, _job_of(task))
        self._checked_at = now
        self._task = task
        if self.block is not None and now - self.block.since >= LOG_AFTER_S and (is_stalled or task is not None):
            self._log(self.block, now)
        if self._has_heartbeat:
            self._has_heartbeat = False
            self._event_loop.call(self._heartbeat)
        return self.block

    def _heartbeat(self) -> None:
        self.thread = this_thread()
        self._has_heartbeat = True

    def _log(self, block: Block, now: float) -> None:
        stack = stacks(self._event_loop.ident).get(self._event_loop.ident, [])
        if not stack or asyncio.current_task(self._event_loop.loop) is not block.task:
            return
        frame = next(filter(is_application, stack), stack[0])
        message = block.culprit.message if block.culprit else None
        key = (message.kind if message else None, frame.f_code.co_filename + frame.f_code.co_name)
        self._logged_at = {
            log_key: logged_at for log_key, logged_at in self._logged_at.items() if logged_at > now - LOG_INTERVAL_S
        }
        if key not in self._logged_at:
            self._logged_at[key] = now
            fields: dict[str, Any] = {"place": f"{frame.f_code.co_filename}:{frame.f_lineno}"}
            if message is not None:
                fields |= {"kind": message.kind, "id": message.id, "message_id": str(message.message_id)}
            log.warning("an async job blocks all others", code="event_loop_blocked", **fields)


def _job_of(task: asyncio.Task[Any] | None) -> Running | None:
    return None if task is None else task.get_context().get(RUNNING)
