"""What one test does to its process does not reach the next."""

import gc
import logging
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module

import structlog

from relay import jobs
from relay.config.settings import LogSettings
from relay.runtime.liveness import MonitoredThread, stuck_threads
from relay.runtime.log import log
from relay.telemetry.logs import configure
from sinks.base import DELIVERED, SinkConfig
from sinks.basics.events import Events
from sinks.local.event_loop import shared_loop
from sinks.local.options import LocalOptions
from sinks.local.sink import LocalSink
from sinks.runtime.hosting.watcher import WATCHER, Phase
from sinks.testing import batch, message
from tests.harness.isolation import isolated
from tests.servers.base import wait_until

APPLICATION = """
import threading, relay.jobs
began, may_end = threading.Event(), threading.Event()

@relay.jobs.job
def only_here(): ...

def waits(message):
    began.set()
    may_end.wait()
"""


def state():
    return (
        (os.getcwd(), dict(os.environ), sys.path.copy(), "passing" in sys.modules, jobs._first_definitions.copy()),
        (gc.get_threshold(), gc.isenabled(), signal.getsignal(signal.SIGTERM)),
        (logging.root.handlers.copy(), logging.getLogger("sinks").level, structlog.get_config()),
        (vars(log).copy(), Events.relay_logger),
    )


def test_the_settings_of_the_process_come_back(tmp_path):
    (tmp_path / "passing.py").write_text(APPLICATION)
    before = state()
    with isolated(tmp_path):
        os.chdir(tmp_path)
        os.environ["ONLY_HERE"] = os.environ.pop("PATH")
        sys.path.insert(0, str(tmp_path))
        import_module("passing")
        gc.set_threshold(12345)
        gc.disable()
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        configure(LogSettings(level="debug"))
        structlog.configure(processors=[])
    assert state() == before


def test_a_job_that_is_left_running_concerns_no_later_test(tmp_path):
    (tmp_path / "passing.py").write_text(APPLICATION)
    sink = LocalSink(SinkConfig("jobs", LocalOptions(handlers={"*": "passing:waits"}, on_stop="builtins:dict")))
    with ThreadPoolExecutor(1) as pool:
        with isolated(tmp_path):
            os.chdir(tmp_path)
            sink.open()
            application, loop, watcher = sys.modules["passing"], shared_loop().loop, WATCHER._thread
            sent = pool.submit(sink.send, batch([message(1)]))
            application.began.wait()
            WATCHER.enter(Phase.GRACE)
        left = (dict(WATCHER.runs), WATCHER.at_exit, WATCHER._phase, WATCHER.longest_cleanup_s)
        application.may_end.set()
        assert sent.result() == [DELIVERED]
    sink.close()
    assert left == ({}, {}, Phase.RUNNING, 0)
    wait_until(lambda: loop.is_closed() and not watcher.is_alive())


def test_a_thread_that_is_left_waiting_is_not_stuck_for_later_tests(tmp_path):
    may_end = threading.Event()
    with isolated(tmp_path):
        MonitoredThread(may_end.wait, "left").start()
        assert "left" in stuck_threads(-1)
    assert "left" not in stuck_threads(-1)
    may_end.set()
