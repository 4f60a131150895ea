"""Tracks the *programs* (subprocesses) of a job in the relay's own process, and the helper threads of an async job.
Both survive an interrupt, but must not overlap with the job's next attempt.

The programs are found in /proc, so only on Linux. A job in a child process has a process group instead.

A thread that waits for a program cannot be interrupted, so the relay ends the program first. The wait then raises an
exception, because a job that ignores exit codes would go on as if the program had done its work. So does a read that
reaches the end of the program's output, which would otherwise look complete.
"""

import asyncio
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial, wraps
from pathlib import Path
from typing import Any, Final, NamedTuple

from sinks.local.interrupts import Interrupter
from sinks.local.pipes import watch_end
from sinks.local.running import RUNNING, Interrupted
from sinks.local.tracing import this_thread

POLL_INTERVAL_S: Final = 0.02


class HelperThread(NamedTuple):
    """The work that a thread does for an async job."""

    since: float
    """The `time.monotonic()` at which the work began."""
    interrupter: Interrupter
    """Cancels the thread's queries. It raises no exception in the thread."""
    is_cleanup: bool
    """True if the job started this work after its interrupt."""


class Programs:
    """The programs and helper threads of one job."""

    __slots__ = ("_cut_outputs", "_notified_during", "_signalled", "_start_times", "is_ending", "threads")

    def __init__(self) -> None:
        self._start_times: dict[int, float] = {}
        """The start time of each program by process id, to detect an id that a later process has reused."""
        self._signalled: Collection[tuple[int, int]] = ()
        self._notified_during: dict[int, int | None] = {}
        """For each thread whose program was signalled, by native id, the `id` of `sys.exception()` at the moment when
        `raise_if_terminated` notified it. None until then."""
        self._cut_outputs: Collection[int | None] = ()
        """The process ids of the programs at the end of whose output a read has raised."""
        self.threads: dict[int, HelperThread] = {}
        """The threads that work for an async job, by native id."""
        self.is_ending = False
        """True once the job has been interrupted."""

    @property
    def has_signalled_any(self) -> bool:
        """True if the relay has signalled a program of the job."""
        return bool(self._signalled)

    def add(self, pid: int, since: float = 0.0) -> None:
        """Add a process, unless it has ended or was started before `since`, in seconds since boot."""
        start = _start_time(pid)
        if start is not None and start >= since:
            self._start_times[pid] = start

    def begin_work(self, native_id: int, helper: HelperThread) -> None:
        """Note that a thread begins to work for the job. An exception of its earlier work is not raised again."""
        if self._notified_during.get(native_id) is not None:
            del self._notified_during[native_id]
        self.threads[native_id] = helper

    def add_started_by_thread(self, native_id: int, since: float) -> None:
        """Add the programs that a thread has started since this `time.monotonic()`. The caller must signal them."""
        if sys.platform != "linux":
            return
        clock_offset = time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
        # /proc rounds start times down to a clock tick.
        since_boot = since + clock_offset - 1 / os.sysconf("SC_CLK_TCK")
        previous_count = len(self._start_times)
        for pid in _children(Path(f"/proc/self/task/{native_id}")):
            # Skip `multiprocessing` workers, because their pool would wait forever for a killed worker's results.
            command = _read(Path(f"/proc/{pid}/cmdline"))
            if command != _read(Path("/proc/self/cmdline")) and b"from multiprocessing." not in command:
                self.add(pid, since_boot)
        if len(self._start_times) > previous_count:
            self._notified_during[native_id] = None

    def raise_if_terminated(self, pid: int | None = None, *, is_read: bool = False) -> None:
        """Raise an exception if the relay has ended a program of the calling thread.

        That happens once, so that the job's cleanup can use programs. But a job or a library may swallow the exception
        and read on. So the end of any terminated program's output raises too, and so does the later wait for that
        program, unless they are part of handling a new exception.

        Args:
            pid: the program that the thread has waited for or read from, if known.
        """
        native_id = threading.get_native_id()
        if native_id not in self._notified_during:
            return
        if self._notified_during[native_id] is None:
            self._notified_during[native_id] = id(sys.exception())
        else:
            has_gone_on = self._notified_during[native_id] == id(sys.exception())
            incomplete_pids = {signalled for signalled, _ in self._signalled} if is_read else self._cut_outputs
            if not (has_gone_on and pid in incomplete_pids):
                return
        if is_read:
            self._cut_outputs = {*self._cut_outputs, pid}
        if native_id in self.threads:
            # Other jobs reuse this thread, so raise an ordinary exception that lets `except Exception` roll back.
            raise ChildProcessError("the relay has ended the program, because its job has to stop")
        running = RUNNING.get()
        if running is not None and not running.is_interrupted:
            raise Interrupted

    def signal(self, signum: int) -> None:
        """Send a signal to the programs and their descendants. Only SIGKILL is sent to a process more than once."""
        for native_id, helper in list(self.threads.items()):
            self.add_started_by_thread(native_id, helper.since)
        # Skip programs that already got this signal, because their new children are part of their cleanup.
        pids = [pid for pid in self._running_pids() if signum == signal.SIGKILL or (pid, signum) not in self._signalled]
        for pid in pids:
            for task in _tasks(pid):
                for child in _children(task):
                    if child not in pids:
                        self.add(child)
                        pids.append(child)  # The outer loop reaches it too.
        self._signalled = {*self._signalled, *((pid, signum) for pid in pids)}
        for pid in pids:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signum)

    def end(self, deadline: float) -> None:
        """Wait until the programs and threads have ended. At `deadline`, a `time.monotonic()`, kill the programs."""
        while (self.threads or self._running_pids()) and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
        self.signal(signal.SIGKILL)
        while self.threads:
            time.sleep(POLL_INTERVAL_S)

    def _running_pids(self) -> list[int]:
        return [pid for pid, start in list(self._start_times.items()) if _start_time(pid) == start]


