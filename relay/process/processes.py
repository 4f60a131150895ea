"""`relay run --processes N`: one command that runs several relays, so that it can use several cores.

The parent is a relay too, and the only one that serves HTTP. It forks after the imports, so that the children share
that memory. It forks before it builds any sink, because a child must not inherit threads or connections. For the same
reason, the parent cannot replace a child later, so all processes stop when one of them ends.
"""

import ctypes
import gc
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection, Pipe
from typing import Final, NamedTuple

from prometheus_client.core import Metric

from relay.config.registry import load_sink
from relay.config.settings import BaseSettings
from relay.errors import RelayError
from relay.runtime.log import log
from relay.telemetry.http import HealthResult

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
ABORT_SIGNAL: Final = signal.SIGUSR1
"""The signal that the parent sends to its children when it receives a second stop signal. A second SIGTERM cannot mean
an abort, because a child often receives two in a graceful stop: one from systemd or a terminal, and one from the
parent.
"""
CHILD_SIGNALS: Final = (*STOP_SIGNALS, ABORT_SIGNAL, signal.SIGHUP)
REPORT_INTERVAL_S: Final = 0.5
EXIT_TIMEOUT_S: Final = 10.0
"""Seconds after the grace period at which the parent kills a child that has not ended."""
PR_SET_PDEATHSIG: Final = 1


class Report(NamedTuple):
    """The health and the metrics of one process, which a child sends to its parent."""

    live: HealthResult
    ready: HealthResult
    metrics: Sequence[Metric]


class ChildFailed(RelayError):
    """A child process ended with an error. `exit_code` is the child's, or 128 plus the signal that killed it."""

    def __init__(self, pid: int, code: int) -> None:
        cause = f"was killed by signal {-code} ({signal.strsignal(-code)})" if code < 0 else f"exited with {code}"
        super().__init__(f"relay process {pid} {cause}, so all processes have stopped")
        self.exit_code = 128 - code if code < 0 else code


class ChildRelay:
    """The parent's record of one child process."""

    def __init__(self, pid: int, pipe: Connection) -> None:
        self.pid = pid
        self.pipe = pipe
        self.report: Report | None = None
        """The latest report; None before the first."""
        self._reported_at = math.inf
        self.code: int | None = None
        """The exit code, or the negative number of the signal that killed the child. None while the child runs."""

    def start(self) -> None:
        """Let the child start its relay, and receive its reports from now on."""
        self._reported_at = time.monotonic()
        with suppress(OSError):  # `poll` reports a child that is dead already.
            self.pipe.send(None)
        threading.Thread(target=self._receive, name=f"process {self.pid}", daemon=True).start()

    def is_silent(self, grace_s: float) -> bool:
        """Return whether the child's next report is overdue by more than `grace_s` seconds."""
        return time.monotonic() > self._reported_at + REPORT_INTERVAL_S + grace_s

    def poll(self) -> int | None:
        """Update and return `code`. For the main thread only."""
        if self.code is None:
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            self.code = os.waitstatus_to_exitcode(status) if pid else None
        return self.code

    def signal(self, signum: int) -> None:
        if self.code is None:
            with suppress(ProcessLookupError):  # A signal handler may have interrupted `poll`.
                os.kill(self.pid, signum)

    def _receive(self) -> None:
        with suppress(EOFError, OSError):
            while True:
                self.report = self.pipe.recv()
                self._reported_at = time.monotonic()


