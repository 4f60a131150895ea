"""The thread that follows the consumers of a sink."""

from __future__ import annotations

from unittest.mock import Mock

from relay.maintenance.sink_switches import follow_consumers
from sinks.base import SinkUnavailable
from sinks.redis.stream import RedisStreamSink


def test_a_stop_ends_the_wait_for_consumers_and_hands_nothing_over() -> None:
    database, sink = Mock(), Mock(spec=RedisStreamSink, config=Mock())
    database.query.return_value = [(1, "new", [7])]
    sink.checkpoint.return_value = lambda: False
    wait = Mock(side_effect=[False, True])
    follow_consumers(database, Mock(sink_class=lambda _: sink, ordered_consumers={}), wait)
    assert wait.call_count == 2
    database.run.assert_not_called()


def test_a_refusal_is_tried_again():
    database, sink = Mock(), Mock(spec=RedisStreamSink, config=Mock())
    database.query.return_value = [(1, "new", [7])]
    sink.checkpoint.side_effect = [SinkUnavailable("WRONGPASS", unknown=False), lambda: True]
    wait = Mock(side_effect=[False] * 3 + [True])
    follow_consumers(database, Mock(sink_class=lambda _: sink, ordered_consumers={}), wait)
    assert database.run.call_args.args[1] == {"id": 1, "unsent": None, "consumed": [7]}
