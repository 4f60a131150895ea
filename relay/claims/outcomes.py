"""Turns a claim into the batch for a sink, and validates the sink's outcomes.

A sink may be a plug-in, and its failure reasons may quote a broker. So the reasons are sanitized before they reach the
database or the log.
"""

import traceback
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from uuid import UUID

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim
from relay.errors import RelayError
from sinks.base import (
    ARRIVED,
    DELIVERED,
    LONGEST_TRACEBACK,
    Batch,
    Cancellation,
    Defer,
    Delivered,
    Outcome,
    Reject,
    Retry,
    Traced,
)
from sinks.contract.concurrency import failed
from sinks.contract.declared import Rewrite

LONGEST_REASON = 500
"""The longest reason that is stored, in characters."""
LONGEST_RETRY_DELAY_S = 365 * 86_400.0
"""The maximum retry delay that a sink may request, in seconds."""
SWITCH_RETRY_S = 600.0
"""Seconds after which a key that waits for a sink switch is retried, in case the end of the switch failed to release
the key.
"""
ON_HOLD = Retry("on hold", counted=False)


def validate(outcomes: Sequence[Any]) -> Sequence[Outcome]:
    """Return the outcomes with sanitized reasons and bounded delays.

    Raises:
        TypeError: an element is not an outcome.
    """
    if all(outcome is DELIVERED for outcome in outcomes):
        return outcomes
    return [_validate(outcome) for outcome in outcomes]


def _validate(outcome: Any) -> Outcome:
    match outcome:
        case Delivered(was_delivered_before):
            return ARRIVED if was_delivered_before else DELIVERED
        case Rewrite():
            return outcome
        case Retry(reason, delay_s, counted, max_attempts):
            # With 0.0 as the first argument of `max`, a NaN becomes 0.
            delay_s = min(max(0.0, float(delay_s)), LONGEST_RETRY_DELAY_S)
            has_own_backoff = bool(outcome.has_own_backoff)
            traces = _tracebacks(outcome)
            return Retry(
                sanitize(reason), delay_s, bool(counted), max_attempts, has_own_backoff=has_own_backoff, **traces
            )
        case Reject(reason):
            return Reject(sanitize(reason), **_tracebacks(outcome))
        case Defer(reason, destination):
            reason = sanitize(reason) or "no reason"
            name = sanitize(destination) if destination else ""
            return Defer(reason, name or None)
        case _:
            raise TypeError(f"{type(outcome).__name__} is no outcome")


def _tracebacks(outcome: Traced) -> dict[str, Any]:
    """Return the tracebacks of an outcome by field, as printable lines of at most `LONGEST_TRACEBACK` characters."""
    texts = {"traceback": outcome.traceback, "traceback_with_text": outcome.traceback_with_text}
    return {
        name: "\n".join(map(_printable, str(text)[:LONGEST_TRACEBACK].split("\n")))
        for name, text in texts.items()
        if text
    }


def _printable(text: str) -> str:
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else " " for character in text)


def not_sent(claim: Claim, skipped: Mapping[int, Outcome], *, fenced: bool) -> dict[int, Outcome]:
    """Return preset outcomes, by position in the claim, for the messages that are not passed to the sink. These are the
    messages in `skipped`, those that wait for a hold or a sink switch, and those in `Claim.unsent`, which are rejected.

    A fenced sink does receive the messages in `Claim.unsent`, so that it can ask its broker whether an earlier claim
    delivered them.
    """
    preset_outcomes = {**skipped, **_waiting_outcomes(claim)}
    if claim.unsent and not fenced:
        reasons = ((index, claim.unsent.get(message.id)) for index, message in enumerate(claim.messages))
        preset_outcomes.update((index, Reject(sanitize(reason))) for index, reason in reasons if reason is not None)
    return preset_outcomes


