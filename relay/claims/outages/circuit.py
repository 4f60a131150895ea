"""The circuit breaker of a sink: it stops the workers while the whole broker is unavailable.

closed ──failed──▶ open ──backoff──▶ probing (one worker, few messages) ──worked──▶ ramping up ──▶ closed

An outage is not the fault of any message, so it does not count as an attempt. To avoid flooding a broker that has
recovered, claims start small and double in size with each success. A probe takes the oldest messages. If the broker
refuses them, `searches.py` tries other messages.
"""

import math
import threading
import time
from itertools import count

from relay.runtime.outage_retries import Backoff
from relay.runtime.timers import Quota

PROBE_MESSAGES = 10
FIRST_PROBE_S = 0.25
MAX_PROBE_INTERVAL_S = 4.0
"""The longest pause between probes, in seconds. A recovery is noticed within this time."""
LASTING_FAILURES = 5
"""The number of failures in a row after which a broker that throttled counts as down."""
MAX_LOGS_PER_MINUTE = 10
"""The maximum number of outages that are logged in a minute. A broker that throttles can open the circuit five times a
second.
"""


class Circuit:
    """The circuit breaker of one sink, shared by its workers in this process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._backoff = Backoff(FIRST_PROBE_S, MAX_PROBE_INTERVAL_S)
        self.reason: str | None = None
        """The error that opened the circuit; None while it is closed."""
        self.worked_at = -math.inf
        """The `time.monotonic()` of the last success."""
        self.probe_messages = PROBE_MESSAGES
        """The size of a probe. It is smaller while the broker takes only a few messages at a time."""
        self.refused_probes = count()
        """Counts the probes of this outage in which the broker refused every message."""
        self._log_quota = Quota(MAX_LOGS_PER_MINUTE, 60.0)
        self._is_outage_logged = False
        """True if the current outage has been logged."""
        self._probe_at = 0.0
        self._prober: object | None = None
        self.unsettled: dict[object, str] = {}
        """The database error of each worker that cannot settle its claim. These workers claim nothing meanwhile."""
        self._limit: int | None = None
        """The maximum claim size while ramping up after an outage; None for no limit."""
        self._doubling_limit: int | None = None
        """After throttling, the claim size at which doubling ends. With None, claims double up to the full size."""

    @property
    def unsettled_reason(self) -> str | None:
        """One of the errors in `unsettled`, for display; None if there is none."""
        reason = next(iter(list(self.unsettled.values())), None)
        return None if reason is None else f"claims cannot be settled: {reason}"

    def note_unsettled(self, worker: object, reason: str | None) -> bool:
        """Set a worker's entry in `unsettled`, or remove it with None. Return True if an entry was added or removed."""
        with self._lock:
            if reason is None:
                return self.unsettled.pop(worker, None) is not None
            is_new = worker not in self.unsettled
            self.unsettled[worker] = reason
            return is_new

    def allowance(self, sender: object, full_size: int) -> int:
        """Return how many messages this sender may claim now, up to `full_size`. A result of 0 means that it must wait.

        While the circuit is open, the first sender to ask after the backoff becomes the only one that may probe.
        """
        with self._lock:
            if self.reason is None:
                return full_size if self._limit is None else min(full_size, self._limit)
            if self._prober not in (None, sender) or time.monotonic() < self._probe_at:
                return 0
            self._prober = sender
            return min(full_size, self.probe_messages)

    def resign(self, sender: object) -> None:
        """Let another sender probe in place of this one."""
        with self._lock:
            if self._prober is sender:
                self._prober = None

    def wait(self) -> float:
        """Return the seconds after which a sender should call `allowance` again."""
        with self._lock:
            return min(max(self._probe_at - time.monotonic(), 0.05), 1.0)

    def failed(self, reason: str, delivered: int = 0) -> bool:
        """Open the circuit, and schedule the next probe after a backoff. Return True if the outage is to be logged.

        If the broker accepted part of the batch, it is throttling and not down. The claim size then doubles only up to
        half of `delivered`, or to `PROBE_MESSAGES` if that is more, and grows slowly from there. A probe has at most
        twice `delivered` messages, because a broker may keep a message that it refuses, and the next send then
        duplicates it.

        Args:
            delivered: the number of messages of the batch that the broker accepted.
        """
        with self._lock:
            should_log = not self._is_outage_logged and self._log_quota.take()
            self._is_outage_logged |= should_log
            self.reason = reason
            if delivered:
                self._backoff.reset()
                self._doubling_limit = max(PROBE_MESSAGES, delivered // 2)
                self.probe_messages = min(PROBE_MESSAGES, 2 * delivered)
            elif self._backoff.failures >= LASTING_FAILURES:
                self.probe_messages = PROBE_MESSAGES
            self._limit = self.probe_messages
            self._prober = None
            self._probe_at = time.monotonic() + self._backoff.next()
            return should_log

    def worked(self, full_size: int) -> bool:
        """After a success, close the circuit and raise the claim size one step towards `full_size` messages. Return
        True if that ends an outage that was logged.
        """
        with self._lock:
            self.worked_at = time.monotonic()
            if self._limit is None:
                return False
            should_log, self._is_outage_logged = self._is_outage_logged, False
            self.reason = None
            self.refused_probes = count()
            self._backoff.reset()
            limit = self._limit
            self.probe_messages = min(PROBE_MESSAGES, limit)
            if self._doubling_limit is None or limit < self._doubling_limit:
                self._limit = limit * 2 if self._doubling_limit is None else min(limit * 2, self._doubling_limit)
            else:
                self._limit = limit + PROBE_MESSAGES
            if self._limit >= full_size:
                self._limit = self._doubling_limit = None
            return should_log
