"""Distinguishes an outage from refusals that depend on the message, such as a firewall's 401 for certain payloads.

One error response does not show whether the broker refuses all messages or only some. So the evidence comes from
probes, the trial sends that follow each pause during an outage.

A probe is a *strike* if the broker refuses its first message but accepts a later one. An outage cannot explain that: a
broker that is down would accept neither message, and a broker that throttles would accept the first one after the
pause. After `STRIKES` strikes in a row, the refusals count as *selective*, and only the refused messages wait.
"""

import math
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass

STRIKES = 3
SAME_PROBE_S = 0.4
"""A claim within this many seconds of a destination's refusal counts as part of the same probe. Separate probes are
further apart than this.
"""
QUIET_S = 60.0
"""Seconds without a refusal after which refusals are no longer taken to be selective."""
OUTAGE_S = 30.0
"""Selective refusals count as an outage again once the broker has refused new messages, and accepted none, for this
many seconds.
"""
MAX_SCOPES = 1000

Scope = str | None
"""A destination's name, or None for the whole sink."""


@dataclass(slots=True)
class _Evidence:
    """The evidence about one scope. Times are those of `time.monotonic`."""

    strikes: int = 0
    refused_at: float = -math.inf
    failing_since: float = math.inf
    """The time of the first refusal of a new message since the last acceptance."""


class Refusals:
    """The evidence about the refusals of one sink and its destinations, shared by its workers in this process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._suspected_scopes: dict[Scope, _Evidence] = {}
        self._selective_scopes: dict[Scope, _Evidence] = {}

    @property
    def selective(self) -> frozenset[Scope]:
        """The scopes whose refusals depend on the message."""
        with self._lock:
            cutoff = time.monotonic() - QUIET_S
            self._selective_scopes = {
                scope: evidence for scope, evidence in self._selective_scopes.items() if evidence.refused_at > cutoff
            }
            return frozenset(self._selective_scopes)

    def record_probe(self, scope: Scope, accepted: Sequence[bool], *, claimed_at: float, is_search: bool) -> None:
        """Note which messages of a probe were accepted, in the order in which they were sent.

        Args:
            claimed_at: `time.monotonic()` when the messages were claimed.
            is_search: True if the claim took the newest or random messages, because the broker had refused all
                messages of the previous probe. See `searches.py`.
        """
        with self._lock:
            evidence = self._suspected_scopes.pop(scope, None) or _Evidence()
            follows_refusal = is_search if scope is None else claimed_at - evidence.refused_at < SAME_PROBE_S
            if accepted[0] and not follows_refusal:
                return
            if any(accepted):
                evidence.strikes += 1
            if evidence.strikes >= STRIKES:
                self._selective_scopes[scope] = _Evidence(STRIKES, time.monotonic())
            elif len(self._suspected_scopes) < MAX_SCOPES:
                evidence.refused_at = -math.inf if any(accepted) else time.monotonic()
                self._suspected_scopes[scope] = evidence

    def record_send(self, scope: Scope, accepted: Sequence[bool], *, is_new_message_refused: bool) -> None:
        """Note a send to a selective scope. `is_new_message_refused` is True if the broker refused a message that was
        never parked.
        """
        with self._lock:
            if (evidence := self._selective_scopes.get(scope)) is None:
                return
            now = time.monotonic()
            if not all(accepted):
                evidence.refused_at = now
            if any(accepted):
                evidence.failing_since = math.inf
            elif is_new_message_refused and now - evidence.failing_since > OUTAGE_S:
                del self._selective_scopes[scope]
            elif is_new_message_refused:
                evidence.failing_since = min(evidence.failing_since, now)

    def forget(self, scope: Scope) -> None:
        """Stop treating a scope's refusals as selective, because it has accepted a message that it had refused."""
        with self._lock:
            self._selective_scopes.pop(scope, None)
