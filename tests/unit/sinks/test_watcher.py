"""How long the thread of the job watcher lives."""

from unittest.mock import Mock

from sinks.hosting.watcher import Watcher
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
