"""The pool of threads reports the end of each piece of work, whatever raises."""

import sys
from functools import partial
from queue import SimpleQueue

from sinks.runtime.executors import ThreadPool


def fail():
    raise SystemExit


def test_work_that_raises_is_reported():
    pool, reports = ThreadPool("test"), SimpleQueue()
    pool.run(fail, reports.put)
    assert isinstance(reports.get(timeout=30), SystemExit)
    pool.close()


def test_the_next_work_runs_although_the_report_that_started_it_raises(monkeypatch):
    pool, reports = ThreadPool("test"), SimpleQueue()
    monkeypatch.setattr(sys, "excepthook", lambda kind, error, traceback: reports.put(kind))

    def report():
        pool.run(lambda: partial(reports.put, "next"), reports.put)
        fail()

    pool.run(lambda: report, reports.put)
    assert [reports.get(timeout=30) for _ in range(2)] == [SystemExit, "next"]
    pool.close()
