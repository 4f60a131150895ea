"""Checks of interrupts that need only the standard library, so that any Python can run them:
`-m tests.harness.interrupted`."""

import difflib
import importlib
import io
import logging
import queue
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count, repeat

from sinks.local.interrupts import Interrupter
from sinks.local.tracing import this_thread

CHECKS = []
LOCK = threading.Lock()


def check(function):
    CHECKS.append(function)
    return function


def wait_until(is_true):
    deadline = time.monotonic() + 30
    while not is_true():
        assert time.monotonic() < deadline
        time.sleep(0.001)


class Stop(BaseException):
    pass


@contextmanager
def holding():
    LOCK.acquire()
    try:
        yield
    finally:
        LOCK.release()


class Holder:
    async def __aenter__(self):
        LOCK.acquire()

    async def __aexit__(self, *error):
        LOCK.release()


def each_way_to_hold_a_lock(begin):  # noqa: PLR0912
    begin()
    for n in range(3):
        with LOCK:
            abs(n)
        with LOCK, suppress(KeyError):
            {}[n]
        LOCK.acquire()
        try:
            abs(n)
        finally:
            abs(n)
            for _ in range(2):
                abs(n)
            LOCK.release()
        with holding():
            left = 3
            while left:
                left -= 1
            while True:
                try:
                    if abs(left := left + 1) > 2:
                        break
                    {}[n]
                except KeyError:
                    continue
        with LOCK:
            try:
                {}[n]
            except KeyError, ValueError:
                abs(n)
        with LOCK:
            for one in [abs(one) for one in range(3) if one]:
                if one == 1:
                    continue
                if one == n:
                    break
        LOCK.acquire()
        try:
            abs(n)
        finally:
            try:  # noqa: SIM105
                {}[n]
            except KeyError:
                pass
            LOCK.release()
        LOCK.acquire()
        try:
            int("x")
        except ValueError:
            LOCK.release()
        except BaseException:
            LOCK.release()
            raise
    with LOCK:
        return abs(n)


async def holds_a_lock_in_a_coroutine(begin):
    begin()
    for n in range(3):
        async with Holder():
            abs(n)


def run_coroutine(begin):
    with suppress(StopIteration):
        holds_a_lock_in_a_coroutine(begin).send(None)


@check
def no_place_leaves_a_lock_held():
    for function, least in ((each_way_to_hold_a_lock, 60), (run_coroutine, 6)):
        for skipped in count():
            errors = iter([*repeat(None, skipped), Stop()])
            interrupter = Interrupter(this_thread(), function.__code__, errors.__next__)
            try:
                function(interrupter.advance)
                break
            except Stop:
                assert not LOCK.locked(), (function, skipped)
            finally:
                interrupter.close()
        assert skipped >= least, skipped


class Job:
    """A function in a thread."""

    def __init__(self, function, *arguments):
        self.error = self.interrupter = None
        self.thread = threading.Thread(target=self._run, args=(function, arguments), daemon=True)
        self.thread.start()
        wait_until(lambda: self.interrupter)

    def _run(self, function, arguments):
        self.interrupter = Interrupter(this_thread(), function.__code__, Stop)
        try:
            function(*arguments)
        except BaseException as error:  # noqa: BLE001
            self.error = type(error)
        self.interrupter.close()

    def stop(self):
        def has_ended():
            self.interrupter.advance()
            self.thread.join(0.01)
            return not self.thread.is_alive()

        wait_until(has_ended)
        assert self.error is Stop, self.error


@check
def a_commit_that_begins_while_the_stack_is_examined_is_noticed():
    steps, reached = queue.SimpleQueue(), queue.SimpleQueue()

    def commit():
        reached.put(None)
        steps.get()

    def work():
        reached.put(this_thread())
        steps.get()
        commit()

    job = Job(work)
    thread = reached.get()
    watch = thread.watch

    def watch_late(*arguments):
        steps.put(None)
        reached.get()
        watch(*arguments)

    thread.watch = watch_late
    job.interrupter.advance()
    assert job.interrupter.may_have_committed
    steps.put(None)
    job.thread.join()


