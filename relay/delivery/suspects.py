"""A *suspect* is a message that was claimed during two crashes of relays. This module decides when a suspect may run.

A worker runs only one suspect at a time, so that a further crash shows which suspect is the cause. Around the start of
a suspect, the worker briefly claims no other messages, so that few of them share a crash. A suspect does run beside
long jobs, because waiting for those jobs would stop the sink. A long job loses at most two attempts in this way,
because it is then a suspect itself.
"""

import math
import time
from collections.abc import Collection
from uuid import UUID

from relay.delivery.active import START_WITHIN_S, ActiveClaim
from sinks.base import Retry

SPACING_S = 0.05
"""Postponed suspects become due at least this many seconds apart. Each suspect needs a claim of its own, and is claimed
before newer jobs. If suspects became due faster than the worker postpones them, the newer jobs would never be claimed.
"""
SPACING_FACTOR = 8
"""With a slow database, the spacing is this many times the duration of the last postponement."""
MAX_SPACING_S = 5.0
"""The longest spacing in seconds, so that one stalled statement does not delay all later suspects."""
POSTPONED = "not started: relays have died with it, and another such message is running"


class Suspects:
    """Admits one suspect at a time to a worker. `in_flight` has the tokens of the worker's claims."""

    def __init__(self, in_flight: Collection[UUID]) -> None:
        self._in_flight = in_flight
        self._admitted_claim: ActiveClaim | None = None
        self._quiet_until = self._postponed_until = -math.inf
        self._spacing_s = SPACING_S

    @property
    def current(self) -> ActiveClaim | None:
        """The suspect that runs, or waits for its start."""
        if self._admitted_claim is not None and self._admitted_claim.claim.token not in self._in_flight:
            self._admitted_claim = None
        return self._admitted_claim

    @property
    def stop_claims(self) -> bool:
        """True if no other message may be claimed now."""
        suspect = self.current
        return suspect is not None and (not suspect.is_scheduled or time.monotonic() < self._quiet_until)

    def admit(self, active_claim: ActiveClaim) -> bool:
        """Make a claim the current suspect. Return False if there already is a current suspect."""
        if self.current is not None:
            return False
        self._admitted_claim = active_claim
        # The worker claims nothing until `_quiet_until`. Two such pauses lie at least one pause length apart, so that
        # they take at most half of the worker's time.
        if active_claim.received_at > self._quiet_until + START_WITHIN_S:
            self._quiet_until = active_claim.received_at + START_WITHIN_S
        return True

    def dismiss(self, stuck_tokens: Collection[UUID]) -> None:
        """Let the next suspect start if the current one is a stuck job. `stuck_tokens` lists such jobs' claims."""
        if self._admitted_claim is not None and self._admitted_claim.claim.token in stuck_tokens:
            self._admitted_claim = None

    def waiting(self) -> ActiveClaim | float | None:
        """Return the admitted suspect if it may start now, or else the seconds until it may. Return None if no suspect
        is waiting.
        """
        suspect = self.current
        if suspect is None or suspect.is_scheduled:
            return None
        remaining_s = self._quiet_until - START_WITHIN_S / 2 - time.monotonic()
        return remaining_s if remaining_s > 0 and len(self._in_flight) > 1 else suspect

    def postponement(self) -> Retry:
        """Return the outcome that postpones a suspect which was not admitted.

        The postponed suspect must not stay claimed. The admitted suspect may crash the relay, and that crash would
        count against both.
        """
        now = time.monotonic()
        self._postponed_until = max(self._postponed_until, now) + self._spacing_s
        return Retry(POSTPONED, self._postponed_until - now, counted=False)

    def note_postponed(self, active_claim: ActiveClaim) -> None:
        """Adjust the spacing to the time that it took to postpone this suspect."""
        duration_s = time.monotonic() - active_claim.received_at
        self._spacing_s = min(max(SPACING_FACTOR * duration_s, SPACING_S), MAX_SPACING_S)
