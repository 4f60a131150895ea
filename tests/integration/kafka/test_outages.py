"""Brokers that stop, freeze and die."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing

import pytest

from sinks.base import DELIVERED, SinkUnavailable
from sinks.doctor import Backlog
from sinks.kafka import topics
from sinks.kafka.sink import KafkaSink
from sinks.testing import batch, message
from tests.harness.clock import ENDLESS_S
from tests.harness.facts import Facts
from tests.harness.kafka_sinks import assert_in_order, deliver_all, make, opened
from tests.harness.timeouts import UNHURRIED_S, send_timeout
from tests.servers.base import wait_until
from tests.servers.kafka import KafkaCluster, new_cluster, new_name


@pytest.fixture(scope="module")
def single() -> Iterator[KafkaCluster]:
    """A broker of this module's own, which creates topics when they are used."""
    with new_cluster(auto_create_topics_enable="true") as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def _running(single: KafkaCluster) -> None:
    if single.brokers[0].server is None:
        single.brokers[0].start()


@pytest.fixture(autouse=True)
def _no_recount(monkeypatch: pytest.MonkeyPatch) -> None:
    """After half an idle second, an ordered sink would meet a frozen broker before it has produced anything."""
    monkeypatch.setattr(topics, "RECOUNT_AFTER_IDLE_S", ENDLESS_S)
    monkeypatch.setattr(topics, "RECOUNT_INTERVAL_S", ENDLESS_S)


def unhurried(sink: KafkaSink) -> AbstractContextManager[object]:
    """Seconds for sends that must succeed: a broker that has just started is slow at its first transaction."""
    return send_timeout(sink, UNHURRIED_S)


@pytest.mark.one_case
@pytest.mark.parametrize("call", ["send", "transaction", "ask", "examine"])
def test_an_advertised_listener_that_cannot_be_reached_is_named(single: KafkaCluster, call: str) -> None:
    proxy, topic = single.brokers[0].proxy, single.new_topic()
    client = {"bootstrap.servers": "{}:{}".format(*proxy.upstream), "client.id": new_name()}

    def use(sink: KafkaSink) -> None:
        if call == "ask":
            sink.ask()
        elif call == "examine":
            list(sink.examine(Backlog(destinations=(topic,)), 2))
        else:
            sink.open()
            sink.send(batch([message(1)]))

    def is_named() -> bool:
        with closing(make(client, topic, exactly_once=call == "transaction", timeout=2)) as sink:
            with pytest.raises(SinkUnavailable) as raised:
                use(sink)
        return raised.value.reason == Facts(f"127.0.0.1:{proxy.port} ... advertised.listeners ... refused")

    proxy.refuse()
    try:
        wait_until(is_named, timeout=60)  # On a slow machine, the bootstrap address may not answer in time either.
    finally:
        proxy.resume()


def test_topic_that_the_cluster_creates_itself(single: KafkaCluster) -> None:
    """The metadata request makes the cluster create the topic, and the next send finds it."""
    topic = new_name()
    with opened(single.client, topic) as sink:
        assert list(sink.examine(Backlog(destinations=(topic,)), 60)) == [], "the doctor neither misses nor creates it"
        assert deliver_all(sink, [message(1)], timeout=20) > 0
    assert len(single.read(topic)) == 1


@pytest.mark.timeout(300)  # a broker starts within it
def test_broker_is_stopped_and_started(single: KafkaCluster) -> None:
    messages = [message(number, key=f"key-{number % 10}") for number in range(1000)]
    plain, once = (single.new_topic(partitions=4) for _ in range(2))
    sinks = {
        plain: make(single.client, plain, ordered=True, timeout=4),
        once: make(single.client, once, ordered=True, timeout=4, exactly_once=True),
    }
    for sink in sinks.values():
        with unhurried(sink):
            assert deliver_all(sink, messages[:100]) == 0
    single.brokers[0].stop()
    for sink in sinks.values():
        # librdkafka itself would wait for five minutes each time, which the test's time-out does not allow.
        for _ in range(2):
            with pytest.raises(SinkUnavailable):
                sink.send(batch(messages[100:200], token=sink.new_token()))
            sink.close()
    single.brokers[0].start()
    for topic, sink in sinks.items():
        failures = deliver_all(sink, messages[100:])
        sink.close()
        records = single.read(topic)
        assert_in_order(records, messages)
        # Nothing had left. A send that took too long, as on a busy machine, may come twice.
        assert len(records) <= 1000 + 100 * failures


