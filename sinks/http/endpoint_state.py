"""The endpoint state that a process's workers share. It survives when a changed secret replaces the sink object."""

import math
import threading
import time
from functools import cache
from typing import Final

from sinks.http.errors import Cause, Failure

WARNING_INTERVAL_S: Final = 60.0
DISABLED_S: Final = 3600.0
"""Seconds for which a disabled endpoint gets no requests. The limit lets an endpoint recover from a mistaken 410."""


class EndpointState:
    """The shared state of one endpoint. All times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._pause = (-math.inf, "")
        self._disabled = (-math.inf, "")
        self._warned_at = -math.inf

    def pause(self, failure: Failure) -> None:
        """Allow no request until the failure's `Retry-After` is over."""
        with self._lock:
            reason = f"{failure.reason}, Retry-After {failure.after:.0f} s"
            self._pause = max(self._pause, (time.monotonic() + failure.after, reason))

    def paused(self) -> str | None:
        """Return the reason why the endpoint is paused, or None if requests are allowed."""
        until, reason = self._pause
        return reason if time.monotonic() < until else None

    def disable(self, path: str) -> None:
        """Allow no request to `path` for `DISABLED_S`. A reload may give the endpoint another path."""
        self._disabled = (time.monotonic() + DISABLED_S, path)

    def disabled(self, path: str) -> Failure | None:
        """Return the failure of a request to `path` if the endpoint is disabled; else None."""
        until, disabled_path = self._disabled
        if path == disabled_path and time.monotonic() < until:
            return Failure(Cause.DEAD, "not sent: the endpoint is disabled, because it answered HTTP 410 Gone")
        return None

    def may_warn(self) -> bool:
        """Return True at most once in `WARNING_INTERVAL_S`."""
        if time.monotonic() - self._warned_at < WARNING_INTERVAL_S:
            return False
        self._warned_at = time.monotonic()
        return True


@cache
def state_of(sink: str, endpoint: str, origin: str) -> EndpointState:
    """Return this process's one state of a sink's endpoint at `origin`."""
    return EndpointState()
