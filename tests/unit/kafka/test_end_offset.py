"""The request for a partition's end offset is retried while the topic is new or its leader changes."""

from __future__ import annotations

import socket
from typing import Any
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from sinks.base import SinkUnavailable, never
from sinks.kafka import reader
from sinks.kafka.claim_log import ClaimLog
from sinks.kafka.client import Deadline
from sinks.kafka.offsets import await_end


@pytest.fixture
def end(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Gives the end of a claim log whose consumer answers with errors first, then with offsets, and then with 7."""

    def ask(*codes: int, offsets: tuple[int, ...] = (), seconds: float = 30) -> int:
        errors = [KafkaException(KafkaError(code)) for code in codes]
        consumer = Mock()
        consumer.get_watermark_offsets.side_effect = [*errors, *((0, offset) for offset in (*offsets, 7))]
        monkeypatch.setattr(reader, "Consumer", Mock(return_value=consumer))
        position = ClaimLog(None, {}, "claims").write_position(None, Deadline(seconds, never))
        assert reader.Consumer.call_args.args[0]["isolation.level"] == "read_uncommitted"
        return position.offset

    return ask


@pytest.mark.parametrize(
    "code",
    [
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.UNKNOWN_TOPIC_OR_PART,
        KafkaError.UNKNOWN_LEADER_EPOCH,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError._UNKNOWN_PARTITION,
        KafkaError._TIMED_OUT,
        KafkaError._ALL_BROKERS_DOWN,
    ],
)
def test_end_is_asked_again_while_the_leader_changes(end: Any, code: int) -> None:
    assert end(code) == 7


def test_a_negative_end_is_no_answer(end: Any) -> None:
    """A token with that offset leads past the end of the claim log, so its messages would be sent twice."""
    assert end(offsets=(-1, -1001)) == 7
    with pytest.raises(SinkUnavailable, match="reports no offsets"):
        end(offsets=(-1,), seconds=0)


def test_end_that_may_not_be_known_is_an_outage(end: Any) -> None:
    with pytest.raises(SinkUnavailable, match="TOPIC_AUTHORIZATION_FAILED"):
        end(KafkaError.TOPIC_AUTHORIZATION_FAILED)
    with pytest.raises(SinkUnavailable, match=r"topic claims: .*LEADER_NOT_AVAILABLE"):
        end(KafkaError.LEADER_NOT_AVAILABLE, seconds=0)


def test_a_slow_broker_gets_more_time_with_each_request() -> None:
    def answer(_: object, timeout: float) -> tuple[int, int]:
        if timeout < 0.7:
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        return 0, 7

    assert await_end(Mock(get_watermark_offsets=answer), Mock(), Deadline(30, never)) == 7


def test_a_stop_ends_the_wait_for_a_silent_broker() -> None:
    stops = iter([False])
    deadline = Deadline(3600, lambda: next(stops, True))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        options = {"bootstrap.servers": f"127.0.0.1:{silent.getsockname()[1]}"}
        with pytest.raises(SinkUnavailable, match="topic claims"):
            ClaimLog(None, options, "claims").write_position(None, deadline)
