"""A broker deletes messages before they have run: every such loss is reported, and a warning comes before."""

import json
import time
from contextlib import closing

import pytest
from confluent_kafka import Producer, TopicPartition

from relay.config.load import load
from relay.python_jobs.lag_watch import AgeEstimate
from sinks.contract.sources import Measurement, Observer, Owner
from tests.harness.broker_backlogs import WITHOUT_BROKER, check, counted_shop, measure, page, soon
from tests.harness.consuming import Broker, Shop, new_broker
from tests.harness.facts import Facts
from tests.servers.redis import every_redis


class Losses(Observer, list):
    note_loss = list.append


def stream_shop(outbox, redis_url, **billing):
    sink = {"type": "redis-stream", "url": redis_url, "maxlen": 200, "allow_loss": True}
    return Shop(outbox, Broker("redis", sink, None), **billing)


def source_of(shop, losses, name="billing"):
    sink = load(None, shop.outbox.environment).sinks[name]
    return closing(sink.source.new_sink().source(sink.subscription, Owner(observer=losses)))


def burst(client, entries=1000):
    with client.pipeline() as pipeline:
        for _ in range(entries):
            pipeline.xadd("orders", {"payload": "{}"}, maxlen=200, approximate=False)
        pipeline.execute()


def read_all(source):
    """The number of records that the source gives out. The first fetches only look for abandoned ones."""
    records = [record for _ in range(4) for record in source.fetch(1000, 0)]
    source.acknowledge(records)
    source.fetch(0, 0)
    return len(records)


def counts_exactly(client):
    return int(client.info()["redis_version"].split(".")[0]) >= 7


def findings(outbox):
    return {one["code"] for one in json.loads(outbox.run_relay("doctor", "--json").stdout)["findings"]}


def pause_since(outbox, interval):
    paused = "update relay.sinks set paused_at = now() - %s::interval, paused_reason = 'a test' where name = 'billing'"
    outbox.sql(paused, interval)


@every_redis
@pytest.mark.parametrize("joins_first", [True, False])
def test_each_burst_that_overruns_the_stream_is_reported_once(outbox, redis_url, redis_client, joins_first):
    shop, losses = stream_shop(outbox, redis_url), Losses()
    each = 800 if counts_exactly(redis_client) else 1
    with source_of(shop, losses) as source:
        if joins_first:
            assert read_all(source) == 0
        for nth in range(5):
            burst(redis_client)
            assert source.measure().lost == (each if nth or joins_first else 0)
            assert read_all(source) == 200
            assert source.measure() == Measurement(0, 0.0)
        burst(redis_client, 150)
        assert (source.lag(), read_all(source), losses) == (150, 150, [each] * 5)
    assert not redis_client.xinfo_groups("orders")[0].get("lag"), "other tools read this"


@every_redis
def test_a_further_group_and_a_rewind_lose_nothing_that_was_trimmed_before(outbox, redis_url, redis_client):
    shop, losses = stream_shop(outbox, redis_url), Losses()
    burst(redis_client)
    redis_client.xgroup_create("orders", "another service")
    with source_of(shop, losses) as source:
        assert read_all(source) == 200
        source.rewind(0)
        assert (source.measure().lost, source.lag(), read_all(source), losses) == (0, 200, 200, [])


@every_redis
def test_entries_that_are_trimmed_while_held_and_then_given_back_are_lost(outbox, redis_url, redis_client):
    shop, losses = stream_shop(outbox, redis_url), Losses()
    burst(redis_client, 10)
    with source_of(shop, losses) as source:
        assert sum(len(source.fetch(10, 0)) for _ in range(3)) == 10
        redis_client.xtrim("orders", 7, approximate=False)
    with source_of(shop, losses) as source:
        assert (read_all(source), losses) == (7, [3])


@pytest.mark.long
@pytest.mark.parametrize("redis_url", ["redis:7.0"], indirect=True)
def test_a_false_lag_that_an_earlier_release_left_is_mended(outbox, redis_url, redis_client):
    shop, losses = stream_shop(outbox, redis_url), Losses()
    redis_client.xgroup_create("orders", shop.group, 0, mkstream=True)
    for entries in (1, 1000):
        burst(redis_client, entries)
        ((_, read),) = redis_client.xreadgroup(shop.group, "earlier", {"orders": ">"})
        redis_client.xack("orders", shop.group, *dict(read))
    assert (redis_client.xinfo_groups("orders")[0]["lag"], shop.lag()) == (800, 0)
    with source_of(shop, losses) as source:
        read_all(source)
        burst(redis_client, 300)
        assert (read_all(source), losses) == (200, [100])


