"""The thread that follows the consumers of a sink."""

from __future__ import annotations

from unittest.mock import Mock

from relay.config.interpolation import BadReference
from relay.maintenance.sink_switches import follow_consumers
from sinks.base import SinkUnavailable
from sinks.redis.stream import RedisStreamSink


def test_a_stop_ends_the_wait_for_consumers_and_hands_nothing_over() -> None:
    database, sink = Mock(), Mock(spec=RedisStreamSink, config=Mock())
    database.query.return_value = [(1, "new", [7])]
    sink.checkpoint.return_value = lambda: False
    wait = Mock(side_effect=[False, True])
    follow_consumers(database, Mock(sink_class=lambda _: sink, ordered_consumers={}), wait, renew=lambda same: same)
    assert wait.call_count == 2
    database.run.assert_not_called()


def test_a_rotated_password_is_used_for_the_next_try():
    database, (old, new) = Mock(), (Mock(spec=RedisStreamSink, config=Mock()) for _ in range(2))
    database.query.return_value = [(1, "new", [7])]
    old.checkpoint.side_effect = SinkUnavailable("WRONGPASS", unknown=False)
    new.checkpoint.return_value = lambda: True
    wait = Mock(side_effect=[False] * 5 + [True])
    follow_consumers(
        database,
        Mock(sink_class=lambda _: old, ordered_consumers={}),
        wait,
        renew=Mock(side_effect=[old, BadReference("a file", "none"), new]),
    )
    assert database.run.call_args.args[1] == {"id": 1, "unsent": None, "consumed": [7]}
