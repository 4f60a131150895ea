"""Routes move buckets between ordered sinks, and no message overtakes an earlier one of its key."""

from __future__ import annotations

import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition

from relay.config.load import load
from relay.database.connection import Database
from relay.maintenance.sink_switches import advance
from tests.harness.cutover import PATIENT
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until
from tests.servers.kafka import KafkaCluster, new_name
from tests.servers.postgres import every_postgres

KEYS = 40


def share(outbox: Outbox, sinks: dict[str, Any] | None = None, **upto: int) -> None:
    """Each named sink gets the buckets from the one before it up to its own number."""
    ends = [0, *upto.values()]
    routes = [{"kind": "order.*", "sink": sink, "share": ends[at : at + 2]} for at, sink in enumerate(upto)]
    routes = [route for at, route in enumerate(routes) if ends[at] < ends[at + 1]]
    every: dict[str, Any] = {"a": {}, "b": {}, "c": {}, **(sinks or {})}
    keys: dict[str, Any] = {"order": "key", "shards": 4, "after_dead": "block", **PATIENT}
    outbox.configure(every, routes=[*routes, {"kind": "mail", "sink": "b"}], **keys)


def write(outbox: Outbox) -> None:
    outbox.sql(
        "insert into relay.outbox (kind, key, payload) select 'order.made', n, '1' from generate_series(1, %s) n", KEYS
    )


def parked(outbox: Outbox, messages: int) -> None:
    """Wait until so many wait, and see that no look at hand-overs would release them."""
    wait_until(lambda: outbox.count("run_at = 'infinity'") == messages)
    with closing(Database(outbox.url)) as database:
        assert advance(database) == 0


def assert_in_order(outbox: Outbox, messages: int) -> None:
    by_key: defaultdict[str | None, list[int]] = defaultdict(list)
    for one in outbox.broker.deliveries():
        by_key[one.key].append(one.id)
    assert sum(map(len, by_key.values())) == messages
    assert {key: ids for key, ids in by_key.items() if ids != sorted(ids)} == {}


@every_postgres
def test_moved_buckets_wait_and_nothing_else_does(outbox: Outbox) -> None:
    share(outbox, a=100)
    write(outbox)
    share(outbox, a=50, b=100)
    write(outbox)
    ((moved, key),) = outbox.sql("select count(*), min(key) from relay.outbox where sink = 'b'")
    outbox.insert(kind="mail", key=key)
    free = [*outbox.insert(kind="mail", key="other"), *outbox.insert(kind="order.made", sink="b")]
    with outbox.relay("--sink", "b"):
        parked(outbox, moved + 1)
        wait_until(lambda: sorted(outbox.broker.copies()) == free)
        outbox.sql("update relay.handovers set since = since - interval '1h'")
        found = outbox.run_relay("status", "--check")
        assert 'sink "b" waits for a hand-over from sink "a"' in found.stdout + found.stderr
    assert outbox.run_relay("run", "--drain").returncode == 0
    assert_in_order(outbox, 2 * KEYS + 3)
    assert {one.attempts for one in outbox.broker.deliveries()} == {1}


def test_bucket_that_moves_on_waits_for_the_first_sink_too(outbox: Outbox) -> None:
    share(outbox, a=100)
    write(outbox)
    share(outbox, b=100)
    share(outbox, c=100)
    write(outbox)
    with outbox.relay("--sink", "b", "--sink", "c"):
        parked(outbox, KEYS)
        share(outbox, a=100)
        write(outbox)
        with outbox.relay():
            outbox.wait_until_empty()
            wait_until(lambda: outbox.count(table="handovers") + outbox.count(table="stuck_keys") == 0)
    assert_in_order(outbox, 3 * KEYS)


def test_kinds_with_routes_of_their_own_wait_for_each_other(outbox: Outbox) -> None:
    for sink, kind in (("a", "made"), ("b", "paid")):
        routes = [{"kind": pattern, "sink": sink} for pattern in ("made", "paid")]
        outbox.configure({"a": {}, "b": {}}, routes=routes, order="key")
        outbox.insert(kind=kind, key="1")
    with outbox.relay("--sink", "b"):
        parked(outbox, 1)


