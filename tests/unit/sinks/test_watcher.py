"""How long the thread of the watcher lives, and the time limits of blocking calls."""

import threading
import time
from unittest.mock import Mock

from sinks.runtime.hosting.watcher import Watcher
from tests.servers.base import wait_until


def test_the_thread_ends_after_the_shutdown_and_its_last_job():
    watcher, run = Watcher(), Mock()
    watcher.start(1.0)
    thread, watcher.runs["job"] = watcher._thread, run
    watcher.finish(is_hurried=True)
    run.check.reset_mock()
    wait_until(lambda: run.check.call_count >= 2, what="checks of the job that is left")
    watcher.runs.clear()
    wait_until(lambda: not thread.is_alive())


def test_jobs_are_checked_after_a_start_that_follows_the_shutdown():
    watcher = Watcher()
    for _ in range(3):
        watcher.start(1.0)
        watcher.runs["job"] = Mock()
        wait_until(lambda: watcher.runs["job"].check.called)
        watcher.runs.clear()
        watcher.finish(is_hurried=True)


def test_a_time_limit_expires_once_and_not_early_also_after_the_shutdown():
    watcher, times, in_time, began = Watcher(), [], Mock(), time.monotonic()
    with watcher.time_limit(0.2, in_time):
        pass
    with watcher.time_limit(0.3, lambda: times.append(time.monotonic())):
        watcher.finish(is_hurried=True)
        wait_until(lambda: times and watcher._thread is None)
    assert ([at - began >= 0.3 for at in times], in_time.called) == ([True], False)


def test_an_expiry_that_blocks_delays_no_job_and_no_other_expiry():
    watcher, is_blocked, is_over, other = Watcher(), threading.Event(), threading.Event(), Mock()
    with watcher.time_limit(0.0, lambda: is_blocked.set() or is_over.wait()):
        wait_until(is_blocked.is_set)
        watcher.runs["job"] = job = Mock()
        with watcher.time_limit(0.0, other):
            wait_until(lambda: other.called and job.check.called)
    is_over.set()
    watcher.runs.clear()
    watcher.finish(is_hurried=True)
