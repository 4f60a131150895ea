"""The threads of one sink: its workers, their fetchers, and the threads that measure its broker."""

import time
from collections.abc import Callable, Sequence
from functools import partial

from relay.admin.connections import pool_size
from relay.claims.queue import SharedState
from relay.config.settings import Settings, SinkSettings
from relay.delivery.call_engine import CallEngine
from relay.delivery.engine import Engine
from relay.delivery.overlap import FirstEngine, Overlap, SecondEngine
from relay.maintenance.sink_switches import follow_consumers
from relay.process.call_for_help import CallForHelp
from relay.process.context import Context
from relay.process.worker import SecondWorker, Worker, new_engine, new_queue
from relay.python_jobs.interface import Fetcher, FetcherLink
from relay.rate_limits.window import WindowPoller
from relay.runtime.shutdown import Shutdown
from sinks.base import Sink


class WorkerGroup:
    """The threads of one sink. A group that has stopped cannot start again.

    Args:
        destination: the sink's `fingerprint`.
        lease: the length of its claims' leases, in seconds.
        second_worker: the worker that `overlap` adds. It is not among `workers`, so notifications do not wake it.
    """

    def __init__(
        self,
        destination: str,
        workers: Sequence[Worker],
        shutdown: Shutdown,
        lease: float,
        second_worker: Worker | None = None,
    ) -> None:
        self.destination = destination
        self.lease = lease
        self.workers = workers
        self.fetchers: list[Fetcher] = []
        self.is_paused = False
        """True while the sink is paused. Fetchers read this flag, whereas workers learn of a pause from their claims.
        """
        for worker in workers:
            worker.engine.on_backlog = self._wake_sleepers
        self._shutdown = shutdown
        # A worker may wait for the broker for as long as a lease, so `/livez` allows it that much more time.
        self._threads = [shutdown.thread(f"sink {worker.engine.name}", worker.run, slack=lease) for worker in workers]
        self._second_worker = second_worker
        if second_worker is not None:
            self.add(f"sink {second_worker.engine.name}", second_worker.run)

    def add(self, name: str, run: Callable[[], None]) -> None:
        """Add a thread that calls `run`, to be started by `start`. `run` must return at the group's shutdown signal."""
        self._threads.append(self._shutdown.thread(name, run, slack=self.lease))

    def _wake_sleepers(self) -> None:
        for worker in self.workers:
            if worker.sleep.is_asleep:
                worker.wake()

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Ask the workers to finish their current claims and end."""
        self._shutdown.stop()
        for worker in self.workers:
            worker.wake()
        if self._second_worker is not None:
            self._second_worker.wake()

    def ended(self, within: float = 0.0) -> bool:
        """Return whether all threads have ended, after waiting up to `within` seconds for them."""
        deadline = time.monotonic() + within
        for thread in self._threads:
            thread.join(max(0.0, deadline - time.monotonic()))
        return not any(thread.is_alive() for thread in self._threads)

    def has_only_stuck_threads(self, grace_s: float) -> bool:
        """Return whether every worker has overrun its time limit by more than `grace_s` seconds."""
        return all(thread.is_stuck(grace_s) for thread in self._threads[: len(self.workers)])

    def healthy(self) -> bool:
        """Return False if a thread has ended although the group was not stopped."""
        return self._shutdown.is_set() or all(thread.is_alive() for thread in self._threads)


def new_worker_group(
    context: Context, settings: Settings, sink: SinkSettings, destination: str, name_suffix: str = ""
) -> WorkerGroup:
    """Build the threads of one sink, without starting them, and put a new `SharedState` into `context.sinks`.

    Args:
        settings: the configuration that `sink` is part of.
        destination: the sink's `fingerprint`.
        name_suffix: a suffix for the workers' names, to distinguish them from earlier workers that are still finishing.
    """
    shared = context.sinks[sink.name] = SharedState(sink)
    shutdown = context.shutdown.child()
    context.pool.size = max(context.pool.size, pool_size(settings))
    database = partial(context.pooled_database, sink=sink.name)

    def build_engine[EngineT: Engine](
        engine_factory: Callable[..., EngineT], number: int, sink_instance: Sink
    ) -> EngineT:
        name = f"{sink.name}/{number}{name_suffix}"
        return engine_factory(
            new_queue(database(name), sink, f"{context.relay_name}:{name}", shared),
            sink_instance,
            leases=context.leases,
            shutdown=shutdown,
            metrics=context.metrics,
        )

    def new_worker(number: int) -> Worker:
        engine = build_engine(new_engine if sink.source is None else CallEngine, number, sink.new_sink())
        call_for_help = CallForHelp(engine.queue.database, context.relay_name, sink.name) if sink.runs_jobs else None
        return Worker(engine, shutdown, call_for_help)

    second_worker = None
    if sink.peak_workers > sink.workers:
        sink_instance = sink.new_sink()
        overlap = Overlap(sink.batch_messages, fenced=sink_instance.fenced)
        workers = [Worker(build_engine(partial(FirstEngine, overlap), 0, sink_instance), shutdown)]
        second_worker = SecondWorker(
            build_engine(partial(SecondEngine, overlap), 1, sink.new_sink()), shutdown, workers[0]
        )
        overlap.wake_second = second_worker.wake
    else:
        workers = [new_worker(number) for number in range(sink.workers)]
    group = WorkerGroup(destination, workers, shutdown, sink.lease, second_worker)
    source = sink.source
    for number, worker in enumerate(workers):
        if isinstance(worker.engine, CallEngine) and source is not None:
            name = f"{sink.name}/{number}{name_suffix}"
            fetcher = Fetcher(
                worker.engine.link(FetcherLink),
                source.sink_class(source.config),
                database(f"failures {name}"),
                shutdown=shutdown,
                metrics=context.metrics,
                is_paused=lambda: group.is_paused,
                relay_id=context.relay_name.rpartition(":")[2],
            )
            group.fetchers.append(fetcher)
            group.add(f"consumer {name}", fetcher.run)
            group.add(f"failures {name}", fetcher.store_failures)
    if sink.awaits_consumers:
        name = f"consumers {sink.name}"
        group.add(name, partial(follow_consumers, database(name), sink, shutdown.wait))
    if sink.window:
        name = f"window {sink.name}"
        poller = WindowPoller(database(name), sink, context.metrics, workers[0].wake, context.floors)
        group.add(name, partial(poller.run, shutdown.wait))
    return group
