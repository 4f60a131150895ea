"""Which nodes of a cluster are called, and which are not."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from sinks.base import SinkConfig, SinkOptions, SinkUnavailable
from sinks.redis import cluster as module
from sinks.redis.cluster import Cluster
from sinks.redis.url import parse
from tests.harness.clock import replace_time


@pytest.fixture
def node() -> Mock:
    """Stands for the connection to each node."""
    return Mock()


@pytest.fixture
def cluster(node: Mock, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr("sinks.redis.cluster.RedisConnection", lambda pool: node)
    return Cluster(parse("redis+cluster://a:1,b:2,c:3"), SinkConfig("sink", SinkOptions(), send_timeout=5))


def test_slot_without_an_owner_is_sent_nowhere(cluster: Cluster) -> None:
    with pytest.raises(SinkUnavailable, match="no node serves slot 7"):
        cluster.call(7, b"")


def test_all_connections_are_dropped(cluster: Cluster, node: Mock) -> None:
    cluster.drop()
    assert node.drop.call_count == 3


def test_no_node_is_asked_after_the_time_of_a_send(
    cluster: Cluster, node: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.call.side_effect = SinkUnavailable("no answer for 3 seconds", unknown=True)
    replace_time(monkeypatch, module, monotonic=lambda: 3 * node.call.call_count)
    with pytest.raises(SinkUnavailable):
        cluster.refresh(force=True)
    assert node.call.call_count == 2
