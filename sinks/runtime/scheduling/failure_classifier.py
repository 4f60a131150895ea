"""Classifies a failure as the message's fault or the destination's, based on the destination's recent calls."""

import math
import threading
import time
from dataclasses import dataclass
from typing import Final, NamedTuple

from sinks.base import Defer, Outcome, Retry, SinkUnavailable
from sinks.contract.concurrency import AmbiguousFailure, Failed, Result

RECENT_S: Final = 1.0
"""A destination counts as working if it accepted a call at most this many seconds before a failed call's start."""
FAILURES_IN_A_ROW: Final = 5
"""After this many consecutive failed calls, a destination is at fault, even if it accepted a call recently."""
LONGEST_DELAY_S: Final = 300.0
"""The maximum delay in seconds before an uncounted retry, unless the destination asks for a longer delay."""
REMEMBERED: Final = 10_000
"""The maximum number of entries in each cache: failed messages, and destinations."""


@dataclass(slots=True)
class RecentCalls:
    """The recent calls of one destination. Times are those of `time.monotonic`."""

    accepted_start: float = -math.inf
    """The start of the newest call that the destination has accepted."""
    accepted_end: float = -math.inf
    failures: int = 0
    """The number of calls since the last accepted one that may have failed through the destination's fault."""
    byte_limit: float = math.inf
    """The limit on the total bytes of the destination's running calls. A single message may exceed it."""
    is_limit_tentative: bool = False
    """True if a brief hang may have caused the limit, so that the next accepted call removes it."""
    limit_removed_at: float = -math.inf


class _FailureTimes(NamedTuple):
    """When a message has failed, in `time.monotonic()`."""

    first: float | None
    """The start of the message's current series of retries that count no attempt; None if there is none."""
    last: float


class FailureClassifier:
    """The evidence about one sink's destinations and failed messages. Several schedulers may share it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._recent: dict[str | None, RecentCalls] = {}
        self._failures: dict[int, _FailureTimes] = {}
        self._accepted_start = -math.inf
        self.recent_from = -math.inf
        """Calls that were accepted before this `time.monotonic()` do not show that a destination works."""

    def recent(self, destination: str | None) -> RecentCalls:
        with self._lock:
            return _remember(self._recent, destination, self._recent.get(destination) or RecentCalls())

    def accepted(self, recent: RecentCalls, started: float, now: float) -> None:
        """Note that a destination has accepted a message of the call that began at `started`."""
        recent.accepted_end = now
        recent.failures = 0
        if started > recent.accepted_start:
            recent.accepted_start = started
            self._accepted_start = max(self._accepted_start, started)

    def outcome(self, result: Result, message_id: int, destination: str | None, started: float) -> Outcome:
        """Return the outcome of a message whose call began at `started`."""
        if isinstance(result, AmbiguousFailure):
            recent = self.recent(destination)
            with self._lock:
                result = self._resolve(result, message_id, recent, started)
        is_outage = isinstance(result, Failed) and isinstance(result.error, SinkUnavailable)
        if isinstance(result, Failed) and is_outage and destination and self._accepted_start > started:
            return Defer(result.reason, destination)  # The broker has accepted a later call, so it is not down.
        return result

    def _resolve(self, failure: AmbiguousFailure, message_id: int, recent: RecentCalls, started: float) -> Outcome:
        now = time.monotonic()
        previous_failure = self._failures.get(message_id)
        is_singled_out = previous_failure is not None and recent.accepted_start > previous_failure.last
        recent_since = max(started - RECENT_S, self.recent_from)
        is_down = recent.failures >= FAILURES_IN_A_ROW or recent.accepted_end < recent_since
        first_failed_at = None
        if failure.outage is not None and is_down and not is_singled_out:
            outcome: Outcome = failure.outage
        elif failure.may_count and is_singled_out:
            outcome = Retry(failure.reason, failure.after)
        else:
            first_failed_at = self._first_failure(previous_failure, now)
            backoff_s = min((now - first_failed_at) / 10, LONGEST_DELAY_S)
            outcome = Retry(failure.reason, max(backoff_s, failure.after), counted=False)
        _remember(self._failures, message_id, _FailureTimes(first_failed_at, now))
        return outcome

    def _first_failure(self, previous_failure: _FailureTimes | None, now: float) -> float:
        if previous_failure is None and len(self._failures) >= REMEMBERED:
            # This message may have been forgotten. Go by the oldest entry, so that its retries still slow down.
            previous_failure = next(iter(self._failures.values()))
        if (
            previous_failure is None
            or previous_failure.first is None
            or now - previous_failure.last > 2 * LONGEST_DELAY_S
        ):
            return now
        return previous_failure.first


def _remember[K, V](entries: dict[K, V], key: K, value: V) -> V:
    """Store an entry as the newest, and drop the oldest if there are too many."""
    entries.pop(key, None)
    entries[key] = value
    if len(entries) > REMEMBERED:
        del entries[next(iter(entries))]
    return value
