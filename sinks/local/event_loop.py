"""The event loop of an application's async functions."""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from inspect import isawaitable
from typing import Any

from sinks.basics.events import Events
from sinks.local.django_connections import SharedThreads
from sinks.local.loop_watch import LoopWatch
from sinks.local.programs import record_programs
from sinks.runtime.executors import EventLoop

log = Events("sinks.local")

Wait = Callable[[Coroutine[Any, Any, BaseException | None]], BaseException | None]
"""A function that runs a coroutine on an event loop, blocks until it has ended, and returns its result."""


class SharedLoop(EventLoop):
    """The event loop of async handlers. It tracks their subprocesses, and detects a handler that blocks the loop."""

    def __init__(self) -> None:
        super().__init__("async handlers", _log_loop_restart)
        self.loop.set_default_executor(SharedThreads(thread_name_prefix="asyncio"))
        record_programs(self.loop)
        self.watch = LoopWatch(self)


_loop: SharedLoop | None = None
_loop_lock = threading.Lock()


def shared_loop() -> SharedLoop:
    """Return the process's one event loop for async handlers, so that the connections they share belong to one loop."""
    global _loop  # noqa: PLW0603
    if _loop is None or _loop.loop.is_closed():
        with _loop_lock:
            if _loop is None or _loop.loop.is_closed():
                _loop = SharedLoop()
    return _loop


def wait_on_shared_loop(work: Coroutine[Any, Any, BaseException | None]) -> BaseException | None:
    return shared_loop().submit(work).result()


def wait_in_this_thread(
    loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, BaseException | None]
) -> BaseException | None:
    """Run `work` on `loop`, and return its result. If another task stops the loop, as by `sys.exit()`, log that and
    run the loop again.
    """
    task = loop.create_task(work)
    while not task.done():
        try:
            with _other_loop_suspended():
                loop.run_until_complete(task)
        except BaseException as error:
            if task.done() or loop.is_running() or loop.is_closed():
                raise
            _log_loop_restart(error)
    return task.result()


@contextmanager
def _other_loop_suspended() -> Iterator[None]:
    """Let an event loop run in a thread in which another loop is registered as running.

    Playwright's synchronous API leaves its loop registered between calls, and needs it again for the next call.
    """
    other_loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(other_loop)


class ChildLoop:
    """The event loop of a child process. It is replaced if a job closes it, or runs it in another thread."""

    def __init__(self) -> None:
        self._start()

    def wait(self, work: Coroutine[Any, Any, BaseException | None]) -> BaseException | None:
        if not self._is_usable():
            self._start()
        return wait_in_this_thread(self._runner.get_loop(), work)

    def close(self) -> None:
        if self._is_usable():
            with _other_loop_suspended():
                self._runner.close()

    def _start(self) -> None:
        self._runner = asyncio.Runner()
        self._runner.get_loop().set_default_executor(SharedThreads(thread_name_prefix="asyncio"))
        record_programs(self._runner.get_loop())

    def _is_usable(self) -> bool:
        return not (self._runner.get_loop().is_closed() or self._runner.get_loop().is_running())


def call_hook(hook: Callable[..., Any], wait: Wait, *arguments: object) -> BaseException | None:
    """Call a plain or async function, and return its exception or None."""
    try:
        result = hook(*arguments)
        return wait(_capture_exception(result)) if isawaitable(result) else None
    except BaseException as error:  # noqa: BLE001 - sys.exit() in a hook must not end the relay
        return error


async def _capture_exception(work: Awaitable[Any]) -> BaseException | None:
    try:
        await work
    except BaseException as error:  # noqa: BLE001 - some exceptions would end the event loop
        return error
    return None


def _log_loop_restart(error: BaseException) -> None:
    text = "a task of a handler ended the event loop with %s: it runs again"
    log.warning(text, type(error).__name__, code="event_loop_restarted")
