"""Suspects: messages with which relays have died twice, in a worker whose messages end one by one.

A suspect runs beside no other suspect, so that a further death shows which one is the cause. It does run beside long
jobs, because waiting for them would stop the sink. Quick jobs keep clear of it during a short quiet time.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection
from uuid import UUID

from relay.delivery.active import LONGEST_WAIT_S, ActiveClaim
from sinks.base import Retry

SPACING_S = 0.05
"""The seconds between the returns of postponed suspects. Each takes a claim of its own, before all newer messages."""
POSTPONED = "not started: relays have died with it, and another such message is running"


class Suspects:
    """The one suspect of a worker, whose claims have the tokens `in_flight`."""

    def __init__(self, in_flight: Collection[UUID]) -> None:
        self._in_flight = in_flight
        self._admitted: ActiveClaim | None = None
        self._quiet_until = self._postponed_until = -math.inf

    @property
    def current(self) -> ActiveClaim | None:
        """The suspect that runs, or waits for its start."""
        if self._admitted is not None and self._admitted.claim.token not in self._in_flight:
            self._admitted = None
        return self._admitted

    @property
    def stop_claims(self) -> bool:
        """True if no other message may be claimed now."""
        current = self.current
        return current is not None and (not current.is_scheduled or time.monotonic() < self._quiet_until)

    def admit(self, active: ActiveClaim) -> bool:
        """Make a claim the current suspect. Return False if there is one already."""
        if self.current is not None:
            return False
        self._admitted = active
        if active.received_at > self._quiet_until + LONGEST_WAIT_S:  # New messages get at least half of the time.
            self._quiet_until = active.received_at + LONGEST_WAIT_S
        return True

    def dismiss(self, stuck: Collection[UUID]) -> None:
        """Let the next suspect start if the current one has one of the `stuck` tokens. It may never end."""
        if self._admitted is not None and self._admitted.claim.token in stuck:
            self._admitted = None

    def waiting(self) -> ActiveClaim | float | None:
        """Return the suspect that may start now, or else the seconds for which it still waits. None if none waits."""
        if (current := self.current) is None or current.is_scheduled:
            return None
        left_s = self._quiet_until - LONGEST_WAIT_S / 2 - time.monotonic()
        return left_s if left_s > 0 and len(self._in_flight) > 1 else current

    def postponement(self) -> Retry:
        """Return the outcome of a suspect that was not admitted. In a claim, it would share the current one's death."""
        now = time.monotonic()
        self._postponed_until = max(self._postponed_until, now) + SPACING_S
        return Retry(POSTPONED, self._postponed_until - now, counted=False)
