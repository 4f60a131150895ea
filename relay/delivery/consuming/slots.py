"""One `concurrency` for the jobs of a worker and of its consumer, which have a scheduler each and share one sink."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, cast

from relay.claims.queue import Queue
from relay.delivery.call_engine import CallEngine
from relay.liveness import expect_progress_within
from sinks.base import Retry, Sink
from sinks.concurrency import Call, Capacity, Concurrent, Result
from sinks.scheduling.jobs import ScheduledCall
from sinks.scheduling.lock import PollingLock

NOT_STARTED: Final = Retry("not started: it was given back while it waited for a slot", counted=False)


class SharedSlots(Concurrent):
    """Stands in front of a sink, and lets the calls that exceed its capacity wait in the order of their arrival."""

    def __init__(self, sink: Callable[[], Concurrent]) -> None:
        self._sink = sink
        self._lock = PollingLock()
        self._running: set[Call] = set()
        self._waiting: dict[Call, None] = {}
        self._is_starting = False

    def capacity(self, destination: str | None = None) -> Capacity:
        return self._sink().capacity(destination)

    def start(self, call: Call) -> None:
        call.on_end, call.on_stuck = partial(self._free, call.on_end), partial(self._free, call.on_stuck)
        sink = self._sink()
        with self._lock:
            if self._waiting or len(self._running) >= sink.capacity().calls:
                self._waiting[call] = None
                cast(ScheduledCall, call).is_waiting = True
                return
            self._running.add(call)
        sink.start(call)

    def stop(self, call: Call) -> None:
        if not self._give_back(call):
            self._sink().stop(call)

    def give_back_unwanted(self) -> None:
        """End the waiting calls that may no longer start."""
        for call in list(self._waiting):
            if _is_unwanted(call):
                self._give_back(call)

    def _give_back(self, call: Call) -> bool:
        with self._lock:
            if call not in self._waiting:
                return False
            del self._waiting[call]
        call.end([NOT_STARTED])
        return True

    def _free(self, report: Callable[..., None], call: Call, *results: Sequence[Result]) -> None:
        """Pass on the slot of a call that has ended or is stuck, and then `report` that to the call's scheduler."""
        with self._lock:
            self._running.discard(call)
            # A call may end within its start. One loop then starts the next ones, or the stack would overflow.
            starts = bool(self._waiting) and not self._is_starting
            self._is_starting |= starts
        while starts and (following := self._next()):
            try:
                if _is_unwanted(following):
                    following.end([NOT_STARTED])
                else:
                    scheduled = cast(ScheduledCall, following)
                    scheduled.started, scheduled.is_waiting = time.monotonic(), False
                    self._sink().start(following)
            except BaseException as error:  # noqa: BLE001 - no message may stop the relay
                following.fail(error)
        report(call, *results)

    def _next(self) -> Call | None:
        with self._lock:
            if not self._waiting or len(self._running) >= self.capacity().calls:
                self._is_starting = False
                return None
            call = next(iter(self._waiting))
            del self._waiting[call]
            self._running.add(call)
            return call


def _is_unwanted(call: Call) -> bool:
    return call.origin.cancellation.lost() or call.origin.cancellation.stopping()


class SharingEngine(CallEngine):
    """The engine of a worker that has a consumer. It opens and closes the sink for both."""

    def __init__(self, queue: Queue, sink: Sink, **arguments: Any) -> None:
        self.slots = SharedSlots(super()._callee)
        self.consumer_ended = threading.Event()
        super().__init__(queue, sink, **arguments)

    @property
    def is_open(self) -> bool:
        """True if the sink can start calls."""
        return self._sender.is_open

    def note_delivery(self) -> None:
        """Close the sink's circuit, which the outbox may have no message to probe with. Any thread may call this."""
        self._sender.worked()

    def close(self) -> None:
        self.is_finishing = True
        while not self.consumer_ended.wait(1.0):
            expect_progress_within(1.0)
        super().close()

    def _callee(self) -> Concurrent:
        return self.slots