def test_blocked_key_holds_its_bucket_and_a_scheduled_message_does_not(outbox: Outbox) -> None:
    share(outbox, a=100)
    outbox.broker.script(kinds={"order.bad": "reject"})
    outbox.insert(kind="order.bad", key="1")
    outbox.insert(kind="order.made", key="2", run_at="2999-01-01")
    share(outbox, b=100)
    first, second = (outbox.insert(kind="order.made", key=key)[0] for key in "12")
    with outbox.relay():
        wait_until(lambda: second in outbox.broker.copies() and outbox.count(table="dead"))
        parked(outbox, 1)
        outbox.broker.script()
        assert outbox.run_relay("dead", "requeue", "--all", "--yes").returncode == 0
        wait_until(lambda: first in outbox.broker.copies())
    assert_in_order(outbox, 3)


def test_open_transaction_of_the_old_routes_is_waited_for(outbox: Outbox) -> None:
    share(outbox, a=100)
    with ThreadPoolExecutor() as pool, psycopg.connect(outbox.url) as writer:
        writer.execute("insert into relay.outbox (kind, key, payload) values ('order.made', '1', '1')")
        applied = pool.submit(share, outbox, b=100)
        wait_until(
            lambda: outbox.sql("select 1 from pg_locks where not granted and relation = 'relay.outbox'::regclass")
        )
        writer.commit()
        applied.result()
        writer.execute("insert into relay.outbox (kind, key, payload) values ('order.made', '1', '2')")
    with outbox.relay("--sink", "b"):
        parked(outbox, 1)


@pytest.mark.long
def test_random_shares_while_sinks_hang(outbox: Outbox) -> None:
    chance = random.Random(1)
    share(outbox, a=100)
    with outbox.relay(), outbox.relay():
        for _ in range(12):
            outbox.broker.script(hang=chance.choice("abc"), each=0.002)
            write(outbox)
            write(outbox)
            low, high = sorted(chance.choices(range(0, 101, 10), k=2))
            share(outbox, a=low, b=high, c=100)
        outbox.broker.script()
        outbox.wait_until_empty(timeout=90)
    assert_in_order(outbox, 24 * KEYS)


def switched(outbox: Outbox, old: dict[str, Any]) -> None:
    share(outbox, {"a": old}, a=100)
    write(outbox)
    share(outbox, {"a": old}, b=100)
    write(outbox)


def checkpoint(outbox: Outbox) -> Any:
    """Once the old sink has sent everything: its sender, which is not open."""
    wait_until(lambda: outbox.count("unsent = '{}'", table="handovers"), timeout=60)
    parked(outbox, KEYS)
    settings = load(None, outbox.environment).sinks["a"]
    return closing(settings.sink_class(settings.config))


def test_consumers_of_a_stream(outbox: Outbox, redis_url: str, redis_client: Any) -> None:
    redis_client.xgroup_create("a", "billing", "0", mkstream=True)
    switched(outbox, {"type": "redis-stream", "url": redis_url, "consumer_groups": ["billing"]})
    with outbox.relay(), checkpoint(outbox) as sink:
        has_passed = sink.checkpoint()
        assert not has_passed()
        redis_client.xreadgroup("billing", "one", {"a": ">"})
        assert not has_passed()
        assert not outbox.broker.deliveries()
        redis_client.xack("a", "billing", *(position for position, _ in redis_client.xrange("a")))
        outbox.wait_until_empty()
        redis_client.xadd("a", {"later": 1})
        assert has_passed()


def test_consumers_of_kafka(outbox: Outbox, kafka: KafkaCluster) -> None:
    topic, group = kafka.new_topic(), new_name()
    old = {"type": "kafka", "client": kafka.client, "topic": topic, "exactly_once": True, "claims_topic": new_name()}
    switched(outbox, {**old, "consumer_groups": [group]})
    with outbox.relay(), checkpoint(outbox) as sink, closing(Consumer({**kafka.client, "group.id": group})) as consumer:
        last = kafka.read(topic)[-1].offset
        has_passed = sink.checkpoint()
        assert not has_passed()
        consumer.commit(offsets=[TopicPartition(topic, 0, last)], asynchronous=False)
        assert not has_passed()
        assert not outbox.broker.deliveries()
        consumer.commit(offsets=[TopicPartition(topic, 0, last + 1)], asynchronous=False)
        outbox.wait_until_empty()


def test_unknown_group_is_told_and_can_be_taken_out(outbox: Outbox, redis_url: str) -> None:
    old = {"type": "redis-stream", "url": redis_url}
    switched(outbox, {**old, "consumer_groups": ["misspelled"]})
    with outbox.relay() as relay:
        wait_until(lambda: any("no consumer group" in event["reason"] for event in relay.events("handover_failed")))
        share(outbox, {"a": old}, b=100)
        outbox.wait_until_empty()
