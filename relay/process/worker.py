"""A worker, which is one thread of a sink, and the choice of its queue and its engine."""

import time
from collections.abc import Callable
from typing import Any

from relay.claims.queue import Queue, SharedState
from relay.claims.row_queue import RowQueue
from relay.claims.shard_queue import ShardQueue
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.delivery.batch_engine import BatchEngine
from relay.delivery.call_engine import CallEngine
from relay.delivery.engine import Engine
from relay.delivery.overlap import SecondEngine
from relay.delivery.upload_engine import UploadEngine
from relay.process.sleep import KEEPALIVE_S, MAX_POLL_INTERVAL_S, Sleep, WatchMode
from relay.runtime.log import log
from relay.runtime.shutdown import Shutdown
from sinks.base import Sink
from sinks.contract.concurrency import Concurrent, Uploading


def new_queue(database: Database, sink: SinkSettings, worker: str, shared: SharedState | None = None) -> Queue:
    """Return a `ShardQueue` for an ordered sink, and a `RowQueue` otherwise. The arguments are those of `Queue`."""
    queue_class = ShardQueue if sink.ordered else RowQueue
    return queue_class(database, sink, worker, shared)


def new_engine(queue: Queue, sink: Sink, **arguments: Any) -> Engine:
    """Return the engine that fits a sink. The arguments are those of `Engine`."""
    if isinstance(sink, Concurrent) and sink.takes_calls:
        return CallEngine(queue, sink, **arguments)
    if isinstance(sink, Uploading):
        return UploadEngine(queue, sink, **arguments)
    return BatchEngine(queue, sink, **arguments)


class Worker:
    """Runs the rounds of an `Engine` until the shutdown, and sleeps while there is no work.

    Args:
        call_for_help: in a sink that runs jobs, tells another relay that this worker has no free slot.
    """

    def __init__(self, engine: Engine, shutdown: Shutdown, call_for_help: Callable[[], None] | None = None) -> None:
        self.engine = engine
        self.call_for_help = call_for_help
        self._shutdown = shutdown
        self.sleep = Sleep()
        engine.on_ended = self.sleep.interrupt
        self.idle = False
        """True if the last round claimed nothing."""
        self.worked_s = 0.0
        """The total seconds of the rounds that claimed messages."""

    def wake(self) -> None:
        self.sleep.wake()

    def run(self) -> None:
        while not self._shutdown.is_set() or self.engine.has_claims:
            try:
                self.round()
            except Exception:
                # A bug must not silently end the worker. Log the exception, and retry after a pause.
                log.exception("worker failed", code="worker_failed", sink=self.engine.name)
                self._shutdown.wait(MAX_POLL_INTERVAL_S)
        self.engine.close()

    def round(self) -> None:
        """Run the engine once. If it claimed nothing, sleep until the next try is due or `wake` is called."""
        started_at = time.monotonic()
        wait = self.engine.run_once()
        if self.call_for_help and self.sleep.watch in (WatchMode.LISTENS, WatchMode.BUSY) and self.engine.is_full:
            self.call_for_help()
        self.idle = wait != 0.0
        if not self.idle:
            self.worked_s += time.monotonic() - started_at
            self.sleep.worked(self.engine.waited_s)
            return
        woken_at = self.sleep.clear_wake()
        due_s = self.engine.until_due()
        if self._shutdown.is_set():
            self.sleep.wait(due_s or 0.0)
        elif wait is None:
            queue = self.engine.queue
            limits = (
                queue.until_recheck(woken_at),
                due_s,
                None if queue.shared.circuit.reason is None else MAX_POLL_INTERVAL_S,
            )
            self.sleep.until_work(min((limit for limit in limits if limit is not None), default=None), self.engine.ping)
        elif woken_at < started_at:
            self.sleep.wait(wait if due_s is None else min(wait, due_s))


class SecondWorker(Worker):
    """The second worker of a sink with `overlap`. It never polls, and stays connected only during and shortly after a
    backlog.
    """

    engine: SecondEngine

    def __init__(self, engine: SecondEngine, shutdown: Shutdown, first_worker: Worker) -> None:
        super().__init__(engine, shutdown)
        self._first_worker = first_worker
        self._may_be_connected = False

    def round(self) -> None:
        self.sleep.clear_wake()
        if self.engine.run_once() == 0.0:
            self._may_be_connected = True
            return
        is_done = self.engine.stand_down()
        if self._may_be_connected:
            # The first worker may have gone to sleep because all remaining messages were in this worker's shards.
            self._first_worker.wake()
        if self._shutdown.is_set() or self.sleep.wait(KEEPALIVE_S if is_done else MAX_POLL_INTERVAL_S):
            self._may_be_connected = True
        elif self._may_be_connected and is_done:
            self.engine.close()
            self._may_be_connected = False