class Parent:
    """The first process's side of `--processes`. Without children, as for a single process, it does nothing."""

    def __init__(self) -> None:
        self.children: list[ChildRelay] = []
        self._stopping = False

    def start(self) -> None:
        """Let the children start. They wait for this call so that a startup error is reported only by the parent."""
        for child in self.children:
            child.start()

    def stop(self) -> None:
        """Begin the children's graceful stop, unless it has begun."""
        if not self._stopping:
            self.forward_stop()

    def forward_stop(self) -> None:
        """Pass on a stop signal: the first is a graceful stop, a later one an abort. Safe in a signal handler."""
        signum = ABORT_SIGNAL if self._stopping else signal.SIGTERM
        self._stopping = True
        self.forward(signum)

    def forward(self, signum: int) -> None:
        for child in self.children:
            child.signal(signum)

    def all_ended(self) -> bool:
        return None not in [child.poll() for child in self.children]

    def lost_child(self, *, drain: bool) -> bool:
        """Return whether a child has ended, and log that. With `drain`, exit code 0 does not count."""
        for child in self.children:
            code = child.poll()
            if code or (code == 0 and not drain):
                log.warning("a process has ended, so all stop", code="process_ended", child=child.pid, exit_code=code)
                return True
        return False

    def wait(self, deadline: float) -> None:
        """Wait for the children's end. Kill those that still run at `deadline`, a `time.monotonic()` value."""
        while not self.all_ended():
            if time.monotonic() >= deadline:
                self.forward(signal.SIGKILL)
            time.sleep(0.01)

    def raise_if_child_failed(self) -> None:
        """Raise `ChildFailed` if a child has ended with an error."""
        for child in self.children:
            if child.code:
                raise ChildFailed(child.pid, child.code)


class ParentLink:
    """A child's side of `--processes`: its connection to the parent."""

    def __init__(self, pipe: Connection) -> None:
        self._pipe = pipe
        self._closing = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, report: Callable[[], Report]) -> None:
        """Send `report()` to the parent periodically until `close`. Also unblock signals, so their handlers must
        already be installed.
        """
        signal.pthread_sigmask(signal.SIG_UNBLOCK, CHILD_SIGNALS)
        self._thread = threading.Thread(target=self._send, args=[report], name="reports", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Send the last report. A stop signal that comes later must not change the exit code, and is ignored."""
        for signum in CHILD_SIGNALS:
            signal.signal(signum, signal.SIG_IGN)
        self._closing.set()
        if self._thread:
            self._thread.join(1.0)

    def _send(self, report: Callable[[], Report]) -> None:
        is_last = False
        while not is_last:
            is_last = self._closing.wait(REPORT_INTERVAL_S)
            latest_report = report()
            try:
                self._pipe.send(latest_report)
            except OSError:
                os._exit(1)  # The parent is dead, and this system has no PR_SET_PDEATHSIG.


@contextmanager
def forked(processes: int, settings: BaseSettings) -> Iterator[Parent | ParentLink]:
    """Fork until there are `processes` processes. Each process runs the `with` block, but a child first waits for
    `Parent.start`.

    Raises:
        RelayError: the system refuses another process.
    """
    parent = Parent()
    parent_pid = os.getpid()
    if processes > 1:
        _import_sinks(settings)
        gc.freeze()  # A collection writes to every object that it scans, which would copy the shared pages.
        # If SIGCHLD was inherited as ignored, the children's exit codes would be lost.
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    try:
        pipe = _fork_children(parent, processes - 1)
        if pipe is None:
            yield parent
            return
    finally:
        if os.getpid() == parent_pid:
            parent.wait(deadline=0)
    _wait_for_start(pipe, parent_pid)
    parent_link = ParentLink(pipe)
    try:
        yield parent_link
    finally:
        parent_link.close()


def _import_sinks(settings: BaseSettings) -> None:
    for name in settings.sink_names:
        with suppress(Exception):  # The error is reported later, when the whole configuration is loaded.
            load_sink(settings.sources.at("sinks", name, "type"))


def _fork_children(parent: Parent, count: int) -> Connection | None:
    """Add `count` children to `parent`. Return None in the parent, and in a child its end of the pipe."""
    for _ in range(count):
        # A child keeps signals blocked until it has handlers for them.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, CHILD_SIGNALS)
        try:
            parent_end, child_end = Pipe()
            pid = os.fork()
        except OSError as error:
            raise RelayError(f"cannot start {count + 1} processes: {error.strerror}") from error
        if pid == 0:
            for pipe in (parent_end, *(sibling.pipe for sibling in parent.children)):
                pipe.close()
            return child_end
        parent.children.append(ChildRelay(pid, parent_end))
        child_end.close()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return None


def _wait_for_start(pipe: Connection, parent_pid: int) -> None:
    """Tie this child's life to its parent's, and wait for `Parent.start`. Exit if the parent has ended."""
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    with suppress(EOFError, OSError):
        pipe.recv()
        if os.getppid() == parent_pid:
            return
    os._exit(1)