def test_open_raises_without_a_broker(single: KafkaCluster) -> None:
    single.brokers[0].stop()
    sink = make(single.client, "t", timeout=ENDLESS_S)  # It does not wait as long as it may.
    with pytest.raises(SinkUnavailable) as raised:
        sink.open()
    sink.close()
    assert not raised.value.unknown
    assert "refused" in raised.value.reason


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.long
def test_full_queue_waits_for_a_frozen_broker(single: KafkaCluster, ordered: bool) -> None:
    topic = single.new_topic()
    messages = [message(number, key="k") for number in range(500)]
    server = single.brokers[0].server
    assert server
    with opened(single.client, topic, ordered=ordered, timeout=30, queue_buffering_max_messages=100) as sink:
        sink.send(batch([message(1000)]))
        server.freeze()
        began = time.monotonic()
        threading.Timer(3.0, server.thaw).start()
        assert set(sink.send(batch(messages))) == {DELIVERED}
        assert time.monotonic() - began > 2.5
    assert len(single.read(topic)) == 501


def test_frozen_broker_is_unknown_in_time_and_what_waits_is_not_sent(single: KafkaCluster) -> None:
    topic = single.new_topic()
    messages = [message(number, key="k") for number in range(500)]
    server = single.brokers[0].server
    assert server
    with opened(single.client, topic, ordered=True, timeout=1.5, queue_buffering_max_messages=100) as sink:
        with unhurried(sink):
            sink.send(batch([message(1000)]))
        server.freeze()
        try:
            began = time.monotonic()
            with pytest.raises(SinkUnavailable) as raised:
                sink.send(batch(messages))
            assert time.monotonic() - began > 1.4
            assert raised.value.unknown
        finally:
            server.thaw()
        sink.close()
        deliver_all(sink, messages, size=500)
    # What was on the way may have arrived: never more than was handed over, and never out of order.
    records = [record for record in single.read(topic) if record.key]
    assert_in_order(records, messages)
    assert len(records) <= 600


def answers(sink: KafkaSink) -> bool:
    try:
        return sink.ask()
    except SinkUnavailable:
        return False


@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.one_case
def test_sign_of_life_is_the_broker_s_own(single: KafkaCluster, exactly_once: bool) -> None:
    """A broker that accepts connections but never responds is unavailable, whatever metadata is cached."""
    topic = single.new_topic()
    server = single.brokers[0].server
    assert server
    with closing(make(single.client, topic, exactly_once=exactly_once, timeout=2)) as sink:
        with unhurried(sink):
            sink.open()
            first = batch([message(1)], token=sink.new_token())
            assert sink.send(first) == [DELIVERED]
            assert sink.ask()
        server.freeze()
        try:
            wait_until(lambda: not answers(sink))  # it takes a moment to freeze
            sink.close()
            with pytest.raises(SinkUnavailable):
                sink.send(batch([message(1, prior_tokens=(first.token,))], token=sink.new_token()))
        finally:
            server.thaw()
        with unhurried(sink):
            assert sink.ask()


def test_long_linger_delays_no_send(single: KafkaCluster) -> None:
    topic = single.new_topic(partitions=3)
    with opened(single.client, topic, linger_ms=1000 * ENDLESS_S, timeout=ENDLESS_S) as sink:
        sink.send(batch([message(1000)]))
        assert set(sink.send(batch([message(number) for number in range(436)]))) == {DELIVERED}


def test_lost_claim_ends_the_wait_forced(single: KafkaCluster) -> None:
    topic = single.new_topic()
    server = single.brokers[0].server
    assert server
    lost = threading.Event()
    with opened(single.client, topic, timeout=100) as sink, ThreadPoolExecutor(1) as pool:
        sink.send(batch([message(1000)]))
        server.freeze()
        try:
            sending = pool.submit(sink.send, batch([message(1), message(2)], lost=lost.is_set))
            time.sleep(0.3)  # that nothing comes can only be waited for
            assert not sending.done()
            lost.set()
            assert len(sending.result(timeout=30)) == 2
        finally:
            server.thaw()