@every_redis
def test_a_drain_ends_after_a_loss_which_outlasts_the_relay(outbox, redis_url, redis_client):
    shop = stream_shop(outbox, redis_url)
    shop.write({})
    assert outbox.run_relay("run", "--drain").returncode == 0
    outbox.insert(1000)
    shop.send()
    lost = 1000 - redis_client.xlen("orders") if counts_exactly(redis_client) else 1
    assert check(outbox)[1]["lost"] == lost
    assert outbox.run_relay("run", "--drain").returncode == 0
    code, found, problems = check(outbox)
    assert (code, found["lag"], found["lost"], problems) == (3, 0, lost, Facts(f'"billing" ... deleted ... {lost}'))
    assert "source_lost_messages" in findings(outbox)
    outbox.sql("update relay.figures_minutes set minute = minute - interval '61 minutes'")
    assert check(outbox)[0] == 0


@pytest.mark.long
def test_records_that_kafka_deletes_in_a_pause_are_seen_at_once_and_counted_later(request, outbox, kafka):
    shop = Shop(outbox, new_broker(request, "kafka", partitions=1))
    shop.write({})
    assert outbox.run_relay("run", "--drain").returncode == 0
    pause_since(outbox, "0")
    shop.write(*[{}] * 5)
    shop.send()
    admin = kafka.admin()
    for deleted in admin.delete_records([TopicPartition(shop.broker.sink["topic"], 0, 4)]).values():
        deleted.result(30)
    with outbox.relay() as relay:
        soon(lambda: relay.metric("relay_source_recently_lost_messages", sink="billing") == 3)
        assert check(outbox, **WITHOUT_BROKER)[0] == 3
        assert page(outbox, "/") == Facts("deleted ... billing ... 3")
        assert outbox.run_relay("resume", "billing").returncode == 0
        soon(lambda: relay.metric("relay_source_lost_messages_total", sink="billing") == 3)
        soon(lambda: [check(outbox, **WITHOUT_BROKER)[1][name] for name in ("lag", "lost")] == [0, 3])


def test_a_warning_comes_before_kafka_deletes_a_record_or_forgets_a_paused_group(outbox, kafka):
    topic = kafka.new_topic(**{"retention.ms": 10 * 3_600_000})
    shop = Shop(outbox, Broker("kafka", {"type": "kafka", "topic": topic, "client": kafka.client}, None))
    kafka.wait_for_coordinator(shop.group, topic)
    assert measure(shop) == Measurement(0, 0.0, 0, 36_000, 7 * 86_400)
    pause_since(outbox, "3 days")
    assert check(outbox)[0] == 0
    pause_since(outbox, "4 days")
    assert check(outbox)[::2] == (3, Facts("group ... 604,800 seconds ... 57%"))
    pause_since(outbox, "0")
    producer = Producer(kafka.client)
    producer.produce(topic, b"{}", timestamp=round(1000 * (time.time() - 6 * 3600)))
    assert producer.flush(30) == 0
    assert check(outbox)[::2] == (3, Facts("message ... 36,000 seconds ... 60%"))


def test_a_warning_comes_before_a_queue_without_ages_deletes_a_paused_sink_s_messages(outbox, monkeypatch):
    counted_shop(outbox, monkeypatch, retention_seconds=4 * 86_400)
    pause_since(outbox, "1 day")
    assert check(outbox)[0] == 0
    pause_since(outbox, "3 days")
    assert (check(outbox)[0], "source_retention" in findings(outbox)) == (3, True)


def test_messages_that_vanish_at_the_age_of_the_retention_are_lost():
    estimate = AgeEstimate(0.0)

    def lost(messages, now, sent_at=None):
        return estimate.update(Measurement(messages, retention_seconds=60), sent_at, now)[1]

    assert [lost(0, 0), lost(9, 5), lost(9, 55), lost(5, 65), lost(0, 70)] == [0, 0, 0, 4, 5]
    assert [lost(9, 75), lost(5, 200, sent_at=190), lost(0, 205, sent_at=195)] == [0, 0, 0]
