"""From what a sink said to what a settle writes back."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, assert_never
from uuid import UUID

from relay.claims.claim import Claim, Row
from relay.claims.destinations import Destinations, Finding, named
from relay.config.settings import SinkSettings
from sinks.base import DELIVERED, Delivered, Hold, Outcome, Reject, Retry

UNCOUNTED_RETRY_S = 1.0
"""What was not sent for no fault of its own, and of no destination, waits so long at least."""


class Failed(NamedTuple):
    """A message that is tried again, or dead."""

    row: Row
    reason: str
    after: float = 0.0
    """Seconds until it is tried again, at least."""


class StuckKey(NamedTuple):
    """A key that may not go on."""

    row: Row
    """Its first message that was not delivered."""
    reason: str | None = None
    """None: it is stuck already, and this is one more message of it."""
    attempts: int = 0
    after: float = 0.0
    """Seconds that it waits at least."""
    counted: bool = True
    """Whether this was an attempt of that message."""
    blocked: bool = False
    """Whether that message is dead, and the key waits for a person."""
    destination: str | None = None
    """What that message waits for; None: for its next attempt."""


@dataclass(slots=True)
class Settlement:
    """What a settle writes back, by what becomes of the messages."""

    delivered: list[Row] = field(default_factory=list)
    arrived: list[Row] = field(default_factory=list)
    """Of those that are delivered: these were so by an earlier claim, and were not sent again."""
    retry: list[Failed] = field(default_factory=list)
    dead: list[Failed] = field(default_factory=list)
    uncounted: dict[tuple[float, str], list[Row]] = field(default_factory=dict)
    """By the seconds to wait and the reason: not counted, and neither parked nor waiting by their key."""
    on_hold: dict[int, list[Row]] = field(default_factory=dict)
    """By the number of an operator's hold: the messages that are parked for it."""
    stuck: list[StuckKey] = field(default_factory=list)
    """Ordered sinks: keys whose first message was not delivered, or whose death blocks them."""
    waiting: list[Row] = field(default_factory=list)
    """Ordered sinks: messages that wait for an earlier one of their key."""
    progressed: list[str] = field(default_factory=list)
    """Ordered sinks: stuck keys of which everything that might be sent is done with."""
    unknown: UUID | None = None
    """The claim's token, where what is dead or tried again may have been delivered all the same: it is kept."""
    unavailable: str | None = None
    """Why the whole sink is unavailable; None: it is not."""
    destinations: dict[str, Finding] = field(default_factory=dict)
    """What is new of single destinations, by name."""

    def failed(self) -> list[Failed]:
        """The messages whose attempt failed and that are tried again."""
        return self.retry + [Failed(key.row, key.reason or "") for key in self.stuck if key.counted and not key.blocked]


def decide(claim: Claim, outcomes: Sequence[Outcome], settings: SinkSettings, destinations: Destinations) -> Settlement:
    """What to write back. In an ordered claim, a key's messages after its first undelivered one count as not sent."""
    found = destinations.findings(claim, outcomes)
    special = claim.waiting or claim.stuck or found
    if not special and all(outcome is DELIVERED for outcome in outcomes):
        return Settlement(delivered=claim.rows)
    decision = _Decision(claim, settings, destinations.sole)
    decision.settlement.destinations = found
    for row, outcome in zip(claim.rows, outcomes, strict=True):
        decision.message(row, outcome)
    return decision.settlement


class _Decision:
    """Goes through one claim's messages in id order."""

    def __init__(self, claim: Claim, settings: SinkSettings, sole: str | None) -> None:
        self.settlement = Settlement(waiting=list(claim.waiting))
        self._waits: set[str] = set()
        """Keys that may not go on."""
        self._left: set[str] = set()
        """Keys whose remaining messages stay ready, to be claimed again."""
        self._ordered = claim.ordered
        self._settings = settings
        self._sole = sole

    def message(self, row: Row, outcome: Outcome) -> None:
        # What orders it; None: nothing.
        key = row.key if self._ordered else None
        if key in self._waits:
            self.settlement.waiting.append(row)
        elif key in self._left:
            pass
        elif row.hold:
            self.settlement.on_hold.setdefault(row.hold, []).append(row)
            self._waits.update(() if key is None else [key])
        else:
            self._decide(row, key, outcome)

    def _decide(self, row: Row, key: str | None, outcome: Outcome) -> None:
        match outcome:
            case Delivered(before):
                self.settlement.delivered.append(row)
                self.settlement.arrived.extend([row] if before else [])
                self._done_with(row, key)
            case Retry():
                self._retry(row, key, outcome)
            case Reject(reason):
                self._dead(row, key, reason)
            case Hold():
                self._hold(row, key, outcome)
            case _:
                assert_never(outcome)

    def _retry(self, row: Row, key: str | None, outcome: Retry) -> None:
        reason, after = outcome.reason, outcome.after
        if not outcome.counted:
            after = max(after, UNCOUNTED_RETRY_S)
            if key is None:
                self._uncounted(row, reason, after)
            else:
                self._stuck(row, key, reason, after=after, counted=False)
        elif row.attempts >= (row.max_attempts or self._settings.max_attempts):
            self._dead(row, key, reason)
        elif key is None:
            self.settlement.retry.append(Failed(row, reason, after))
        else:
            self._stuck(row, key, reason, after=after, attempts=row.attempts)

    def _hold(self, row: Row, key: str | None, outcome: Hold) -> None:
        reason, name = outcome.reason, outcome.destination
        if name is None or name == self._sole:
            self.settlement.unavailable = self.settlement.unavailable or named(name or "", reason)
            # It stays ready, and says why.
            self._uncounted(row, reason, 0.0)
            if key is not None:
                self._left.add(key)
        elif key is None:
            self.settlement.destinations[name].rows.append(row)
        else:
            self._stuck(row, key, reason, counted=False, destination=name)

    def _dead(self, row: Row, key: str | None, reason: str) -> None:
        self.settlement.dead.append(Failed(row, reason))
        if key is None:
            return
        if self._settings.after_dead == "block" and not row.expired:
            self._stuck(row, key, reason, blocked=True)
        else:
            # A sink sends nothing of a key after what it did not deliver: that stays ready, for the next claim.
            self._left.add(key)
            self._done_with(row, key)

    def _done_with(self, row: Row, key: str | None) -> None:
        if key is not None and row.send_limit is not None and row.id >= row.send_limit:
            self.settlement.progressed.append(key)

    def _uncounted(self, row: Row, reason: str, after: float) -> None:
        self.settlement.uncounted.setdefault((after, reason), []).append(row)

    def _stuck(self, row: Row, key: str, reason: str, **facts: Any) -> None:
        self.settlement.stuck.append(StuckKey(row, reason, **facts))
        self._waits.add(key)
