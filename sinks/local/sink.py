"""The local sink: a job queue without a broker, which calls the application's functions in threads or child processes.
docs/sinks/local.md lists the outcome of each way in which a function ends.

Nothing is fenced: after a crash a function may be called again for a message that it has handled, under the same
`message_id`.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final

from sinks import base
from sinks.concurrency import Call, Capacity
from sinks.doctor import Backlog, Examined, Finding
from sinks.executors import ThreadPool, Watchdog
from sinks.local.handlers import Handler, HandlerMap, LocalOptions, NotImportable, load, log
from sinks.local.process import EXIT_TIMEOUT_S, START_TIMEOUT_S, InProcess
from sinks.local.runs import INTERRUPT_GRACE_S, InChild, InTask, InThread, Run, not_started
from sinks.scheduling.batches import ScheduledSink

PREFETCHED: Final = 1000
"""The most quick jobs that a worker fetches ahead by default."""
MAX_LOGGED_KINDS: Final = 100
"""The most kinds without a handler that are logged. Writers choose kinds, so their number has no bound."""


class LocalSink(ScheduledSink[LocalOptions], Examined):
    """A sink that delivers a message by calling the application's handler for its kind."""

    Options = LocalOptions

    def __init__(self, config: base.SinkConfig[LocalOptions]) -> None:
        """Raises `ValueError` if there are options for a client library."""
        super().__init__(config)
        if config.client:
            raise ValueError("nothing: a local sink has no client library")
        self._options = options = config.options
        self._capacity = Capacity(options.concurrency, options.concurrency)
        self._kinds = HandlerMap(options.handlers)
        self._handlers: Mapping[str, tuple[type[InThread | InTask], Handler]] = {}
        self._missing: set[str] = set()
        self._children = threading.local()
        self._threads = ThreadPool("handler", self._end_child)
        expire = partial(Run.expire, timed_out=base.Retry(f"timed out after {options.timeout:g} s"))
        self._watchdog = Watchdog[Run]("handler timeouts", lambda: options.timeout, expire)
        self._on_traceback = _log_traceback if log.isEnabledFor(logging.DEBUG) else None
        self._is_open = False

    @classmethod
    def defaults(cls, options: LocalOptions) -> Mapping[str, Any]:
        return {"batch_messages": options.concurrency + PREFETCHED}

    def capacity(self, destination: str | None = None) -> Capacity:
        return self._capacity

    def fingerprint(self) -> str:
        return "local " + ",".join(f"{kind}={name}" for kind, name in sorted(self._options.handlers.items()))

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        return iter(())  # There is no broker, and importing the handlers would run the application's code.

    def open(self) -> None:
        if self._is_open:
            return
        self._on_traceback = _log_traceback if log.isEnabledFor(logging.DEBUG) else None
        if self._options.executor == "process":
            prepared: Future[object] = Future()
            self._threads.run(partial(self._prepare_child, prepared))
            prepared.result()
        else:
            try:
                handlers = load(self._options.handlers.values(), self._options.on_error)
            except NotImportable as error:
                raise base.SinkUnavailable(str(error), unknown=False) from error
            self._handlers = {
                name: (InTask if iscoroutinefunction(one.run) else InThread, one) for name, one in handlers.items()
            }
        self._is_open = True

    def start(self, call: Call) -> None:
        kind = call.messages[0].kind
        if (name := self._kinds.handler(kind)) is None:
            if kind not in self._missing and len(self._missing) < MAX_LOGGED_KINDS:
                self._missing.add(kind)
                log.warning("no handler for kind %s", kind, code="handler_missing")
            call.end([base.Defer("no handler for this kind", kind)])
            return
        if self._options.executor == "process":
            run: Run = InChild(call, self._threads, self._watchdog, name, self._child)
        elif name in self._handlers:
            place, handler = self._handlers[name]
            run = place(call, self._threads, self._watchdog, handler, self._on_traceback)
        else:
            raise base.SinkUnavailable("not started: the handlers are not imported yet", unknown=False)
        try:
            run.start()
        except RuntimeError as error:  # "can't start new thread"
            call.end([not_started(error)])

    def longest_send(self, batch: base.Batch) -> float:
        # Jobs of one key run one after the other.
        start_s = START_TIMEOUT_S if self._options.executor == "process" else 0.0
        return len(batch.messages) * (start_s + self._options.timeout + INTERRUPT_GRACE_S)

    def close(self) -> None:
        self._is_open = False
        self._threads.close(EXIT_TIMEOUT_S + 1)

    def _child(self) -> InProcess:
        """Return the calling thread's child process."""
        if not hasattr(self._children, "child"):
            self._children.child = InProcess(self._options, self._on_traceback)
        child: InProcess = self._children.child
        return child

    def _prepare_child(self, prepared: Future[object]) -> Callable[[], None]:
        try:
            self._child().prepare()
        except Exception as error:  # noqa: BLE001 - passed on through the future
            return partial(prepared.set_exception, error)
        return partial(prepared.set_result, None)

    def _end_child(self) -> None:
        if hasattr(self._children, "child"):
            self._child().close()


def _log_traceback(kind: str, traceback: str) -> None:
    log.debug("handler for kind %s failed\n%s", kind, traceback, code="handler_failed")
