"""What a sink says, made fit for the database and the log: a sink is anybody's code, and repeats what brokers say."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from uuid import UUID

from relay.claims.claim import Claim
from sinks.base import ARRIVED, DELIVERED, Batch, Cancellation, Delivered, Hold, Outcome, Reject, Retry, SinkUnavailable

LONGEST_REASON = 500
"""Characters."""
LONGEST_WAIT_S = 365 * 86_400.0
HANDOVER_S = 600.0
"""The end of a hand-over releases its keys. One that it missed is looked at again after this time."""
ON_HOLD = Retry("on hold", counted=False)


def validate(outcomes: Sequence[Any]) -> Sequence[Outcome]:
    """The outcomes, with reasons and waiting times that can be written down.

    Raises:
        TypeError: one of them is none.
    """
    if all(outcome is DELIVERED for outcome in outcomes):
        return outcomes
    return [_validate(outcome) for outcome in outcomes]


def _validate(outcome: Any) -> Outcome:
    match outcome:
        case Delivered(before):
            return ARRIVED if before else DELIVERED
        case Retry(reason, after, counted):
            # In this order "not a number" becomes 0.
            return Retry(sanitize(reason), min(max(0.0, float(after)), LONGEST_WAIT_S), bool(counted))
        case Reject(reason):
            return Reject(sanitize(reason))
        case Hold(reason, destination):
            return Hold(sanitize(reason) or "no reason", sanitize(destination) or None if destination else None)
        case _:
            raise TypeError(f"{type(outcome).__name__} is no outcome")


def not_sent(claim: Claim, held_back: Mapping[int, Outcome], *, fenced: bool) -> dict[int, Outcome]:
    """Outcomes, by position, of the messages of a claim that the sink is not given. What is given up unsent is for a
    fenced sink only, which asks its broker about it."""
    decided = {**held_back, **_waiting(claim)}
    if claim.unsent and not fenced:
        reasons = ((at, claim.unsent.get(message.id)) for at, message in enumerate(claim.messages))
        decided.update((at, Reject(sanitize(reason))) for at, reason in reasons if reason is not None)
    return decided


def _waiting(claim: Claim) -> dict[int, Outcome]:
    """A message that waits for a hold or for another sink makes its key wait, whatever the kinds of the later ones."""
    decided: dict[int, Outcome] = {}
    keys: dict[str | None, Outcome] = {}
    if not (claim.handed_over or any(row.hold for row in claim.rows)):
        return decided
    for at, row in enumerate(claim.rows):
        if row.key in keys:
            decided[at] = keys[row.key]
        elif row.hold or row.id in claim.handed_over:
            decided[at] = ON_HOLD if row.hold else Retry(claim.handed_over[row.id], HANDOVER_S, counted=False)
            if claim.ordered and row.key is not None:
                keys[row.key] = decided[at]
    return decided


def batch_of(
    claim: Claim,
    decided: Mapping[int, Outcome],
    *,
    settled: Sequence[UUID],
    lost: Callable[[], bool],
    stopping: Callable[[], bool],
) -> Batch:
    """What the sink is given of a claim: all that is not decided."""
    messages = [one for at, one in enumerate(claim.messages) if at not in decided] if decided else claim.messages
    withdrawn = frozenset(one.id for one in messages if one.id in claim.unsent) if claim.unsent else frozenset[int]()
    withheld = frozenset(claim.messages[at].id for at in decided)
    cancellation = Cancellation(lost, stopping)
    return Batch(
        claim.token, messages, claim.claimed_us, tuple(settled), withdrawn, cancellation, claim.receipts, withheld
    )


def whole(claim: Claim, outcomes: Sequence[Outcome], decided: Mapping[int, Outcome]) -> Sequence[Outcome]:
    """One outcome for each message of the claim. What is given up unsent is rejected, unless the broker has it or could
    not be asked yet."""
    if not (decided or claim.unsent):
        return outcomes
    answers = iter(outcomes)
    found = [decided.get(at) or next(answers) for at in range(len(claim.messages))]
    for at, message in enumerate(claim.messages if claim.unsent else ()):
        if message.id in claim.unsent and at not in decided and not isinstance(found[at], (Delivered, Hold)):
            found[at] = Reject(sanitize(claim.unsent[message.id]))
    return found


def sanitize(reason: object) -> str:
    """One line of bounded length, without what PostgreSQL's text cannot hold."""
    start = str(reason)[: 2 * LONGEST_REASON]
    printable = "".join(character if character.isprintable() else " " for character in start)
    return " ".join(printable.split())[:LONGEST_REASON]


def describe_error(error: BaseException) -> str:
    """What to say of something that a sink raised."""
    if isinstance(error, SinkUnavailable):
        return sanitize(error.reason)
    return f"{type(error).__name__} in the sink"


def error_location(error: BaseException) -> str:
    """Where it was raised. Its text is left out: that may quote a payload."""
    place = traceback.extract_tb(error.__traceback__)[-1]
    return f"{place.filename}:{place.lineno}"
