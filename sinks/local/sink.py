"""The local sink: a job queue without a broker, which calls the application's functions in threads or child processes.
docs/sinks/local.md lists the outcome of each way in which a function ends.

Nothing is fenced: after a crash a function may be called again for a message that it has handled, under the same
`message_id`.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass
from typing import Any, Final

from sinks import base
from sinks.concurrency import Capacity, Concurrent
from sinks.doctor import Backlog, Examined, Finding
from sinks.key_order import BatchOutcomes
from sinks.local.handlers import Handler, HandlerMap, LocalOptions, NotImportable, describe_error, load, log
from sinks.local.process import InProcess
from sinks.local.workers import InThread, Worker

INTERRUPT_GRACE_S: Final = 2.0
"""Seconds that a handler gets to end after it was interrupted."""
START_POLL_S: Final = 0.1

MAX_LOGGED_KINDS: Final = 100
"""The most kinds without a handler that are logged. Writers choose kinds, so their number has no bound."""

NOT_STARTED: Final = base.Defer("not started: the relay is stopping")


@dataclass
class _Job:
    """A message that is being handled."""

    position: int
    message: base.Message
    worker: Worker
    future: Future[base.Outcome]
    interrupted_at: float | None = None

    def next_step_at(self, timeout: float) -> float:
        """Return the monotonic time at which to check this job next: to interrupt it `timeout` seconds after its start,
        or to abandon it if the interrupt has not ended it."""
        if self.interrupted_at is not None:
            return self.interrupted_at + INTERRUPT_GRACE_S
        began = self.worker.began
        return time.monotonic() + START_POLL_S if began is None else began + timeout


class LocalSink(base.Sink[LocalOptions], Concurrent, Examined):
    """A sink that delivers a message by calling the application's handler for its kind."""

    Options = LocalOptions

    def __init__(self, config: base.SinkConfig[LocalOptions]) -> None:
        """Raises `ValueError` if there are options for a client library."""
        super().__init__(config)
        if config.client:
            raise ValueError("nothing: a local sink has no client library")
        self._options = config.options
        self._timed_out = base.Retry(f"timed out after {config.options.timeout:g} s")
        self._kinds = HandlerMap(config.options.handlers)
        self._handlers: Mapping[str, Handler] = {}
        self._idle: list[Worker] = []
        self._lock = threading.Lock()
        self._missing: set[str] = set()

    @classmethod
    def defaults(cls, options: LocalOptions) -> Mapping[str, Any]:
        # A message that is claimed and not running would only wait, while another worker could run it.
        return {"batch_messages": options.concurrency}

    def capacity(self, destination: str | None = None) -> Capacity | None:
        slots = self._options.concurrency
        return Capacity(slots, slots) if slots > 1 else None

    def fingerprint(self) -> str:
        return "local " + ",".join(f"{kind}={name}" for kind, name in sorted(self._options.handlers.items()))

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        return iter(())  # There is no broker, and importing the handlers would run the application's code.

    def open(self) -> None:
        if self._idle:
            return
        if self._options.executor == "thread":
            try:
                self._handlers = load(self._options.handlers.values(), self._options.on_error)
            except NotImportable as error:
                raise base.SinkUnavailable(str(error), unknown=False) from error
        worker = self._new_worker()
        try:
            worker.prepare().result()
        except base.SinkUnavailable:
            worker.close()
            raise
        self._idle.append(worker)

    def send(self, batch: base.Batch) -> Sequence[base.Outcome]:
        """Run the batch's handlers. Return or raise only when none still runs, since the next claim may run them
        again."""
        outcomes = BatchOutcomes(batch.messages, ordered=self.config.ordered)
        waiting = list(range(len(batch.messages)))
        jobs: list[_Job] = []
        try:
            while True:
                while len(jobs) < self._options.concurrency and not (batch.lost() or batch.stopping()):
                    position = self._next(waiting, batch.messages, outcomes, jobs)
                    if position is None:
                        break
                    jobs += self._start(position, batch.messages[position], outcomes)
                if not jobs:
                    return outcomes.complete(NOT_STARTED)
                until = min(job.next_step_at(self._options.timeout) for job in jobs)
                wait([job.future for job in jobs], max(until - time.monotonic(), 0.0), FIRST_COMPLETED)
                jobs = [job for job in jobs if not self._poll_job(job, outcomes)]
        finally:
            for job in jobs:
                job.worker.interrupt()
                job.worker.close()
            wait([job.future for job in jobs], INTERRUPT_GRACE_S)

    def longest_send(self, batch: base.Batch) -> float:
        # Jobs of one key run one after the other.
        return len(batch.messages) * (self._options.timeout + INTERRUPT_GRACE_S)

    def close(self) -> None:
        with self._lock:
            idle = [self._idle.pop() for _ in range(len(self._idle))]
        for worker in idle:
            worker.close()
        for worker in idle:
            worker.join()

    def _next(
        self, waiting: list[int], messages: Sequence[base.Message], outcomes: BatchOutcomes, jobs: Sequence[_Job]
    ) -> int | None:
        """Remove and return the first position in `waiting` whose message may start now; None if there is none.

        It must have no outcome yet, and in an ordered sink none of the running `jobs` may have its key.
        """
        running = {job.message.key for job in jobs} - {None} if self.config.ordered else set()
        for index, position in enumerate(waiting):
            if outcomes[position] is None and messages[position].key not in running:
                return waiting.pop(index)
        return None

    def _start(self, position: int, message: base.Message, outcomes: BatchOutcomes) -> list[_Job]:
        name = self._kinds.handler(message.kind)
        if name is None:
            if message.kind not in self._missing and len(self._missing) < MAX_LOGGED_KINDS:
                self._missing.add(message.kind)
                log.warning("no handler for kind %s", message.kind, code="handler_missing")
            outcomes[position] = base.Defer("no handler for this kind", message.kind)
            return []
        try:
            with self._lock:
                worker = self._idle.pop() if self._idle else self._new_worker()
        except RuntimeError as error:  # "can't start new thread"
            outcomes[position] = base.Defer(f"not started: {error}")
            return []
        return [_Job(position, message, worker, worker.start(name, message))]

    def _poll_job(self, job: _Job, outcomes: BatchOutcomes) -> bool:
        """Check a running job, and interrupt it if it has timed out.

        Once it has ended, or has ignored the interrupt for too long, set its outcome, release its worker and return
        True.
        """
        now = time.monotonic()
        if job.future.done():
            outcomes[job.position] = self._outcome(job)
        elif now < job.next_step_at(self._options.timeout):
            return False
        elif job.interrupted_at is None:
            job.interrupted_at = now
            job.worker.interrupt()
            return False
        else:
            log.warning(
                "handler for kind %s does not end: its thread is left behind", job.message.kind, code="handler_stuck"
            )
            outcomes[job.position] = self._timed_out
        if job.interrupted_at is None:
            self._idle.append(job.worker)
        else:
            job.worker.close()
        return True

    def _outcome(self, job: _Job) -> base.Outcome:
        error = job.future.exception()
        if isinstance(error, base.SinkUnavailable):
            return base.Defer(error.reason)
        if error is None and isinstance(job.future.result(), base.Delivered):
            return base.DELIVERED
        if job.interrupted_at is not None:
            return self._timed_out
        return job.future.result() if error is None else base.Retry(describe_error(error))

    def _new_worker(self) -> Worker:
        on_traceback = _log_traceback if log.isEnabledFor(logging.DEBUG) else None
        if self._options.executor == "process":
            return Worker(InProcess(self._options, on_traceback))
        return Worker(InThread(self._handlers, on_traceback))


def _log_traceback(kind: str, traceback: str) -> None:
    log.debug("handler for kind %s failed\n%s", kind, traceback, code="handler_failed")
