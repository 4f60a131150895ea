"""The program of the child process that runs handlers for `executor = "process"`.

`sinks.local.process` starts it, with the file descriptors of a socket and of a pipe as its arguments. Jobs run in the
main thread, so a signal can interrupt them in a blocking call too.
"""

import json
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from functools import partial
from multiprocessing.connection import Connection
from queue import SimpleQueue
from types import FrameType
from typing import Final, cast

from sinks.local.event_loop import ChildLoop
from sinks.local.execution import Execution
from sinks.local.frames import is_relay_frame, packages_of
from sinks.local.handlers import Application, Handler, NotImportable
from sinks.local.last_stack import write_on_request
from sinks.local.lifecycle import start_application
from sinks.local.options import LocalOptions
from sinks.local.process import Abandon, Stop, Work, dump_result
from sinks.local.queries import cancel_all, query_of
from sinks.local.results import DONE, Failures, RunResult
from sinks.local.tracing import IS_TESTED, stack_from, stacks, this_thread
from sinks.runtime.hosting import signals
from sinks.runtime.hosting.patches import REMEDY, patching_library
from sinks.runtime.hosting.stop_signal import STOP_SIGNAL
from sinks.runtime.hosting.watcher import KILL_DELAY_S, TICK_S, WATCHER

INTERRUPT_SIGNAL: Final = signal.SIGURG
"""A signal that applications rarely use, and that other processes ignore."""


class ChildProgram:
    """The child's end of the connection, and the job that it runs."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._inbox: SimpleQueue[tuple[Work, Execution] | None] = SimpleQueue()
        self._execution: Execution | None = None
        self._main_thread = this_thread()
        self._packages = frozenset[str]()

    def run(self) -> None:
        """Import the application. Then run each message that the parent sends and reply, until it sends None."""
        # Only the relay acts on stop signals, so the running handler continues. Do not use SIG_IGN, because the
        # handler's subprocesses would inherit it.
        for signum in (signal.SIGINT, signal.SIGTERM):
            signals.handle(signum, lambda signum, frame: STOP_SIGNAL.note())
        try:
            options: LocalOptions = self._connection.recv()
        except EOFError, OSError:
            return
        self._packages = packages_of(options)
        threading.Thread(target=self._listen, daemon=True).start()
        with closing(ChildLoop()) as loop:
            try:
                application = start_application(options, loop.wait)
            except NotImportable as error:
                library = patching_library()
                hint = f", after the monkey patches of {library}: {REMEDY}" if library else ""
                self._send(json.dumps([f"{error}{hint}", error.trace(options)]).encode())
                return
            signals.handle(INTERRUPT_SIGNAL, lambda signum, frame: self._on_interrupt(frame))
            self._send(
                json.dumps({kind: handler.limits for kind, handler in application.handlers.by_kind.items()}).encode()
            )
            failures = Failures(application.hooks, loop.wait, options, application.handlers)
            while (queued_job := self._inbox.get()) is not None:
                work, execution = queued_job
                self._send(dump_result(copy_context().run(self._run, application, failures, work, execution)))
                if execution.must_stop and execution.programs.threads:
                    self._abandon()  # A thread of the stopped job could still commit.
                del queued_job, work, execution  # An idle child must not keep a payload alive.
            for on_stop in WATCHER.at_exit.values():
                on_stop()

    def _run(self, application: Application, failures: Failures, work: Work, execution: Execution) -> RunResult:
        if (error := cast(BaseException | None, work.failure)) is None:
            # The parent sends only kinds that this child has listed.
            handler = cast(Handler, application.handlers.handler(work.message.kind))
            error = execution.run(handler.run, partial(self._wake, execution), failures.wait)
        if error is None:
            return DONE
        conclude = partial(failures.conclude, error, work.message, execution.stop_outcome)
        if execution.interrupter is None or not failures.hooks:
            return conclude()
        # Run the hooks in another thread. In this thread, they could commit the job's unfinished transaction.
        with ThreadPoolExecutor(1) as hook_executor:
            return hook_executor.submit(copy_context().run, conclude).result()

    def _wake(self, execution: Execution) -> None:
        """Interrupt a job with a signal if it takes too long to reach a safe point.

        This cannot harm other jobs, because the child is replaced afterwards.
        """
        if not IS_TESTED or (execution.interrupter is not None and execution.interrupter.waited_s() >= TICK_S / 2):
            signal.pthread_kill(self._main_thread.ident, INTERRUPT_SIGNAL)

    def _on_interrupt(self, frame: FrameType | None) -> None:
        # A query is cancelled instead, so that the job's cleanup can still use the connection.
        if self._execution is not None and query_of(stack_from(frame)) is None:
            self._execution.raise_if_due()

    def _send(self, data: bytes) -> None:
        self._execution = None
        try:
            self._connection.send_bytes(data)
        except OSError:
            _kill_process_group()

    def _listen(self) -> None:
        stop: Stop | None = None
        try:
            while True:
                if stop is not None:
                    execution = self._execution
                    if execution is not None:
                        execution.stop(stop.outcome, by_force=stop.by_force)
                        if not self._connection.poll(TICK_S):
                            continue
                if (request := self._connection.recv()) is None:
                    break
                if isinstance(request, Abandon):
                    self._abandon()
                elif isinstance(request, Stop):
                    stop = request
                else:
                    stop = None
                    self._execution = Execution(request.message, packages=self._packages)
                    self._inbox.put((request, self._execution))
                request = execution = None
            if stop is not None and stop.outcome is not None:
                cancel_all(KILL_DELAY_S)  # The job may have left threads behind.
            self._inbox.put(None)
            # Wait until the relay disconnects, because no thread or `on_stop` hook may outlive the relay.
            self._connection.recv()
        except EOFError, OSError:
            pass
        finally:  # Exit after an unexpected error too, because a child that no longer listens cannot be stopped.
            self._abandon()

    def _abandon(self) -> None:
        """Kill this process and its children, because the job's time is over or the relay is gone.

        The current message will be run again, so neither its handler nor its queries may go on.
        """
        try:
            # Make the job sleep at its next step, so that it cannot begin another query.
            stack = stacks(self._main_thread.ident)[self._main_thread.ident]
            self._main_thread.watch(
                [frame for frame in stack if not is_relay_frame(frame)], lambda *step: time.sleep(2 * KILL_DELAY_S)
            )
            cancel_all(KILL_DELAY_S)
        finally:
            _kill_process_group()


def _kill_process_group() -> None:
    os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    write_on_request(int(sys.argv[2]))
    ChildProgram(Connection(int(sys.argv[1]))).run()
