"""The executors that run calls: a thread pool and an event loop.

All threads are daemons. The standard library's pool would delay the exit of the process until its work has ended.
"""

import asyncio
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from queue import SimpleQueue
from typing import Any, ClassVar

Work = Callable[[], Callable[[], None]]
"""A function to run in a pool. It returns a callback that reports the result."""
_Task = tuple[Work, Callable[[BaseException], None]]


class VitalThread(threading.Thread):
    """A daemon thread that nothing would replace. If an exception ends it, `/livez` fails."""

    dead: ClassVar[set[str]] = set()
    """The names of the vital threads that an exception has ended."""

    def __init__(self, run: Callable[[], None], name: str) -> None:
        super().__init__(target=run, name=name, daemon=True)

    def run(self) -> None:
        try:
            super().run()
        except BaseException:
            self.dead.add(self.name)
            raise


class ThreadPool:
    """Runs each function at once, in an idle thread or a new one.

    A thread becomes idle before it reports its result. If the report starts more work, the same thread runs that work,
    which saves a thread switch.

    Args:
        on_exit: called in each thread before it ends.
    """

    def __init__(self, name: str, on_exit: Callable[[], None] = lambda: None) -> None:
        self._name = name
        self._on_exit = on_exit
        self._idle: list[tuple[SimpleQueue[_Task | None], threading.Thread]] = []
        self._generation = 0
        self._retired: set[threading.Thread] = set()

    def run(self, work: Work, on_error: Callable[[BaseException], None]) -> None:
        """Run `work`, and pass any exception to `on_error`. Raises `RuntimeError` if no thread can be started."""
        try:
            inbox, _ = self._idle.pop()
        except IndexError:
            inbox = SimpleQueue()
            threading.Thread(target=self._serve, args=(inbox, self._generation), name=self._name, daemon=True).start()
        inbox.put((work, on_error))

    def retire(self) -> None:
        """End the calling thread after its current work, so that no other work inherits its state."""
        self._retired.add(threading.current_thread())

    def close(self, wait_s: float = 0.0) -> None:
        """End the idle threads, and wait up to `wait_s` seconds for each.

        Busy threads end after their work. The pool stays usable.
        """
        self._generation += 1
        idle_threads = []
        while True:
            try:
                inbox, thread = self._idle.pop()
            except IndexError:
                break
            inbox.put(None)
            idle_threads.append(thread)
        for thread in idle_threads:
            if thread is not threading.current_thread():
                thread.join(wait_s)

    def _serve(self, inbox: SimpleQueue[_Task | None], generation: int) -> None:
        idle_entry = (inbox, threading.current_thread())
        try:
            while (task := inbox.get()) is not None:
                work, on_error = task
                try:
                    report = work()
                except BaseException as error:  # noqa: BLE001 - without a report, its claim would be renewed for ever
                    report = partial(on_error, error)
                if is_kept := generation == self._generation and idle_entry[1] not in self._retired:
                    self._idle.append(idle_entry)
                try:
                    report()
                except BaseException:  # noqa: BLE001 - the next work may already be in this thread's inbox
                    sys.excepthook(*sys.exc_info())
                del task, work, on_error, report  # An idle thread must not keep a payload alive.
                if not is_kept:
                    return
        finally:
            self._retired.discard(idle_entry[1])
            self._on_exit()


class EventLoop:
    """An event loop in a thread of its own.

    Args:
        on_error: called with an exception that has stopped the loop, such as `SystemExit` in a task. The loop goes on.
        loop: a new loop to run, instead of the default kind.
    """

    def __init__(
        self,
        name: str,
        on_error: Callable[[BaseException], None] = lambda error: None,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        self.loop = loop or asyncio.new_event_loop()
        self._on_error = on_error
        self._inbox: deque[Callable[[], object]] = deque()
        self._is_woken = self._is_closing = False
        self._thread = VitalThread(self._serve, name)
        self._thread.start()

    @property
    def ident(self) -> int:
        """The `ident` of the loop's thread."""
        return self._thread.ident or 0

    def call(self, function: Callable[[], object]) -> None:
        """Call `function` in the loop's thread. It must not raise. Consecutive calls share one wake-up."""
        if threading.get_ident() == self._thread.ident:
            function()
            return
        self._inbox.append(function)
        if not self._is_woken:
            self._is_woken = True
            self.loop.call_soon_threadsafe(self._take_inbox, context=Context())

    def submit[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Run a coroutine as a task of the loop, from any thread. It goes on if a wait for its result times out."""
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def close(self) -> None:
        """Stop and close the loop. Only its own thread may call this."""
        self._is_closing = True
        self.loop.stop()

    def join(self, seconds: float | None = None) -> None:
        if threading.get_ident() != self._thread.ident:
            self._thread.join(seconds)

    def _take_inbox(self) -> None:
        self._is_woken = False
        while self._inbox:
            self._inbox.popleft()()

    def _serve(self) -> None:
        while not (self._is_closing or self.loop.is_closed()):
            try:
                self.loop.run_forever()
            except BaseException as error:  # noqa: BLE001 - one task's exception must not end the other tasks
                self._on_error(error)
        # Unlike `asyncio.run`, this does not wait for a DNS look-up that hangs.
        self.loop.close()
