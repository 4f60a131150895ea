"""Outcomes as a sink answers them, made such that they can be written down, and one for each message of a claim."""

from __future__ import annotations

import math
from uuid import uuid4

import pytest

from relay.claims.claim import Claim
from relay.claims.outcomes import (
    LONGEST_REASON,
    LONGEST_RETRY_DELAY_S,
    batch_of,
    merge_outcomes,
    not_sent,
    sanitize,
    validate,
)
from sinks.base import ARRIVED, DELIVERED, Defer, Delivered, Reject, Retry
from sinks.testing.messages import message


def claim(messages: int, *, unsent: dict[int, str] | None = None) -> Claim:
    """Of messages whose ids begin at 1."""
    given = [message(number) for number in range(1, messages + 1)]
    return Claim(uuid4(), "main", rows=[], messages=given, claimed_us=0, unsent=unsent or {})


def test_deliveries_stay_what_they_are() -> None:
    found = validate([Delivered(), DELIVERED, Delivered(before=True)])
    assert [outcome is ARRIVED for outcome in found] == [False, False, True]
    assert [outcome is DELIVERED for outcome in found] == [True, True, False]


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        (-1.0, 0.0),
        (0.5, 0.5),
        (math.nan, 0.0),
        (math.inf, LONGEST_RETRY_DELAY_S),
        (LONGEST_RETRY_DELAY_S + 1, LONGEST_RETRY_DELAY_S),
    ],
)
def test_a_wait_is_a_length_of_time(after: float, expected: float) -> None:
    assert validate([Retry("a\nb", after, counted=False)]) == [Retry("a b", expected, counted=False)]


def test_reasons_are_one_line() -> None:
    given = [Reject("a\0b"), Defer("a\tb", "x\ny"), Defer("", ""), Defer("no", "\n"), DELIVERED]
    assert validate(given) == [Reject("a b"), Defer("a b", "x y"), Defer("no reason"), Defer("no"), DELIVERED]
    assert sanitize(" " * LONGEST_REASON + "x" * 2 * LONGEST_REASON) == "x" * LONGEST_REASON


@pytest.mark.parametrize("other", [None, True, "delivered", Delivered])
def test_anything_else_is_no_outcome(other: object) -> None:
    with pytest.raises(TypeError, match="is no outcome"):
        validate([DELIVERED, other])


def test_what_is_given_up_unsent_is_for_a_fenced_sink_only() -> None:
    """It asks its broker about it; another sink does not get it."""
    given_up, held = claim(3, unsent={2: "un\nreadable"}), {0: Defer("down", "there")}
    assert not_sent(given_up, held, fenced=False) == {**held, 1: Reject("un readable")}
    assert not_sent(given_up, held, fenced=True) == held
    batch = batch_of(given_up, held, settled=[], lost=lambda: False, stopping=lambda: False)
    assert ([one.id for one in batch.messages], batch.withdrawn) == ([2, 3], frozenset({2}))


def test_outcomes_and_what_was_decided_before_make_one_for_each_message() -> None:
    held = Defer("down", "there")
    assert merge_outcomes(claim(3), [DELIVERED, Retry("no")], {1: held}) == [DELIVERED, held, Retry("no")]


@pytest.mark.parametrize("known", [DELIVERED, ARRIVED, Defer("cannot be asked")])
def test_what_is_given_up_is_rejected_unless_the_broker_has_it_or_could_not_be_asked(known: Delivered | Defer) -> None:
    given_up = claim(3, unsent={1: "its last", 2: "its last"})
    found = merge_outcomes(given_up, [known, Retry("no"), Retry("no")], {})
    assert found == [known, Reject("its last"), Retry("no")]
