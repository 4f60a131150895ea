"""A *suspect* is a message whose relay has died twice while it was claimed. This module decides when a suspect may run.

A suspect runs beside no other suspect, so that a further death shows which one is the cause. It does run beside long
jobs, because waiting for them would stop the sink. Around its start, the worker briefly claims nothing.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection
from uuid import UUID

from relay.delivery.active import LONGEST_WAIT_S, ActiveClaim
from sinks.base import Retry

SPACING_S = 0.05
"""Postponed suspects become due this many seconds apart, because each needs a claim of its own, ahead of newer jobs."""
POSTPONED = "not started: relays have died with it, and another such message is running"


class Suspects:
    """Admits one suspect at a time to a worker. `in_flight` has the tokens of the worker's claims."""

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
        if active.received_at > self._quiet_until + LONGEST_WAIT_S:  # At most half of the time is quiet.
            self._quiet_until = active.received_at + LONGEST_WAIT_S
        return True

    def dismiss(self, stuck: Collection[UUID]) -> None:
        """Let the next suspect start if the current one is a stuck job. `stuck` has the claim tokens of such jobs."""
        if self._admitted is not None and self._admitted.claim.token in stuck:
            self._admitted = None

    def waiting(self) -> ActiveClaim | float | None:
        """Return the suspect that may start now, or else the seconds for which it still waits. None if none waits."""
        if (current := self.current) is None or current.is_scheduled:
            return None
        left_s = self._quiet_until - LONGEST_WAIT_S / 2 - time.monotonic()
        return left_s if left_s > 0 and len(self._in_flight) > 1 else current

    def postponement(self) -> Retry:
        """Return the outcome of a suspect that was not admitted. It must not stay claimed: the other one may crash."""
        now = time.monotonic()
        self._postponed_until = max(self._postponed_until, now) + SPACING_S
        return Retry(POSTPONED, self._postponed_until - now, counted=False)
