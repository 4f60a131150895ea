"""What the workers of one process know about an endpoint. It outlives a sink object, which a new secret replaces."""

from __future__ import annotations

import math
import threading
import time
from functools import cache
from typing import Final, Literal

from sinks.http.errors import Cause, Failure

MOST_FAILURES: Final = 10_000
"""The number of failed messages that are remembered for each endpoint."""
WARNING_INTERVAL_S: Final = 60.0
DISABLED_S: Final = 3600.0
"""Seconds for which a disabled endpoint gets no request. The limit lets one that answered 410 by mistake come back."""

History = Literal["first", "again", "singled out"]
"""A failed message's past. "singled out": it has failed before, and the endpoint has accepted another one since."""


class EndpointState:
    """The shared state of one endpoint. All times are those of `time.monotonic`."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._failed_at: dict[str, float] = {}
        self._pause = (-math.inf, "")
        self._disabled = (-math.inf, "")
        self._warned_at = -math.inf
        self.accepted_at = -math.inf
        """The start of the latest request that the endpoint accepted."""

    def pause(self, failure: Failure) -> None:
        """Allow no request until the failure's `Retry-After` is over."""
        with self._lock:
            reason = f"{failure.reason}, Retry-After {failure.after:.0f} s"
            self._pause = max(self._pause, (time.monotonic() + failure.after, reason))

    def paused(self) -> str | None:
        """Return the reason why no request is allowed now; None if one is."""
        until, reason = self._pause
        return reason if time.monotonic() < until else None

    def disable(self, path: str) -> None:
        """Allow no request to `path` for `DISABLED_S`. A reload may give the endpoint another path."""
        self._disabled = (time.monotonic() + DISABLED_S, path)

    def disabled(self, path: str) -> Failure | None:
        """Return the failure of a request to `path` if the endpoint is disabled; else None."""
        until, gone = self._disabled
        if path == gone and time.monotonic() < until:
            return Failure(Cause.DEAD, "not sent: the endpoint is disabled, because it answered HTTP 410 Gone")
        return None

    def failed(self, request_id: str) -> History:
        """Remember that a request has failed now, and return its past."""
        with self._lock:
            before = self._failed_at.pop(request_id, None)
            self._failed_at[request_id] = time.monotonic()
            if len(self._failed_at) > MOST_FAILURES:
                del self._failed_at[next(iter(self._failed_at))]
        return "first" if before is None else "singled out" if self.accepted_at > before else "again"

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
