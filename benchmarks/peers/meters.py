"""The CPU time and the memory of processes with their descendants, and a way to suspend them."""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil


def tree(*pids: int) -> list[psutil.Process]:
    """Return these processes and all their descendants."""
    roots = [psutil.Process(pid) for pid in pids]
    return [process for root in roots for process in (root, *root.children(recursive=True))]


def cpu_seconds(processes: Iterable[psutil.Process]) -> float:
    """Return the CPU time of these processes so far, including that of their children that have ended."""
    total = 0.0
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


def exact_cpu_seconds(process: psutil.Process) -> float:
    """Return the CPU time so far of a process with one thread, to the nanosecond. The usual steps are 10 ms."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return int(Path(f"/proc/{process.pid}/schedstat").read_text().split()[0]) / 1e9
    return 0.0


def memory_mib(processes: Iterable[psutil.Process]) -> float:
    """Return the proportional set size (PSS) that these processes of one program would have alone on the machine.

    Mapped files count once and in full. Plain PSS would share them with other contestants and with the broker.
    """
    private = files = 0
    for process in processes:
        with suppress(FileNotFoundError, ProcessLookupError):
            private += _kib(process, "smaps_rollup", "Pss_Anon")
            files = max(files, _kib(process, "status", "RssFile"))
    return (private + files) / 1024


def _kib(process: psutil.Process, file: str, field: str) -> int:
    found = re.search(rf"^{field}:\s+(\d+)", Path(f"/proc/{process.pid}/{file}").read_text(), re.MULTILINE)
    return int(found[1]) if found else 0


def suspend(processes: Iterable[psutil.Process]) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.suspend()


def resume(processes: Iterable[psutil.Process]) -> None:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            process.resume()


@contextmanager
def suspended(processes: list[psutil.Process]) -> Iterator[None]:
    """Keep these processes stopped (SIGSTOP) for the length of a `with` block."""
    suspend(processes)
    try:
        yield
    finally:
        resume(processes)