def library(source):
    """Return the function `work` of an installed module."""
    exec(compile(source, "/venv/site-packages/library.py", "exec"), names := {"__name__": "library", "time": time})
    return names["work"]


def spins():
    while True: pass  # fmt: skip  # noqa: E701


def spins_in_a_handler():
    try:
        {}[0]
    except KeyError:
        while True:
            pass


def spins_after_a_handler():
    try:
        return {}[0]
    except KeyError:
        pass
    while True:
        pass


def catches_everything_else():
    while True:
        with suppress(Exception):
            time.sleep(0.001)


def compares():
    difflib.SequenceMatcher(None, "ab" * 50_000, "ba" * 50_000, autojunk=False).ratio()


@check
def whatever_spins_is_stopped():
    for function in (
        *(spins, spins_in_a_handler, spins_after_a_handler, catches_everything_else, compares),
        lambda: [0 for _ in repeat(0) if not _ is not None],
        library("def work():\n while True: time.sleep(0.05)"),
        library("def work(n=99):\n return n if n < 2 else work(n - 1) + work(n - 2)"),
    ):
        job = Job(function)
        time.sleep(0.01)
        job.stop()


@check
def nothing_runs_after_a_blocking_call_but_cleanup():
    def work(gate, story):
        try:
            story.append("begun")
            gate.get()
            story.append("went on")
        finally:
            for _ in range(4):
                time.sleep(0.1)
            story.append("cleaned up")

    job = Job(work, gate := queue.SimpleQueue(), story := [])
    wait_until(lambda: story)
    for _ in range(3):
        time.sleep(0.01)
        job.interrupter.advance()
    # Another thread runs the same function meanwhile.
    (open_gate := queue.SimpleQueue()).put(None)
    work(open_gate, other := [])
    gate.put(None)
    job.thread.join(30)
    assert (job.error, story, other) == (Stop, ["begun", "cleaned up"], ["begun", "went on", "cleaned up"]), story


@check
def what_logging_or_the_collector_has_called_is_not_interrupted():
    def slowly(*reference):
        story.append("begun")
        for _ in range(40):
            time.sleep(0.01)
        story.append("ended")
        return ""

    class Slow:
        __str__ = slowly

    class Finalized:
        def __del__(self):
            slowly()

    def with_callback():
        return weakref.ref(Slow(), lambda reference: slowly())

    def work(action):
        action()
        spins()

    for action in (lambda: new_logger().warning("%s", Slow()), Finalized, with_callback):
        story = []
        job = Job(work, action)
        wait_until(lambda: story)  # noqa: B023
        job.stop()
        assert story == ["begun", "ended"], (action, story)


def new_logger():
    logger = logging.Logger("shop")
    logger.addHandler(logging.StreamHandler(io.StringIO()))
    return logger


@check
def shared_things_survive(stops=30):
    logger, line, slots, pool = new_logger(), queue.Queue(), threading.Semaphore(), ThreadPoolExecutor(1)

    def use_all():
        logger.warning("line")
        line.put(0)
        line.get()
        with slots:
            pool.submit(abs, 0).result()
        sys.modules.pop("colorsys", None)
        with suppress(KeyError):  # Another thread has removed it meanwhile.
            importlib.import_module("colorsys")

    def work():
        while True:
            use_all()

    jobs = [Job(work) for _ in range(3)]
    for _ in range(stops):
        jobs.append(Job(work))
        jobs.pop(0).stop()
    for job in jobs:
        job.stop()
    use_all()
    pool.shutdown()


if __name__ == "__main__":
    for one in CHECKS:
        print(one.__name__, flush=True)
        one()
    shared_things_survive(int(sys.argv[1]))
