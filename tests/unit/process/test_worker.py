"""How long a worker waits between two rounds: not at all while there is work, a share of how long it was idle after.

In the same way could go: a worker that no wake-up reaches, or that ends with the first exception.
"""

from __future__ import annotations

import threading
import time
from itertools import count, pairwise
from unittest.mock import Mock

import pytest

from relay.delivery.batch_engine import BatchEngine
from relay.errors import DatabaseUnavailable
from relay.process import sleep
from relay.process.sleep import BUSY_POLL_S, MAX_POLL_INTERVAL_S, MIN_POLL_INTERVAL_S, STAND_BY_S, WatchMode
from relay.process.worker import Worker
from relay.runtime.shutdown import Shutdown
from tests.harness.clock import replace_time
from tests.servers.base import wait_until


class Rounds(BatchEngine):
    """Says after each round what it is told; what is an exception is raised."""

    def __init__(self, *answers: float | Exception | None, stopping: Shutdown | None = None) -> None:
        self.name = "main"
        self.answers = list(answers)
        self.closed = False
        self.rounds = 0
        self.waited_s = 0.0
        self.queue = Mock(in_flight={}, until_recheck=lambda since: None)
        self.queue.shared.circuit.reason = None
        self._stop = stopping

    def run_once(self) -> float | None:
        self.rounds += 1
        answer = self.answers.pop(0)
        if not self.answers and self._stop:
            self._stop.stop()
        if isinstance(answer, Exception):
            raise answer
        return answer

    def close(self) -> None:
        self.closed = True


class Waits(threading.Event):
    """Notes how long it was waited for it."""

    def __init__(self) -> None:
        super().__init__()
        self.seconds: list[float | None] = []

    def wait(self, timeout: float | None = None) -> bool:
        self.seconds.append(timeout)
        return False


def polling(*answers: float | None, idle_for: float = 0.0) -> tuple[Worker, Waits]:
    worker, waits = Worker(Rounds(*answers), Shutdown()), Waits()
    worker.sleep._wake = waits
    worker.sleep._worked_at = worker.sleep._unnotified_work_at = time.monotonic() - idle_for
    return worker, waits


def test_it_goes_on_at_once_while_there_is_work() -> None:
    worker, waits = polling(0.0, idle_for=100)
    before, worker.idle, began = worker.idle, True, time.monotonic()
    worker.round()
    assert (waits.seconds, worker.idle, before) == ([], False, False)
    assert worker.sleep._worked_at >= began, "it is busy now"


@pytest.mark.parametrize(
    ("idle_for", "least", "most"),
    [
        (0.0, 0.75 * MIN_POLL_INTERVAL_S, MAX_POLL_INTERVAL_S),
        (0.4, 0.75 * 0.1, MAX_POLL_INTERVAL_S),
        (2.0, 0.75 * 0.5, MAX_POLL_INTERVAL_S),
        (1000.0, 0.75 * MAX_POLL_INTERVAL_S, MAX_POLL_INTERVAL_S),
    ],
)
def test_it_waits_a_quarter_of_how_long_it_was_idle(idle_for: float, least: float, most: float) -> None:
    """A busy machine makes it idle for longer."""
    worker, waits = polling(None, idle_for=idle_for)
    worker.round()
    (seconds,) = waits.seconds
    assert seconds is not None
    assert least <= seconds <= most
    assert worker.idle


def test_it_waits_shortly_at_first(monkeypatch) -> None:
    worker, waits = polling(None)
    replace_time(monkeypatch, sleep, monotonic=lambda: worker.sleep._worked_at)
    worker.round()
    assert waits.seconds[0] <= MIN_POLL_INTERVAL_S


@pytest.mark.parametrize(
    ("watch", "told", "waited_s", "polls"),
    [
        (WatchMode.LISTENS, True, 1.0, False),
        (WatchMode.LISTENS, False, 0.0, True),
        (WatchMode.POLLS, True, 0.0, True),
        (WatchMode.STANDS_BY, False, STAND_BY_S, True),
        (WatchMode.STANDS_BY, False, 0.0, False),
    ],
)
def test_it_polls_only_after_work_that_nobody_told_it_of(monkeypatch, watch, told, waited_s, polls) -> None:
    replace_time(monkeypatch, sleep, monotonic=Mock(side_effect=count(time.monotonic(), 1e-4)))
    worker, waits = polling(None, 0.0, 0.0, None, idle_for=100)
    worker.sleep.watch, worker.engine.waited_s = watch, waited_s
    worker.round()
    worker.sleep.wake(notified=told)
    for _ in range(3):
        worker.round()
    assert (waits.seconds[-1] <= MIN_POLL_INTERVAL_S) is polls


def test_a_busy_sink_is_polled_often_because_its_writers_do_not_notify() -> None:
    worker, waits = polling(None, idle_for=100)
    worker.sleep.watch = WatchMode.BUSY
    worker.round()
    assert waits.seconds[0] <= BUSY_POLL_S


def test_the_schedulers_poll_stands_in_for_its_own() -> None:
    worker, waits = polling(None, idle_for=100)
    worker.sleep.quiet_until = time.monotonic() + 1000
    waits.wait = Mock(side_effect=[False, False, True])
    worker.round()
    assert waits.wait.call_count == 3
    assert worker.engine.rounds == 1


def test_a_long_sleep_pings_the_database_and_ends_when_that_fails(monkeypatch) -> None:
    worker, waits = polling(None, idle_for=100)
    started, pings = time.monotonic(), []

    def query(_):
        pings.append(sum(waits.seconds))
        if len(pings) == 3:
            raise DatabaseUnavailable("the connection was lost")
        return [(True,)]

    replace_time(monkeypatch, sleep, monotonic=lambda: sum(waits.seconds) + started)
    # A real wait always overruns a little.
    waits.wait = lambda seconds: waits.seconds.append(seconds + 0.001)
    worker.engine.queue.database.query, worker.sleep.quiet_until = query, started + 1000
    worker.round()
    assert [30 < later - earlier < 46 for earlier, later in pairwise([0, *pings])] == [True] * 3
    assert (sum(waits.seconds), worker.engine.rounds) == (pings[-1], 1)


def test_what_the_engine_says_counts() -> None:
    worker, waits = polling(0.7, idle_for=100)
    worker.round()
    assert (waits.seconds, worker.idle) == ([0.7], True)


def test_who_wakes_it_ends_its_wait() -> None:
    worker = Worker(Rounds(60.0, 0.0), Shutdown())
    thread = threading.Thread(target=worker.round)
    thread.start()
    wait_until(lambda: worker.idle)
    worker.wake()
    thread.join(30)
    assert not thread.is_alive()


def test_a_wake_up_from_before_a_round_does_not_end_the_wait_after_it() -> None:
    worker, waits = polling(0.7)
    worker.wake()
    worker.round()
    assert not waits.is_set()


def test_an_exception_ends_no_worker() -> None:
    """It goes on slowly; and a stop ends that wait, too."""
    waits: list[float | None] = []

    class Noting(Shutdown):
        def wait(self, seconds: float | None = None) -> bool:
            waits.append(seconds)
            return False

    stopping = Noting()
    engine = Rounds(ValueError("whatever it is"), 0.0, stopping=stopping)
    Worker(engine, stopping).run()
    assert (engine.rounds, engine.closed) == (2, True)
    assert waits == [MAX_POLL_INTERVAL_S]
