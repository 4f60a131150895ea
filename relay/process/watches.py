"""Decides how this relay watches each sink for new messages, and wakes the sink's workers when messages arrive.

PostgreSQL runs a transaction in every listening session for each notification. So only one relay listens for a sink:
the youngest relay that can serve the sink, because that relay survives a rolling deployment. The others stand by, until
a relay without a free slot calls for their help.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from relay.config.settings import UNROUTED
from relay.process.call_for_help import CALL_LASTS_S
from relay.process.sleep import BUSY_POLL_S, STAND_BY_S, WatchMode
from relay.process.worker import Worker

BUSY_CLAIMS_PER_S = 100
"""The number of claims per second above which a sink is busy, because polling is then faster than notifications."""
STEADY_CLAIMS_PER_S = 10
"""A sink with slower batches is also busy if it exceeds both this many claims per second and `STEADY_SHARE`."""
STEADY_SHARE = 0.5
"""The fraction of the time that such a sink must spend working."""
QUIET_S = 1.3
"""The seconds for which workers need not poll after the maintenance thread has polled. That thread polls again within
one second.
"""


class Activity:
    """Measures, about once a second, whether the workers of one sink are busy."""

    def __init__(self) -> None:
        self._is_busy = False
        self._last_sample = (time.monotonic(), 0, 0.0)

    def is_busy(self, workers: Sequence[Worker]) -> bool:
        now = time.monotonic()
        worked_s = sum(worker.worked_s for worker in workers)
        claims = sum(worker.engine.claimed for worker in workers)
        sampled_at, claims_before, worked_before_s = self._last_sample
        if now - sampled_at >= 1.0:
            rate = (claims - claims_before) / (now - sampled_at)
            share = (worked_s - worked_before_s) / (now - sampled_at)
            self._is_busy = rate > BUSY_CLAIMS_PER_S or (rate > STEADY_CLAIMS_PER_S and share > STEADY_SHARE)
            self._last_sample = (now, claims, worked_s)
        return self._is_busy


class Watches:
    """The `WatchMode` of each sink that this relay serves. The maintenance thread calls `update` and `polled`.

    Args:
        workers: returns the running workers, by sink.
        is_known: returns whether the database has a sink of this name.
    """

    def __init__(self, workers: Callable[[], Mapping[str, Sequence[Worker]]], is_known: Callable[[str], bool]) -> None:
        self._workers = workers
        self._is_known = is_known
        self._activities: dict[str, Activity] = {}
        self._covered_sinks: Collection[str] = ()
        """The sinks for which a younger relay listens, or is busy."""
        self._watches: Mapping[str, WatchMode] = {}
        self._called_until: dict[str, float] = {}
        self._lock = threading.Lock()

    @property
    def is_on_call(self) -> bool:
        """True if other relays may call this one for help."""
        return any(worker.call_for_help for workers in self._workers().values() for worker in workers)

    def on_call_for_help(self, sink: str) -> None:
        """Stop standing by for a sink at once, because the relay that listens has no free slot."""
        with self._lock:
            if sink not in self._watches:
                return
            self._called_until[sink] = time.monotonic() + CALL_LASTS_S
            if self._watches[sink] == WatchMode.STANDS_BY:
                self._watches = {**self._watches, sink: WatchMode.LISTENS}
                for worker in self._workers().get(sink, ()):
                    worker.sleep.take_over()

    @property
    def wants_notifications(self) -> bool:
        """False if the relay stands by for all its sinks."""
        return set(self._watches.values()) != {WatchMode.STANDS_BY}

    def update(self, *, can_listen: bool) -> Mapping[str, WatchMode]:
        """Recompute and return the `WatchMode` of each sink."""
        with self._lock:
            return self._update(can_listen=can_listen)

    def _update(self, *, can_listen: bool) -> Mapping[str, WatchMode]:
        watches = {}
        for sink, workers in self._workers().items():
            is_called = time.monotonic() < self._called_until.get(sink, 0.0)
            if not can_listen:
                watches[sink] = WatchMode.POLLS
            elif self._activities.setdefault(sink, Activity()).is_busy(workers):
                watches[sink] = WatchMode.BUSY
            elif sink in self._covered_sinks and not is_called:
                watches[sink] = WatchMode.STANDS_BY
            else:
                watches[sink] = WatchMode.LISTENS
            for worker in workers:
                worker.sleep.watch = watches[sink]
        self._watches = watches
        return watches

    def waits(self) -> dict[str, float]:
        """Return, by sink, the seconds that a message must have waited before a poll reports it.

        Busy sinks are left out. Their workers poll, and skip the many dead rows that maintenance would have to read.
        """
        watches = {sink: self._watches.get(sink) for sink in self._workers()}
        return {
            sink: STAND_BY_S if watch == WatchMode.STANDS_BY else 0.0
            for sink, watch in watches.items()
            if watch != WatchMode.BUSY
        }

    def polled(self, polled_at: float, has_ready: Mapping[str, bool], covered_sinks: Collection[str]) -> None:
        """Wake the workers of the sinks that have ready messages, and let the others sleep on."""
        self._covered_sinks = covered_sinks
        for sink, workers in self._workers().items():
            if sink not in has_ready:
                continue
            for worker in workers:
                if has_ready[sink]:
                    worker.sleep.wake(notified=False)
                worker.sleep.quiet_until = polled_at + QUIET_S

    def begin_poll(self) -> list[str]:
        """Record that the listener is polling. Return the sinks to poll: those that this relay listens for, and that
        have a sleeping worker.
        """
        watched_sinks = {
            sink: workers for sink, workers in self._workers().items() if self._watches.get(sink) == WatchMode.LISTENS
        }
        for workers in watched_sinks.values():
            for worker in workers:
                worker.sleep.note_listener_poll()
        return [sink for sink, workers in watched_sinks.items() if _is_worth_a_poll(workers)]

    def named_by(self, payloads: Iterable[str]) -> set[str]:
        """Return the sinks to wake for notifications with these payloads. A payload that does not name a known sink
        wakes all sinks.
        """
        watched_sinks = {sink for sink, watch in self._watches.items() if watch != WatchMode.STANDS_BY}
        names = {name for payload in payloads for name in payload.split(",")} - {UNROUTED}
        return watched_sinks & names if all(map(self._is_known, names)) else watched_sinks

    def wake(self, sinks: Collection[str]) -> None:
        """Wake one sleeping worker of each of these sinks. Busy workers check for messages again before they sleep."""
        for sink, workers in self._workers().items():
            if sink in sinks:
                sleeping_workers = [worker for worker in workers if worker.sleep.is_asleep]
                for worker in workers:
                    if worker not in sleeping_workers[1:]:
                        worker.wake()

    def wake_all(self) -> None:
        for workers in self._workers().values():
            for worker in workers:
                worker.wake()


def _is_worth_a_poll(workers: Sequence[Worker]) -> bool:
    # Messages that are being sent look ready too, so each poll would wake a worker in vain.
    is_sending = any(worker.engine.has_claims for worker in workers)
    if is_sending and time.monotonic() < max(worker.sleep.woken_at for worker in workers) + BUSY_POLL_S / 2:
        return False
    return any(worker.sleep.is_asleep for worker in workers)
