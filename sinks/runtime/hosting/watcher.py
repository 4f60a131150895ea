"""The watcher: one thread that stops a process's jobs at a timeout or a shutdown, and enforces other time limits."""

import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from enum import IntEnum
from traceback import format_tb
from typing import Final

from sinks.basics.events import Events
from sinks.runtime.executors import VitalThread

log = Events("sinks.local")

TICK_S: Final = 0.1
"""Seconds between two checks of each running job, and of each time limit."""
KILL_DELAY_S: Final = 0.5
"""The maximum number of seconds by which killing a job is delayed, so that its queries can be cancelled."""


class Phase(IntEnum):
    """The phase of the process's shutdown."""

    RUNNING = 0
    GRACE = 1
    """Jobs may finish, but should stop if they can."""
    CLEANUP = 2
    """The grace period is over, and jobs are interrupted."""


class Watched(ABC):
    """One running job."""

    @abstractmethod
    def check(self, now: float, phase: Phase) -> None:
        """Take the next step of the job's stop, if one is due. `now` is the `time.monotonic()`."""

    @abstractmethod
    def end_queries(self) -> bool:
        """Cancel the job's queries, because its time is over. Return True while that is under way."""

    @abstractmethod
    def kill(self) -> None:
        """Kill the processes of the job, because its time to clean up is over, or the relay exits."""

    @abstractmethod
    def stuck_location(self, after: float) -> tuple[str, int] | None:
        """For a stuck job, return the resource that it blocks and the number of stuck jobs that this resource
        tolerates. A resource is, for example, a sink's threads or the event loop. Return None if the job is not stuck.

        Args:
            after: the seconds for which an event loop may be blocked.
        """


class Watcher:
    """The register of running jobs and time limits. After `finish`, its thread runs on until none of them is left."""

    def __init__(self) -> None:
        self.runs: dict[Hashable, Watched] = {}
        """The running jobs, each under a unique key. A job removes its own entry."""
        self.at_exit: dict[Hashable, Callable[[], None]] = {}
        """Functions for the end of the process, each under its owner or its name."""
        self.longest_cleanup_s = 0.0
        """The longest cleanup time, in seconds, that any sink allows a job or an `at_exit` function."""
        self.previous_check = time.monotonic()
        """The `now` of the check before the current one."""
        self._deadlines: dict[Callable[[], None], float] = {}
        """The `time.monotonic()` at which each function of `time_limit` is due."""
        self._logged_tracebacks: set[str] = set()
        self._phase = Phase.RUNNING
        self._thread: threading.Thread | None = None
        self._finished = threading.Event()
        self._lock = threading.Lock()

    def start(self, cleanup_s: float = 0.0) -> None:
        """Start the thread, unless it runs. Raises `RuntimeError` if that fails."""
        with self._lock:
            self.longest_cleanup_s = max(self.longest_cleanup_s, cleanup_s)
            self._finished.clear()
            if self._thread is None or not self._thread.is_alive():
                self.previous_check = time.monotonic()
                self._thread = VitalThread(self._serve, "job watcher")
                self._thread.start()

    @contextmanager
    def time_limit(self, seconds: float, expire: Callable[[], None]) -> Iterator[None]:
        """Call `expire` once if the block takes longer than `seconds`. The block goes on, and may end meanwhile."""
        self._deadlines[expire] = time.monotonic() + seconds
        try:
            self.start()
            yield
        finally:
            self._deadlines.pop(expire, None)

    def enter(self, phase: Phase) -> None:
        """Begin a phase of the shutdown."""
        self._phase = phase
        self._check()

    def stuck_locations(self, after: float) -> list[str]:
        """Return the names of the resources that have too many stuck jobs. See `Watched.stuck_location`."""
        counts = Counter(filter(None, (run.stuck_location(after) for run in self._running_jobs())))
        return sorted(name for (name, limit), count in counts.items() if count > limit)

    def kill(self) -> None:
        """Kill the processes of the remaining jobs, before their messages are released."""
        deadline = time.monotonic() + KILL_DELAY_S
        with self._guard():
            while sum(run.end_queries() for run in self._running_jobs()) and time.monotonic() < deadline:
                time.sleep(TICK_S / 10)
        for run in self._running_jobs():
            with self._guard():
                run.kill()

    def finish(self, *, is_hurried: bool) -> None:
        """End the shutdown. Run the functions of `at_exit`, unless `is_hurried`."""
        functions, self.at_exit, self._phase = self.at_exit, {}, Phase.RUNNING
        deadline = time.monotonic() + self.longest_cleanup_s
        for function in () if is_hurried else reversed(list(functions.values())):
            thread = threading.Thread(target=function, name="at exit", daemon=True)
            thread.start()
            thread.join(max(0.0, deadline - time.monotonic()))
        self._finished.set()

    def _running_jobs(self) -> list[Watched]:
        return list(self.runs.values())

    @contextmanager
    def _guard(self) -> Iterator[None]:
        """Log and suppress an error while stopping one job, so that the other jobs are still checked.

        The next check repeats the failed step.
        """
        try:
            yield
        except Exception as error:  # noqa: BLE001 - without the watcher, no job would time out
            if (
                trace := "".join([*format_tb(error.__traceback__), type(error).__name__])
            ) not in self._logged_tracebacks:
                self._logged_tracebacks.add(trace)
                log.error("a step of a job's stop failed", code="job_stop_failed", exception=trace)

    def _check(self) -> None:
        with self._lock:
            now = time.monotonic()
            for run in self._running_jobs():
                with self._guard():
                    run.check(now, self._phase)
            for expire in [callback for callback, deadline in self._deadlines.copy().items() if deadline <= now]:
                with suppress(RuntimeError):  # The callback gets its own thread, because it may block.
                    threading.Thread(target=expire, name="time limit", daemon=True).start()
                    self._deadlines.pop(expire, None)
            self.previous_check = now

    def _serve(self) -> None:
        while True:
            if self._finished.wait(TICK_S):
                # Under the lock, so that `start` never relies on a thread that is about to end.
                with self._lock:
                    if self._finished.is_set() and not (self.runs or self._deadlines):
                        self._thread = None
                        return
                time.sleep(TICK_S)
            self._check()


WATCHER: Final = Watcher()
