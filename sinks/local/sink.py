"""The local sink: a job queue without a broker, which calls the application's functions in threads or child processes.
docs/jobs/failures.md lists the outcome of each way in which a function ends.

Nothing is fenced: after a crash a function may be called again for a message that it has handled, under the same
`message_id`.
"""

import logging
import math
import platform
import threading
from collections.abc import Callable, Hashable, Iterator, Mapping
from concurrent.futures import CancelledError, Future
from functools import cache, partial
from typing import Any, Final

from sinks import base
from sinks.basics.events import Events
from sinks.contract.concurrency import Call, Capacity
from sinks.contract.message_checks import ChecksMessages, MessageCheck, Suggest
from sinks.doctor import Backlog, Examined, Finding
from sinks.local.declarations import Declarations
from sinks.local.definition import Limits
from sinks.local.doctor import examine
from sinks.local.event_loop import wait_on_shared_loop
from sinks.local.handlers import Handler, HandlerMap, NotImportable
from sinks.local.in_child import InChild
from sinks.local.in_relay import InTask, InThread
from sinks.local.lifecycle import log_import_failure, start_application
from sinks.local.message_checks import check_message
from sinks.local.options import LocalOptions
from sinks.local.process import ChildProcess, exit_timeout_s
from sinks.local.programs import patch_subprocess_waits
from sinks.local.results import Failures, no_handler, not_started
from sinks.local.runs import Run, Runner
from sinks.local.tracing import IS_TESTED
from sinks.runtime.executors import ThreadPool
from sinks.runtime.hosting.main_thread import MAIN_THREAD
from sinks.runtime.hosting.watcher import WATCHER
from sinks.runtime.scheduling.batches import ScheduledSink

log = Events("sinks.local")

DEFAULT_PREFETCH: Final = 1000
"""The default limit on the jobs that a worker claims ahead. A worker reaches it only if the jobs are quick."""
STILL_RUNNING: Final = base.Retry("not started: an earlier run in this process has not ended", counted=False)


class LocalSink(ScheduledSink[LocalOptions], Examined, ChecksMessages):
    """A sink that delivers a message by calling the application's handler for its kind."""

    Options = LocalOptions
    has_broker = False

    def __init__(self, config: base.SinkConfig[LocalOptions]) -> None:
        """Raises `ValueError` if there are options for a client library."""
        super().__init__(config)
        if config.client:
            raise ValueError("nothing: a local sink has no client library")
        self._options = options = config.options
        self._capacity = Capacity(options.concurrency, options.concurrency)
        self._handlers: HandlerMap[Handler] | None = None
        self._declarations = Declarations(config, HandlerMap({}))
        self._children = threading.local()
        failures = Failures({}, wait_on_shared_loop, options)
        self._runner = Runner(config.name, options, ThreadPool("handler", self._end_child), failures)
        self._is_open = False

    @classmethod
    def defaults(cls, options: LocalOptions) -> Mapping[str, Any]:
        return {"batch_messages": options.concurrency + DEFAULT_PREFETCH}

    @classmethod
    def orders_by_default(cls, options: LocalOptions, client: Mapping[str, Any]) -> bool:
        return True

    @classmethod
    def check_message(cls, options: LocalOptions, kind: str, payload: Any, suggest: Suggest) -> MessageCheck:
        return check_message(options, kind, payload, suggest)

    def capacity(self, destination: str | None = None) -> Capacity:
        return self._capacity

    def fingerprint(self) -> str:
        # The option `jobs` is left out, so that a relay with a new module of jobs can start beside the old relays.
        return "local " + ",".join(f"{kind}={name}" for kind, name in sorted(self._options.handlers.items()))

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        return examine(self._options)

    def open(self) -> None:
        if self._is_open:
            return
        runner = self._runner
        if log.isEnabledFor(logging.DEBUG):
            runner.options = runner.options.model_copy(update={"log_error_text": True})
        if not IS_TESTED:
            _warn_of_untested_python()
        WATCHER.start(runner.options.cleanup_timeout)
        if runner.options.executor == "process":
            limits_future: Future[HandlerMap[Limits]] = Future()
            runner.threads.run(partial(self._prepare_child, limits_future), limits_future.set_exception)
            limits = limits_future.result()
            # A shutdown may not wait for the worker, and the idle children must still call `on_stop`.
            WATCHER.at_exit[self] = self.close
        else:
            patch_subprocess_waits()
            try:
                application = MAIN_THREAD.call(partial(start_application, runner.options, wait_on_shared_loop))
            except NotImportable as error:
                log_import_failure(str(error), error.trace(runner.options))
                raise base.SinkUnavailable(str(error), unknown=False) from error
            except CancelledError as error:
                raise base.SinkUnavailable("the relay is stopping", unknown=False) from error
            self._handlers = application.handlers
            limits = HandlerMap({kind: handler.limits for kind, handler in application.handlers.by_kind.items()})
            runner.failures = Failures(application.hooks, wait_on_shared_loop, runner.options, application.handlers)
        self._declarations = Declarations(self.config, limits)
        self._is_open = True

    def start(self, call: Call) -> None:
        if (rewrite := self._declarations.rewrite(call)) is not None:
            call.end([rewrite])
            return
        kind = call.messages[0].kind
        identity = self._identity(call)
        if self._options.executor == "process":
            run: Run = InChild(call, self._runner, identity, self._child)
        elif self._handlers is None:
            raise base.SinkUnavailable("not started: the handlers are not imported yet", unknown=False)
        elif (handler := self._handlers.handler(kind)) is not None:
            run_class = InTask if handler.is_async else InThread
            run = run_class(call, self._runner, identity, handler)
        else:
            call.end([no_handler(kind).outcome])
            return
        # After a lost lease, this process may claim a message again while its first run is still going.
        if WATCHER.runs.setdefault(identity, run) is not run:
            call.end([STILL_RUNNING])
            return
        try:
            run.start()
        except (RuntimeError, OSError) as error:  # "can't start new thread"
            run.end(not_started(error))
        except BaseException as error:  # noqa: BLE001 - the run must leave the watcher's register
            run.fail(error)

    def stop(self, call: Call) -> None:
        run = WATCHER.runs.get(self._identity(call))
        if isinstance(run, Run) and run.call is call:
            run.cancel()

    def longest_send(self, batch: base.Batch) -> float:
        return math.inf  # `/livez` learns of jobs that do not end from the watcher, and not from this limit.

    def close(self) -> None:
        self._is_open = False
        WATCHER.at_exit.pop(self, None)
        self._runner.threads.close(exit_timeout_s(self._options) + 1)

    def _identity(self, call: Call) -> Hashable:
        """Return the identity that must be unique among running jobs: an ordered message's key, or else its id."""
        message = call.messages[0]
        is_keyed = self.config.ordered and message.key is not None
        return self.config.name, message.key if is_keyed else message.message_id.int

    def _child(self) -> ChildProcess:
        """Return the calling thread's child process."""
        if not hasattr(self._children, "child"):
            self._children.child = ChildProcess(self._runner.options)
        child: ChildProcess = self._children.child
        return child

    def _prepare_child(self, limits_future: Future[HandlerMap[Limits]]) -> Callable[[], None]:
        self._child().prepare()
        return partial(limits_future.set_result, self._child().limits)

    def _end_child(self) -> None:
        if hasattr(self._children, "child"):
            self._child().close()


@cache
def _warn_of_untested_python() -> None:
    text = "this release has not been tested with Python %s, so it interrupts no job in a thread"
    log.warning(text, platform.python_version(), code="interrupts_unavailable")
