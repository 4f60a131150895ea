"""The programs that a job in the relay's own process has started. They must not run on beside the job's next attempt.

Only Linux can tell them, in /proc. Elsewhere none are found. A job in a child process has a process group instead.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, Final

POLL_INTERVAL_S: Final = 0.02


class Programs:
    """The programs of one job."""

    __slots__ = ("_starts",)

    def __init__(self) -> None:
        self._starts: dict[int, float] = {}
        """The start time of each program, by its process id. It tells the program from a later one with that id."""

    def add(self, pid: int, since: float = 0.0) -> None:
        """Add a process, unless it has ended or was started before `since`, in seconds since the machine's start."""
        if (start := _start_of(pid)) is not None and start >= since:
            self._starts[pid] = start

    def add_of_thread(self, native_id: int, seconds: float) -> None:
        """Add the programs that a thread of this process has started in the last `seconds`."""
        for pid in _children(Path(f"/proc/self/task/{native_id}")):
            # A pool of `multiprocessing` would wait for good for the results of a worker that is killed.
            command = _read(Path(f"/proc/{pid}/cmdline"))
            if command != _read(Path("/proc/self/cmdline")) and b"from multiprocessing." not in command:
                self.add(pid, time.clock_gettime(time.CLOCK_BOOTTIME) - seconds - 1 / os.sysconf("SC_CLK_TCK"))

    def signal(self, number: int) -> None:
        """Send a signal to the programs, and to all that these have started."""
        pids = self._running()
        for pid in pids:
            for child in (one for task in _tasks(pid) for one in _children(task) if one not in pids):
                self.add(child)
                pids.append(child)
        for pid in pids:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)

    def end(self, deadline: float) -> None:
        """Wait until the programs have ended. At `deadline`, a `time.monotonic()`, kill them."""
        while self._running() and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
        self.signal(signal.SIGKILL)

    def _running(self) -> list[int]:
        return [pid for pid, start in list(self._starts.items()) if _start_of(pid) == start]


PROGRAMS: Final[ContextVar[Programs | None]] = ContextVar("programs of the running job", default=None)


def record_programs(loop: asyncio.AbstractEventLoop) -> None:
    """Make a loop add each program that a task starts to `PROGRAMS`. All tasks share a thread, so /proc cannot tell."""
    for name in ("subprocess_exec", "subprocess_shell"):
        with suppress(AttributeError):  # An application may have installed a loop that cannot be changed.
            setattr(loop, name, partial(_start_recorded, getattr(loop, name)))


async def _start_recorded(start: Callable[..., Awaitable[tuple[Any, Any]]], /, *args: Any, **kwargs: Any) -> Any:
    transport, protocol = await start(*args, **kwargs)
    if (programs := PROGRAMS.get()) is not None:
        programs.add(transport.get_pid())
    return transport, protocol


def _start_of(pid: int) -> float | None:
    """Return the start of a running process in seconds since the machine's start; None if it has ended."""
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
