"""Collects the observations that this process's fetchers make about their brokers' backlogs."""

import threading

from prometheus_client import Counter

from sinks.contract.sources import Observer


class SourceObserver(Observer):
    """The observer that all fetchers of one sink share. It outlives reloads. Thread-safe."""

    def __init__(self, counter: Counter) -> None:
        self._counter = counter
        self._lock = threading.Lock()
        self.lost = 0
        """The messages that were reported as lost since the start of the process."""
        self.sent_at: float | None = None
        """The send time of the last received message, in seconds since 1970. None if the source does not report it."""

    def note_loss(self, messages: int) -> None:
        self._counter.inc(messages)
        with self._lock:
            self.lost += messages

    def note_received(self, sent_at: float) -> None:
        self.sent_at = sent_at
