"""A partition's leader dies under load, comes back without its data, and leads again."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from sinks.base import DELIVERED, Defer
from sinks.doctor import Backlog
from sinks.kafka.sink import KafkaSink
from sinks.testing import batch, message
from tests.harness.kafka_sinks import assert_in_order, deliver_all, make, opened
from tests.servers.base import wait_until
from tests.servers.kafka import KafkaCluster, new_cluster

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def three() -> Iterator[KafkaCluster]:
    with new_cluster(3) as cluster:
        yield cluster


def diagnosed(cluster: KafkaCluster, *topics: str) -> list[str]:
    """Return the codes of the findings of `relay doctor`."""
    return [one.kind.code for one in make(cluster.client).examine(Backlog(destinations=topics), 60)]


def test_leader_is_killed_wiped_and_brought_back_under_load(three: KafkaCluster) -> None:
    topics = {once: three.new_topic(partitions=3, replicas=3, min_insync_replicas=2) for once in (False, True)}
    weak = three.new_topic(replicas=3, min_insync_replicas=3)
    single = three.new_topic(partitions=3)
    messages = [message(number, key=f"key-{number % 30}") for number in range(200_000)]
    stop = threading.Event()

    def send(once: bool, sink: KafkaSink) -> int:
        sent = 0
        while not stop.is_set():
            deliver_all(sink, messages[sent : sent + 50])
            sent += 50
        return sent

    sinks = {once: make(three.client, topic, ordered=True, exactly_once=once) for once, topic in topics.items()}
    leaders = {topic: three.leader(topic) for topic in topics.values()}
    victim = leaders[topics[False]]
    with ThreadPoolExecutor(2) as pool:
        running = {once: pool.submit(send, once, sink) for once, sink in sinks.items()}
        try:
            wait_until(lambda: three.read(topics[False]), what="the first records")
            victim.kill()
            wait_until(lambda: three.leader(topics[False]) != victim, what="another leader")
            with opened(three.client, timeout=10) as sink:
                headers = [{"topic": weak}, {"topic": topics[False]}]
                held, delivered = sink.send(batch([message(-number, headers=to) for number, to in enumerate(headers)]))
            assert isinstance(held, Defer)
            assert held.destination == weak
            assert delivered == DELIVERED
            assert diagnosed(three, topics[False]) == []
            wait_until(lambda: diagnosed(three, weak) == ["kafka_not_in_sync"], what="the doctor's finding")
            wait_until(lambda: "kafka_partition_offline" in diagnosed(three, single), what="the doctor's finding")
            victim.forget(topics[False])
            victim.start()
            for topic in topics.values():
                wait_until(lambda: three.in_sync(topic) == 9, timeout=30, what="all replicas")  # noqa: B023
                wait_until(lambda: three.leader(topic) == leaders[topic], what="the old leader")  # noqa: B023
        finally:
            stop.set()
        sent = {once: sending.result(timeout=30) for once, sending in running.items()}
    for once, topic in topics.items():
        sinks[once].close()
        records = [record for record in three.read(topic) if record.key]
        assert_in_order(records, messages[: sent[once]])
        if once:
            assert len(records) == sent[once]
