"""Commit records and tokens survive their way through Kafka."""

from __future__ import annotations

from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sinks.kafka.commit_record import (
    ANYWHERE,
    NOTHING_SENT,
    CommitRecord,
    LogPosition,
    TokenMaker,
    identity_of,
    log_position,
    tag_of,
)

IDS = st.frozensets(st.integers(1, 2**62), max_size=30)


@given(IDS, st.booleans(), st.booleans())
def test_records_come_back_as_they_were(ids: frozenset[int], only: bool, closed: bool) -> None:
    record = CommitRecord(ids, only)
    if closed and not record.complete:
        record = record.close()
    assert CommitRecord.from_text(record.to_text()) == record


@given(IDS, IDS)
def test_record_knows_what_was_sent(sent: frozenset[int], others: frozenset[int]) -> None:
    record = CommitRecord.of(sent, others - sent)
    assert all(record.sent(one) and record.close().sent(one) for one in sent)
    assert not any(record.sent(one) or NOTHING_SENT.close().sent(one) for one in others - sent)
    assert record.complete == (not others - sent)


@pytest.mark.parametrize("text", ["", "A", "x1", "a1", "o1..2", "o-1", "oxyz", "b1.", "{}", "o" + "f" * 20 + "!"])
def test_what_is_no_commit_record_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not the text of a commit record"):
        CommitRecord.from_text(text)


@given(st.integers(0, 63), st.integers(0, 2**41), st.text())
def test_token_tells_who_made_it_and_where_its_records_are(partition: int, offset: int, topic_id: str) -> None:
    sender = TokenMaker()
    sender.move(LogPosition(partition, offset, tag_of(topic_id)))
    tokens = [sender.new_token() for _ in range(100)]
    assert len(set(tokens)) == 100
    assert {identity_of(token) for token in tokens} == {sender.identity}
    assert {(token.version, token.variant) for token in tokens} == {(8, "specified in RFC 4122")}
    place = log_position(tokens[-1])
    assert (place.partition, place.tag) == (partition, tag_of(topic_id))
    assert place.offset <= offset
    assert offset - place.offset < 4096 or offset >= 2**40
    assert identity_of(TokenMaker().new_token()) != sender.identity


@pytest.mark.system  # Too slow for the core tier.
def test_no_two_tokens_are_alike_however_many_there_are_and_wherever_the_records_go() -> None:
    """The part that counts them has 16 bits: an idle relay uses it up in less than a day.

    In the same way two tokens could agree once a sender comes back to a partition, or a topic is made again.
    """
    sender = TokenMaker()
    tokens = []
    for place in ((1, 0, 7), (1, 5000, 7), (2, 0, 7), (1, 0, 7), (1, 0, 8), (1, 0, 7)):
        sender.move(LogPosition(*place))
        tokens += [sender.new_token() for _ in range(70_000)]
    assert len(set(tokens)) == len(tokens)


def test_token_made_elsewhere_tells_no_place() -> None:
    assert log_position(uuid4()) == ANYWHERE
    assert log_position(TokenMaker().new_token()) == ANYWHERE


def test_sender_that_comes_back_to_a_place_repeats_no_token() -> None:
    """With so few tokens that the counter never runs over, which would give it another identity anyway."""
    sender = TokenMaker()
    tokens = set()
    for offset in (0, 5000, 0, 5000):
        sender.move(LogPosition(1, offset, 7))
        tokens.add(sender.new_token())
    assert len(tokens) == 4


def test_counter_that_runs_over_leaves_the_place_as_it_is() -> None:
    sender, place = TokenMaker(), LogPosition(1, 0, 7)
    sender.move(place)
    for _ in range(2**16):
        sender.new_token()
    assert log_position(sender.new_token()) == place
