"""What a claim knows of its messages without the database."""

from __future__ import annotations

from uuid import uuid4

import pytest

from relay.claims.claim import MAX_TIMESTAMP_US, MIN_TIMESTAMP_US, messages_of, payload_bytes
from relay.claims.outages.destinations import DestinationResult
from relay.claims.settlement import FailedRow, Settlement, StuckKey
from relay.database.connection import EPOCH_2000_US
from tests.unit.claims.rows import row


@pytest.mark.parametrize(
    ("attempt", "own", "deaths", "exhausted"),
    [
        (4, None, 1, True),
        (3, None, 1, False),
        (4, None, None, False),
        (3, 2, 1, True),
        (4, 4, 1, False),
        (None, 1, 1, False),
    ],
)
def test_an_attempt_too_many_is_one_whose_last_died(
    attempt: int | None, own: int | None, deaths: int | None, exhausted: bool
) -> None:
    assert row(attempt=attempt, max_attempts=own, deaths=deaths).is_exhausted(3) == exhausted


def test_what_was_never_tried_is_at_its_first_attempt() -> None:
    tokens = [uuid4()]
    assert messages_of([row()], {})[0]._replace(message_id=uuid4()).attempts == 1
    assert messages_of([row(attempt=2, prior_tokens=tokens)], {})[0].attempts == 2
    assert messages_of([row(prior_tokens=tokens)], {})[0].prior_tokens == tuple(tokens)
    assert messages_of([row(created_at=5)], {})[0].created_us == EPOCH_2000_US + 5


@pytest.mark.parametrize(
    ("created_at", "readable"),
    [(MIN_TIMESTAMP_US, False), (MIN_TIMESTAMP_US + 1, True), (MAX_TIMESTAMP_US - 1, True), (MAX_TIMESTAMP_US, False)],
)
def test_a_time_that_no_sink_can_write_is_given_up_unsent(created_at: int, readable: bool) -> None:
    unsent: dict[int, str] = {}
    messages_of([row(created_at=created_at)], unsent)
    assert (unsent == {}) == readable


def test_headers_that_cannot_be_read_are_given_up_unsent() -> None:
    unsent: dict[int, str] = {}
    assert messages_of([row(headers=b'{"a": 1}')], unsent)[0].headers == {"a": 1}
    assert unsent == {}
    messages_of([row(headers=b"[" * 100_000)], unsent)
    assert unsent.keys() == {1}


def test_a_size_is_that_of_payloads_and_bodies() -> None:
    assert payload_bytes([row(payload=b"123"), row(payload=None, body=b"12"), row(payload=None)]) == 5


@pytest.mark.parametrize(("delivered", "refused", "works"), [(0, False, False), (1, False, True), (1, True, False)])
def test_a_destination_works_where_it_took_something_and_refused_nothing(
    delivered: int, refused: bool, works: bool
) -> None:
    assert DestinationResult(delivered=delivered, refused=refused).works == works


def test_what_failed_is_what_is_tried_again() -> None:
    keys = [
        StuckKey(row(id=1), "no"),
        StuckKey(row(id=2), "no", counted=False),
        StuckKey(row(id=3), "no", blocked=True),
    ]
    failed = Settlement(retry=[FailedRow(row(id=4), "why", 1.0)], stuck_keys=keys).failed()
    assert [(one.row.id, one.reason) for one in failed] == [(4, "why"), (1, "no")]
