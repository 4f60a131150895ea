"""The program of the child process that runs handlers for `executor = "process"`.

`sinks.local.process` starts it, with the file descriptor of a socket as its argument. Jobs run in the main thread, so
a signal can interrupt them in a blocking call too.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import threading
from contextvars import copy_context
from functools import partial
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Final, cast

from sinks.hosting import signals
from sinks.hosting.watcher import WATCHER
from sinks.local.django_connections import default_executor
from sinks.local.endings import DONE, Ending, Failures
from sinks.local.event_loop import wait_in_this_thread
from sinks.local.execution import Execution
from sinks.local.handlers import Application, Handler, NotImportable
from sinks.local.lifecycle import start_application
from sinks.local.options import LocalOptions
from sinks.local.process import Stop, Work, dump_ending

INTERRUPT_SIGNAL: Final = signal.SIGURG
"""A signal that applications rarely use, and that other processes ignore."""


class Child:
    """The child's end of the connection, and the job that it runs."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._inbox: SimpleQueue[tuple[Work, Execution] | None] = SimpleQueue()
        self._execution: Execution | None = None

    def run(self) -> None:
        """Import the application. Then run each message that the parent sends and reply, until it sends None."""
        # A signal for the whole group is handled by the relay: the running handler may finish. Not SIG_IGN: programs
        # that a handler starts would inherit it.
        for number in (signal.SIGINT, signal.SIGTERM):
            signals.handle(number, lambda number, frame: None)
        try:
            options: LocalOptions = self._connection.recv()
        except (EOFError, OSError):
            return
        threading.Thread(target=self._listen, daemon=True).start()
        with asyncio.Runner() as runner:
            runner.get_loop().set_default_executor(default_executor())
            wait = partial(wait_in_this_thread, runner.get_loop())
            try:
                application = start_application(options, wait)
            except NotImportable as error:
                self._send(json.dumps(str(error)).encode())
                return
            signals.handle(INTERRUPT_SIGNAL, lambda number, frame: self._on_interrupt())
            self._send(json.dumps({kind: one.limits for kind, one in application.handlers.by_kind.items()}).encode())
            failures = Failures(application.hooks, wait, options.log_error_text)
            while (received := self._inbox.get()) is not None:
                self._send(dump_ending(copy_context().run(_run, application, failures, *received)))
                del received  # An idle child must not keep a payload alive.
            for on_stop in WATCHER.at_exit.values():
                on_stop()

    def _on_interrupt(self) -> None:
        if self._execution is not None:
            self._execution.raise_if_due()

    def _send(self, data: bytes) -> None:
        self._execution = None
        try:
            self._connection.send_bytes(data)
        except OSError:
            _kill_process_group()

    def _listen(self) -> None:
        try:
            while (received := self._connection.recv()) is not None:
                if not isinstance(received, Stop):
                    self._execution = Execution(received.message)
                    self._inbox.put((received, self._execution))
                elif (execution := self._execution) is not None:
                    execution.stop(received.outcome, by_force=received.by_force)
                received = execution = None
        except (EOFError, OSError):
            _kill_process_group()
        self._inbox.put(None)


def _run(application: Application, failures: Failures, work: Work, execution: Execution) -> Ending:
    if (error := cast(BaseException | None, work.failure)) is None:
        # The parent sends only kinds that this child has listed.
        handler = cast(Handler, application.handlers.handler(work.message.kind))
        error = execution.run(handler.run, _interrupt_main_thread, failures.wait)
    return DONE if error is None else failures.conclude(error, work.message, execution.stop_outcome)


def _interrupt_main_thread() -> None:
    signal.pthread_kill(threading.main_thread().ident or 0, INTERRUPT_SIGNAL)


def _kill_process_group() -> None:
    """Kill this process and its children.

    Called when the connection to the relay is lost: the current message will be run again, so its handler must not go
    on.
    """
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    Child(Connection(int(sys.argv[1]))).run()
