"""Imports an application in the main thread, where Python allows a module to set signal handlers."""

import gc
import logging
import signal
import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import Context
from typing import Any, Final

from sinks.basics.events import RELAY_HANDLER

APPLICATION_THRESHOLD: Final = 2000
"""The garbage collector's threshold once an application is imported, which is Python's default.

The relay's own threshold is far higher, which suits its many small objects. An application's garbage may consist of a
few large objects, which must be collected sooner.
"""


class MainThread:
    """Runs application code in the main thread. Outside `serving`, the code runs in the calling thread."""

    def __init__(self) -> None:
        self._wake: Callable[[], None] | None = None
        self._signals: Collection[int] = ()
        self.has_application = False
        self._pending: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        self._lock = threading.Lock()
        self.is_lent = False
        """True while the main thread runs the application's code."""

    @contextmanager
    def serving(self, signals: Collection[int], wake: Callable[[], None]) -> Iterator[None]:
        """Take the calls of other threads while the block runs. Those that are left at its end are cancelled.

        Args:
            signals: the signals whose handlers stay the relay's.
            wake: makes the main thread call `run_pending` soon.
        """
        self._wake = wake
        self._signals = signals
        try:
            yield
        finally:
            with self._lock:
                self._wake = None
                while self._pending:
                    self._pending.popleft()[1].cancel()

    def call[T](self, function: Callable[[], T]) -> T:
        """Call a function in the main thread, and return its result."""
        future: Future[T] = Future()
        with self._lock:
            if (wake := self._wake) is not None:
                self._pending.append((function, future))
        if wake is None:
            return Context().run(function)
        wake()
        return future.result()

    def run_pending(self) -> None:
        """Run the calls that wait. Only the main thread may call this."""
        while self._pending:
            function, future = self._pending.popleft()
            if not self.has_application:  # Set the threshold only once, because the application may change it.
                self.has_application = True
                gc.set_threshold(APPLICATION_THRESHOLD)
            try:
                future.set_result(self._run(function))
            except BaseException as error:  # noqa: BLE001 - passed on through the future
                future.set_exception(error)

    def _run[T](self, function: Callable[[], T]) -> T:
        handlers = {number: signal.getsignal(number) for number in self._signals}
        # `logging.basicConfig` does nothing while the root logger has a handler.
        root = logging.getLogger()
        relay_handlers = [log_handler for log_handler in root.handlers if log_handler.name == RELAY_HANDLER]
        root.handlers = [log_handler for log_handler in root.handlers if log_handler not in relay_handlers]
        try:
            self.is_lent = True
            return Context().run(function)
        finally:
            self.is_lent = False
            root.handlers = root.handlers or relay_handlers
            for number, handler in handlers.items():
                signal.signal(number, handler)


MAIN_THREAD: Final = MainThread()
