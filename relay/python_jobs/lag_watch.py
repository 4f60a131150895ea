"""Measures the backlog of a sink that consumes a broker, for this relay's registration.

The measurement has its own thread and connections, so it continues while every slot hangs or the sink is paused. A
relay measures only if no older relay does, so the broker's load does not grow with the number of relays.
"""

import math
import time
from contextlib import closing
from typing import Any, Final

from relay.claims.outcomes import describe_error
from relay.config.consume import open_source
from relay.config.settings import SinkSettings
from relay.runtime.log import log
from relay.runtime.shutdown import Shutdown
from relay.telemetry.source_observers import SourceObserver
from relay.telemetry.source_stats import fields_of
from relay.telemetry.stats import STALE_S
from relay.telemetry.stats_collector import INTERVAL_PER_DURATION, INTERVAL_S, MAX_INTERVAL_S, MAX_TEXT_LENGTH
from sinks.contract.sources import Measurement
from sinks.runtime.executors import VitalThread

NO_ANSWER_REASON: Final = f"the broker has not answered for {STALE_S:g} s"


class AgeEstimate:
    """Estimates the age of the oldest message in a broker that reports only a message count. Times are seconds since
    1970.

    The oldest message was sent after the broker was last empty. A broker delivers its oldest messages first, so that
    message was also sent after the most recently received message. Until a message is received, the estimate is the
    time since the backlog last shrank.
    """

    def __init__(self, now: float) -> None:
        self._empty_at = -math.inf
        self._shrank_at = now
        self._messages = 0

    def update(self, measurement: Measurement, sent_at: float | None, now: float) -> tuple[float, int]:
        """Return the age in seconds, and the number of messages that the retention has deleted since the last call."""
        oldest_sent_at = self._shrank_at if sent_at is None else max(sent_at, self._empty_at)
        age_s = max(now - oldest_sent_at, 0.0)
        removed_count = max(self._messages - measurement.messages, 0)
        self._messages = measurement.messages
        expired_count = removed_count if age_s >= (measurement.retention_seconds or math.inf) else 0
        if not measurement.messages:
            self._empty_at = self._shrank_at = now
            return 0.0, expired_count
        if removed_count and not expired_count:
            self._shrank_at = now
        return age_s, expired_count


class LagWatch:
    """Measures the backlog in a background thread, until `stop` is called or the relay stops."""

    def __init__(self, sink: SinkSettings, observer: SourceObserver, shutdown: Shutdown) -> None:
        self._sink = sink
        self._observer = observer
        self._shutdown = shutdown.child()
        self._estimate = AgeEstimate(time.time())
        self._last_report: tuple[float, dict[str, Any] | None] = time.monotonic(), None
        # The thread is not joined and has no time limit, so an unresponsive broker affects neither a shutdown nor
        # `/livez`.
        VitalThread(self._run, f"lag {sink.name}").start()

    def stop(self) -> None:
        self._shutdown.stop()

    def report(self) -> dict[str, Any] | None:
        """Return the last measurement as fields of `SourceStats`; None before the first."""
        measured_at, fields = self._last_report
        return fields if time.monotonic() < measured_at + STALE_S else {"reason": NO_ANSWER_REASON}

    def _run(self) -> None:
        while True:
            try:
                self._measure_until_stop()
            except Exception as error:  # noqa: BLE001 - a sink may raise anything
                self._last_report = time.monotonic(), {"reason": describe_error(error)[:MAX_TEXT_LENGTH]}
            if self._shutdown.wait(INTERVAL_S):
                return

    def _measure_until_stop(self) -> None:
        with closing(open_source(self._sink)) as source:
            while True:
                started_at = time.monotonic()
                fields = self._fields_of(source.measure())
                self._last_report = time.monotonic(), fields
                pause_s = min((time.monotonic() - started_at) * INTERVAL_PER_DURATION, MAX_INTERVAL_S)
                if self._shutdown.wait(max(pause_s, INTERVAL_S)):
                    return

    def _fields_of(self, measurement: Measurement) -> dict[str, Any]:
        estimate_s, expired_count = self._estimate.update(measurement, self._observer.sent_at, time.time())
        was_estimated = (self._last_report[1] or {}).get("is_age_estimated")
        if expired_count and was_estimated:
            text = "the broker's retention has deleted messages before they ran"
            log.error(text, code="source_lost_messages", sink=self._sink.name, messages=expired_count)
            self._observer.note_loss(expired_count)
        fields = fields_of(measurement)
        return fields | {"oldest_seconds": round(estimate_s, 3)} if measurement.oldest_seconds is None else fields
