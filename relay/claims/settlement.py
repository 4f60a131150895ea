"""Decides from a sink's outcomes what the settle writes. It does not touch the database.

A batch that is released because of an outage usually gets no `last_error`, because every probe would then rewrite the
rows.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, assert_never
from uuid import UUID

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim, Row
from relay.claims.outages.destinations import DestinationResult, Destinations, named
from relay.config.settings import SinkSettings
from sinks.base import DELIVERED, Defer, Delivered, Outcome, Reject, Retry, Traced
from sinks.contract.declared import Declared, Rewrite

UNCOUNTED_RETRY_S = 1.0
"""The minimum delay of a `Retry` that counts no attempt, in seconds."""


class FailedRow(NamedTuple):
    """A message that is retried later, or dies."""

    row: Row
    reason: str
    after: float = 0.0
    """The minimum delay of the retry, in seconds."""
    has_own_backoff: bool = False
    """True if `after` replaces the sink's backoff."""
    traced: Traced = Traced()


class StuckKey(NamedTuple):
    """A key whose later messages must wait."""

    row: Row
    """The key's first message that was not delivered."""
    reason: str | None = None
    """The error, or None if the key is already stuck and `row` is one of its later messages."""
    attempts: int = 0
    """The message's attempts so far, which set the length of the backoff; 0 if this failure does not count as an
    attempt.
    """
    after: float = 0.0
    """The minimum delay of the retry, in seconds."""
    counted: bool = True
    """True if this counts as an attempt of the message."""
    blocked: bool = False
    """True if the message is dead, and the key waits for an operator."""
    destination: str | None = None
    """The unavailable destination that the message waits for; None if it waits for its backoff."""
    has_own_backoff: bool = False
    """True if `after` replaces the sink's backoff."""
    traced: Traced = Traced()


def failure_params(failures: Sequence[FailedRow | StuckKey]) -> dict[str, Any]:
    """Return the parameters that the statements of a settle need for the failures of these messages."""
    return {
        "ids": [failure.row.id for failure in failures],
        "reasons": [failure.reason for failure in failures],
        "afters": [failure.after for failure in failures],
        "with_own_backoff": [failure.row.id for failure in failures if failure.has_own_backoff],
        "tracebacks": [failure.traced.traceback for failure in failures],
        "tracebacks_with_text": [failure.traced.traceback_with_text for failure in failures],
    }


@dataclass(slots=True)
class Settlement:
    """A claim's messages, grouped by what the settle writes for them."""

    delivered: list[Row] = field(default_factory=list)
    arrived: list[Row] = field(default_factory=list)
    """The rows of `delivered` that an earlier claim had delivered, and that were not sent again."""
    retry: list[FailedRow] = field(default_factory=list)
    dead: list[FailedRow] = field(default_factory=list)
    uncounted: dict[tuple[float, str], list[Row]] = field(default_factory=dict)
    """Rows that are released without an attempt and not parked, by delay in seconds and reason."""
    rewrites: list[tuple[Row, Declared]] = field(default_factory=list)
    """Rows that are written again, with the options that their jobs declare."""
    unsent: list[Row] = field(default_factory=list)
    """Rows that stay ready, and for which nothing is written."""
    on_hold: dict[int, list[Row]] = field(default_factory=dict)
    """Rows to park for an operator's hold, by the hold's id."""
    stuck_keys: list[StuckKey] = field(default_factory=list)
    """In an ordered sink, the keys whose first message was not delivered, or that a dead message now blocks."""
    waiting: list[Row] = field(default_factory=list)
    """In an ordered sink, the messages that wait for an earlier message of their key."""
    progressed: list[str] = field(default_factory=list)
    """In an ordered sink, the stuck keys whose unparked messages are all delivered or dead. The settle unparks their
    next messages.
    """
    unknown: UUID | None = None
    """The claim's token, if dead or retried messages may have been delivered anyway. The token is stored with those
    messages.
    """
    unavailable: str | None = None
    """The reason why the whole sink is unavailable; None if it is not."""
    destinations: dict[str, DestinationResult] = field(default_factory=dict)
    """The result for each destination that failed, was probed or recovered, by name."""
    is_plain: bool = False
    """True in the usual case: all messages are delivered, and nothing else is to be written."""

    def failed(self) -> list[FailedRow]:
        """Return the messages whose attempt failed and that will be retried."""
        key_failures = [
            FailedRow(key.row, key.reason or "") for key in self.stuck_keys if key.counted and not key.blocked
        ]
        return self.retry + key_failures


def decide(claim: Claim, outcomes: Sequence[Outcome], settings: SinkSettings, destinations: Destinations) -> Settlement:
    """Return the settlement for these outcomes. In an ordered claim, a key's messages after a failure count as not
    sent.
    """
    destination_results = destinations.results(claim, outcomes)
    needs_more_writes = claim.waiting or claim.has_stuck_key or destination_results
    if not needs_more_writes and all(outcome is DELIVERED for outcome in outcomes):
        return Settlement(delivered=claim.rows, is_plain=True)
    builder = _SettlementBuilder(claim, settings, destinations.sole)
    builder.settlement.destinations = destination_results
    for row, outcome in zip(claim.rows, outcomes, strict=True):
        builder.add_message(row, outcome)
    return builder.settlement