PROGRAMS: Final[ContextVar[Programs | None]] = ContextVar("programs of the running job", default=None)


@cache
def patch_subprocess_waits() -> None:
    """Patch `Popen.wait`, `os.system` and the pipes of a job's `Popen` to call `Programs.raise_if_terminated`.

    All functions of `subprocess` wait through `Popen.wait`.
    """
    subprocess.Popen.__init__ = _wrap_start(subprocess.Popen.__init__)  # type: ignore[method-assign]
    subprocess.Popen.wait = _wrap_wait(subprocess.Popen.wait)  # type: ignore[method-assign]
    os.system = _wrap_wait(os.system)


def _wrap_start(start: Callable[..., None]) -> Callable[..., None]:
    @wraps(start)
    def start_with_checked_pipes(
        program: subprocess.Popen[Any], /, args: Any, bufsize: int | None = -1, *others: Any, **options: Any
    ) -> None:
        start(program, args, bufsize, *others, **options)
        if PROGRAMS.get() is None:
            return
        # Only the end raises, because a terminated program may write while it cleans up.
        on_end = partial(_raise_if_terminated, program.pid, is_read=True)
        if program.stdout is not None:
            program.stdout = watch_end(program.stdout, bufsize, on_end)
        if program.stderr is not None:
            program.stderr = watch_end(program.stderr, bufsize, on_end)

    return start_with_checked_pipes


def _wrap_wait(wait: Callable[..., int]) -> Callable[..., int]:
    @wraps(wait)
    def checked_wait(*args: Any, **kwargs: Any) -> int:
        code = wait(*args, **kwargs)
        # The first argument is a `Popen`, or the command of `os.system`.
        _raise_if_terminated(getattr(args[0], "pid", None) if args else None)
        return code

    return checked_wait


def _raise_if_terminated(pid: int | None, *, is_read: bool = False) -> None:
    if (programs := PROGRAMS.get()) is not None:
        programs.raise_if_terminated(pid, is_read=is_read)


def record_programs(loop: asyncio.AbstractEventLoop) -> None:
    """Patch a loop to record each task's programs and helper threads in `PROGRAMS`.

    All tasks share one thread, so /proc cannot show which task started a program.
    """
    recorders: dict[str, Callable[..., Any]] = {
        "subprocess_exec": _start_recorded,
        "subprocess_shell": _start_recorded,
        "run_in_executor": _submit_recorded,
    }
    for name, recorder in recorders.items():
        with suppress(AttributeError):  # An application may have installed a loop that cannot be changed.
            setattr(loop, name, partial(recorder, getattr(loop, name)))


def _submit_recorded(submit: Callable[..., Any], /, executor: object, func: Callable[..., Any], *args: Any) -> Any:
    programs = PROGRAMS.get()
    if programs is None or not isinstance(executor, ThreadPoolExecutor | None):
        return submit(executor, func, *args)

    is_cleanup = programs.is_ending

    def run() -> Any:
        thread = this_thread()
        interrupter = Interrupter(thread, sys._getframe().f_code)
        programs.begin_work(thread.native_id, HelperThread(time.monotonic(), interrupter, is_cleanup))
        token = PROGRAMS.set(programs)
        try:
            return func(*args)
        finally:
            PROGRAMS.reset(token)
            interrupter.close()
            del programs.threads[thread.native_id]

    return submit(executor, run)


async def _start_recorded(start: Callable[..., Awaitable[tuple[Any, Any]]], /, *args: Any, **kwargs: Any) -> Any:
    transport, protocol = await start(*args, **kwargs)
    if (programs := PROGRAMS.get()) is not None:
        programs.add(transport.get_pid())
    return transport, protocol


def _start_time(pid: int) -> float | None:
    """Return a process's start time in seconds since boot, or None if the process has ended."""
    # The fields are those of proc_pid_stat(5), from the third on.
    fields = _read(Path(f"/proc/{pid}/stat")).rpartition(b")")[2].split()
    return int(fields[19]) / os.sysconf("SC_CLK_TCK") if fields and fields[0] not in (b"Z", b"X") else None


def _tasks(pid: int) -> Iterable[Path]:
    try:
        return list(Path(f"/proc/{pid}/task").iterdir())
    except OSError:
        return ()


def _children(task: Path) -> list[int]:
    return [int(pid) for pid in _read(task / "children").split()]


def _read(file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError:
        return b""