def _waiting_outcomes(claim: Claim) -> dict[int, Outcome]:
    """Return the outcomes, by position in the claim, of messages that wait for a hold or a sink switch and, in an
    ordered sink, of the later messages of their keys.
    """
    preset_outcomes: dict[int, Outcome] = {}
    outcome_by_key: dict[str | None, Outcome] = {}
    if not (claim.switch_wait_reasons or any(row.hold for row in claim.rows)):
        return preset_outcomes
    for index, row in enumerate(claim.rows):
        if row.key in outcome_by_key:
            preset_outcomes[index] = outcome_by_key[row.key]
        elif row.hold or row.id in claim.switch_wait_reasons:
            preset_outcomes[index] = (
                ON_HOLD if row.hold else Retry(claim.switch_wait_reasons[row.id], SWITCH_RETRY_S, counted=False)
            )
            if claim.ordered and row.key is not None:
                outcome_by_key[row.key] = preset_outcomes[index]
    return preset_outcomes


def batch_of(
    claim: Claim,
    preset_outcomes: Mapping[int, Outcome],
    *,
    settled: Sequence[UUID],
    lost: Callable[[], bool],
    stopping: Callable[[], bool],
) -> Batch:
    """Return the batch for the sink: the messages of the claim whose position is not in `preset_outcomes`.

    Args:
        settled: tokens of earlier claims whose fence records the broker may delete.
        lost: returns whether the claim's lease is lost.
        stopping: returns whether the worker was told to stop.
    """
    messages = (
        [message for index, message in enumerate(claim.messages) if index not in preset_outcomes]
        if preset_outcomes
        else claim.messages
    )
    withdrawn_ids = (
        frozenset(message.id for message in messages if message.id in claim.unsent)
        if claim.unsent
        else frozenset[int]()
    )
    withheld_ids = frozenset(claim.messages[index].id for index in preset_outcomes)
    cancellation = Cancellation(lost, stopping)
    return Batch(
        claim.token,
        messages,
        claim.claimed_us,
        tuple(settled),
        withdrawn_ids,
        cancellation,
        claim.receipts,
        withheld_ids,
        claim.in_doubt,
    )


def merge_outcomes(
    claim: Claim, outcomes: Sequence[Outcome], preset_outcomes: Mapping[int, Outcome]
) -> Sequence[Outcome]:
    """Merge `preset_outcomes` with the sink's `outcomes`, and return one outcome for each message of the claim.

    A message of `Claim.unsent` is rejected, unless the broker has it already or could not be asked.
    """
    if not (preset_outcomes or claim.unsent):
        return outcomes
    sink_outcomes = iter(outcomes)
    all_outcomes = [preset_outcomes.get(index) or next(sink_outcomes) for index in range(len(claim.messages))]
    if not claim.unsent:
        return all_outcomes
    for index, message in enumerate(claim.messages):
        is_final = (
            index in preset_outcomes
            or all_outcomes[index] is UNSENT
            or isinstance(all_outcomes[index], (Delivered, Defer))
        )
        if message.id in claim.unsent and not is_final:
            all_outcomes[index] = Reject(sanitize(claim.unsent[message.id]))
    return all_outcomes


def sanitize(reason: object) -> str:
    """Return the reason as one printable line of at most `LONGEST_REASON` characters."""
    return " ".join(_printable(str(reason)[: 2 * LONGEST_REASON]).split())[:LONGEST_REASON]


def describe_error(error: BaseException) -> str:
    """Describe a sink's exception without quoting any payload."""
    return sanitize(failed(error).reason)


def describe_own_error(error: Exception) -> str:
    """Return the text of a `RelayError`. For any other exception, return only its type and location, because its text
    may quote a payload.
    """
    return str(error) if isinstance(error, RelayError) else f"{type(error).__name__} at {error_location(error)}"


def error_location(error: BaseException) -> str:
    """Return the file and line that raised an exception."""
    frame = traceback.extract_tb(error.__traceback__)[-1]
    return f"{frame.filename}:{frame.lineno}"
