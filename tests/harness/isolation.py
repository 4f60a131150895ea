"""Puts the state of the process back after each test, so that no test depends on those before it.

What a fixture of a module or of the session has set up before the test stays. Nothing here waits or asserts.
"""

import asyncio
import gc
import inspect
import logging
import math
import os
import signal
import sys
import threading
from contextlib import ExitStack, contextmanager, suppress

import pytest
import structlog

from relay import jobs
from relay.runtime.liveness import MonitoredThread
from relay.runtime.log import log
from relay.write import json_text
from sinks import memory
from sinks.basics.events import Events
from sinks.basics.start_folder import START_FOLDER
from sinks.local import event_loop, lifecycle, results
from sinks.runtime.executors import VitalThread
from sinks.runtime.hosting import signals
from sinks.runtime.hosting.main_thread import MAIN_THREAD
from sinks.runtime.hosting.stop_signal import STOP_SIGNAL
from sinks.runtime.hosting.watcher import WATCHER

REGISTERS = (
    lifecycle._completed_start_hooks,
    results._logged_missing_kinds,
    jobs._first_definitions,
    memory._delivered,
    memory._hooks,
    signals._relay_handlers,
    VitalThread.dead,
    vars(log),
)
"""The product's dictionaries and sets that last as long as a process."""
ATTRIBUTES = (
    (json_text, "_encode"),
    (json_text, "_has_default"),
    (Events, "relay_logger"),
    (MAIN_THREAD, "has_application"),
    (MAIN_THREAD, "is_lent"),
    (START_FOLDER, "kept"),
    (START_FOLDER, "config_folder"),
    (STOP_SIGNAL, "received_at"),
    (WATCHER, "longest_cleanup_s"),
)
LOGGERS = tuple(map(logging.getLogger, (None, "relay", "sinks", "nats", "pika")))
"""The loggers whose levels the product sets. Not that of botocore, which it sets only once, at an import."""
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGCHLD)
"""Without SIGALRM, which ends a test that hangs."""
KEPT_VARIABLES = {"PYTEST_CURRENT_TEST", "TESTCONTAINERS_RYUK_DISABLED"}
"""The first is pytest's. The second is set once for the session, by whichever test first asks for a container."""


@pytest.fixture(autouse=True)
def _isolated(tmp_path_factory):
    with isolated(tmp_path_factory.getbasetemp()):
        yield


@contextmanager
def isolated(temporary):
    """Undo what the block does to the process. Forget the modules that it imports from the folder `temporary`."""
    with ExitStack() as stack:
        for part in (_environment(), _imports(temporary), _collector(), _signals(), _logging(), _product()):
            stack.enter_context(part)
        stack.callback(_excuse_threads)
        stack.callback(_forget_session_places)
        stack.callback(_end_shared_loop)
        stack.callback(_end_jobs)
        yield


@contextmanager
def _environment():
    folder, before = os.getcwd(), dict(os.environ)
    yield
    os.chdir(folder)
    for name in {name for name, _ in before.items() ^ dict(os.environ).items()} - KEPT_VARIABLES:
        if name in before:
            os.environ[name] = before[name]
        else:
            del os.environ[name]


@contextmanager
def _imports(temporary):
    path, modules = sys.path.copy(), sys.modules.copy()
    yield
    if sys.path != path:
        # A library that adds a folder of its own does so only once, when it is imported.
        sys.path[:] = path + [one for one in sys.path if one not in path and str(one).startswith(sys.prefix)]
    if len(sys.modules) != len(modules):
        for name, module in sys.modules.copy().items():
            # Not `getattr`, which would load a lazy module.
            if name not in modules and str(inspect.getattr_static(module, "__file__", "")).startswith(str(temporary)):
                sys.modules.pop(name, None)


@contextmanager
def _collector():
    thresholds, is_enabled = gc.get_threshold(), gc.isenabled()
    yield
    gc.set_threshold(*thresholds)
    (gc.enable if is_enabled else gc.disable)()


@contextmanager
def _signals():
    handlers = [(number, signal.getsignal(number)) for number in SIGNALS]
    yield
    for number, handler in handlers:
        if handler is not None and signal.getsignal(number) != handler:
            signal.signal(number, handler)


@contextmanager
def _logging():
    handlers, levels = logging.root.handlers.copy(), [(logger, logger.level) for logger in LOGGERS]
    configuration = structlog.get_config()
    yield
    logging.root.handlers = handlers
    for logger, level in levels:
        if logger.level != level:  # Setting a level visits every logger of the process.
            logger.setLevel(level)
    if structlog.get_config() != configuration:
        structlog.configure(**configuration)


@contextmanager
def _product():
    contents = [(register, register.copy()) for register in REGISTERS]
    values = [(owner, name, getattr(owner, name)) for owner, name in ATTRIBUTES]
    yield
    for register, content in contents:
        # Never emptied on the way, because a thread that the test has left may be using it.
        if isinstance(register, set):
            register.intersection_update(content)
        else:
            for key in register.copy().keys() - content.keys():
                register.pop(key, None)
        register.update(content)
    for owner, name, value in values:
        setattr(owner, name, value)


def _end_jobs():
    if WATCHER.runs:
        WATCHER.kill()
        WATCHER.runs = {}
    WATCHER.finish(is_hurried=True)


def _end_shared_loop():
    """The next async job gets a new loop. The old one goes on if it has tasks, since closing it would destroy them."""
    old, event_loop._loop = event_loop._loop, None
    if old is not None:
        with suppress(RuntimeError):  # A job has closed it.
            old.call(lambda: asyncio.all_tasks(old.loop) or old.close())


def _forget_session_places():
    # Not imported, because some environments have no Celery.
    if references := sys.modules.get("relay.celery.references"):
        references._places.clear()
        references._calls_without_place.clear()


def _excuse_threads():
    """Python cannot end a thread that a test has left waiting. It must not fail the health check of a later test."""
    for thread in threading.enumerate():
        if isinstance(thread, MonitoredThread):
            thread.back_by, thread.work_done_by = math.inf, lambda: math.inf
