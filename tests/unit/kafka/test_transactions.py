"""The errors of failed transactions, at moments that a real broker cannot be made to hit."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from sinks.base import SinkConfig, SinkUnavailable
from sinks.kafka import transactions
from sinks.kafka.batch_state import BatchState
from sinks.kafka.claim_log import ClaimLog
from sinks.kafka.classifier import ReportClassifier
from sinks.kafka.client import UNREPORTED, Deadline, KafkaRecord
from sinks.kafka.commit_record import ANYWHERE
from sinks.kafka.options import KafkaOptions, producer_options
from sinks.kafka.session import CommitInDoubt
from sinks.kafka.topics import TopicCache
from sinks.testing import batch, message


@pytest.fixture
def session(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Stands for every session. It takes a message and its commit record; the claim log is there, and empty."""
    session = Mock()
    session.client.topic.return_value.partitions = [0]
    session.client.fatal = session.client.topic.return_value.error = None
    session.client.deliver.return_value = [None, None]
    monkeypatch.setattr(transactions, "TransactionSession", Mock(return_value=session))
    monkeypatch.setattr(ClaimLog, "prepare", Mock())
    monkeypatch.setattr(ClaimLog, "write_position", Mock(return_value=ANYWHERE))
    monkeypatch.setattr(ClaimLog, "find", Mock(return_value={}))
    monkeypatch.setattr(TopicCache, "defer_denied", Mock())
    return session


def failure(time_is_over: Callable[[], bool] = lambda: False) -> SinkUnavailable:
    """Send one message, and return the exception."""
    config = SinkConfig("orders", KafkaOptions(exactly_once=True), client={"bootstrap.servers": "127.0.0.1:1"})
    sender = transactions.TransactionalSender(ReportClassifier(producer_options(config)), "orders", "claims")
    state = BatchState(batch([message(1)]), [KafkaRecord("orders", b"", None, 0, [], 1)], Deadline(inf, time_is_over))
    with pytest.raises(SinkUnavailable) as raised:
        sender.send(state)
    return raised.value


def test_commit_without_an_answer_is_unknown_where_no_time_is_left_to_ask(session: Mock) -> None:
    """Otherwise the message would lose its prior token, and be resent without a look-up."""
    session.commit.side_effect = CommitInDoubt("no answer", unknown=True)
    assert failure(time_is_over=lambda: session.commit.called).unknown


def test_nothing_is_committed_without_its_commit_record(session: Mock) -> None:
    session.client.deliver.return_value = [None, UNREPORTED]
    assert not failure().unknown
    session.commit.assert_not_called()
    assert session.end.call_count == session.begin.call_count


def test_claim_log_that_refuses_the_record_is_named(session: Mock) -> None:
    session.client.deliver.return_value = [None, KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)]
    assert failure().reason.startswith("topic claims: not authorized")


def test_error_that_a_new_producer_would_meet_too_ends_the_send(session: Mock) -> None:
    session.commit.side_effect = KafkaException(KafkaError(KafkaError.CLUSTER_AUTHORIZATION_FAILED))
    assert "CLUSTER_AUTHORIZATION_FAILED" in failure().reason
    session.begin.assert_called_once()