class _SettlementBuilder:
    """Builds a `Settlement` from one claim's messages, in id order."""

    def __init__(self, claim: Claim, settings: SinkSettings, sole_destination: str | None) -> None:
        self.settlement = Settlement(waiting=list(claim.waiting))
        self._parked_keys: set[str] = set()
        """Keys whose remaining messages are parked."""
        self._ready_keys: set[str] = set()
        """Keys whose remaining messages stay ready, to be claimed again."""
        self._ordered = claim.ordered
        self._settings = settings
        self._sole_destination = sole_destination

    def add_message(self, row: Row, outcome: Outcome) -> None:
        if isinstance(outcome, Defer) and outcome.destination in (None, self._sole_destination):
            # Record the outage even if this outcome is ignored below because an earlier message of the key has failed.
            reason = named(outcome.destination or "", outcome.reason)
            self.settlement.unavailable = self.settlement.unavailable or reason
        # In an unordered sink, messages with the same key do not wait for each other.
        key = row.key if self._ordered else None
        if key in self._parked_keys:
            self.settlement.waiting.append(row)
        elif key in self._ready_keys:
            pass
        elif outcome is UNSENT:
            self.settlement.unsent.append(row)
            if key is not None:
                self._ready_keys.add(key)
        elif row.hold:
            self.settlement.on_hold.setdefault(row.hold, []).append(row)
            if key is not None:
                self._parked_keys.add(key)
        else:
            self._decide(row, key, outcome)

    def _decide(self, row: Row, key: str | None, outcome: Outcome) -> None:
        match outcome:
            case Delivered(was_delivered_before):
                self.settlement.delivered.append(row)
                if was_delivered_before:
                    self.settlement.arrived.append(row)
                self._advance_stuck_key(row, key)
            case Rewrite(options=options):
                self.settlement.rewrites.append((row, options))
                if key is not None:
                    self._ready_keys.add(key)
                self._advance_stuck_key(row, key)
            case Retry():
                self._retry(row, key, outcome)
            case Reject():
                self._mark_dead(row, key, outcome)
            case Defer():
                self._defer(row, key, outcome)
            case _:
                assert_never(outcome)

    def _retry(self, row: Row, key: str | None, outcome: Retry) -> None:
        reason = outcome.reason
        delay_s = outcome.after
        if not outcome.counted:
            delay_s = max(delay_s, UNCOUNTED_RETRY_S)
            if key is None:
                self._release_uncounted(row, reason, delay_s)
            else:
                self._add_stuck_key(row, key, reason, after=delay_s, counted=False)
        elif row.attempts >= (row.max_attempts or outcome.max_attempts or self._settings.max_attempts):
            self._mark_dead(row, key, outcome)
        elif key is None:
            self.settlement.retry.append(FailedRow(row, reason, delay_s, outcome.has_own_backoff, outcome))
        else:
            has_own_backoff = outcome.has_own_backoff
            self._add_stuck_key(
                row, key, reason, after=delay_s, attempts=row.attempts, has_own_backoff=has_own_backoff, traced=outcome
            )

    def _defer(self, row: Row, key: str | None, outcome: Defer) -> None:
        reason = outcome.reason
        name = outcome.destination
        if name is None or name == self._sole_destination:
            # The message stays ready, with the reason as its last error.
            self._release_uncounted(row, reason, 0.0)
            if key is not None:
                self._ready_keys.add(key)
        elif key is None:
            self.settlement.destinations[name].rows.append(row)
        else:
            self._add_stuck_key(row, key, reason, counted=False, destination=name)

    def _mark_dead(self, row: Row, key: str | None, outcome: Retry | Reject) -> None:
        self.settlement.dead.append(FailedRow(row, outcome.reason, traced=outcome))
        if key is None:
            return
        if self._settings.after_dead == "block" and not (row.expired or row.is_tick):
            self._add_stuck_key(row, key, outcome.reason, blocked=True)
        else:
            # The sink did not send the key's later messages. They stay ready for the next claim.
            self._ready_keys.add(key)
            self._advance_stuck_key(row, key)

    def _advance_stuck_key(self, row: Row, key: str | None) -> None:
        """If this was the last unparked message of a stuck key, have the settle unpark the key's next ones."""
        if key is not None and row.send_limit is not None and row.id >= row.send_limit:
            self.settlement.progressed.append(key)

    def _release_uncounted(self, row: Row, reason: str, delay_s: float) -> None:
        self.settlement.uncounted.setdefault((delay_s, reason), []).append(row)

    def _add_stuck_key(self, row: Row, key: str, reason: str, **fields: Any) -> None:
        self.settlement.stuck_keys.append(StuckKey(row, reason, **fields))
        self._parked_keys.add(key)
