"""Each test runs for each way in. docs/start/guarantees.md lists where the ways differ."""

import json
import random
import time

import psycopg
import pytest

from tests.harness.snapshots import snapshot_held
from tests.servers.base import wait_until
from tests.servers.proxy import FaultProxy

ALWAYS_A_FLOOR = """
from relay.adopt.polling import scan_floor
scan_floor.CHEAP_S, scan_floor.RAISE_INTERVAL_S = 0.0, 0.0
scan_floor.period_s = lambda *_, **limits: 3600.0 if "longest_s" in limits else 0.0
"""
"""A relay behaves as behind a very old snapshot, and no full scan makes up for a floor that is too high."""
SLOW_SCANS = """
from relay.runtime import timers
timers.period_s = lambda *_, longest_s=3600.0, **limits: longest_s
"""
"""Work that paces itself by its duration is done rarely, as if the table had very many scheduled rows."""


def test_two_relays_keep_the_order_of_each_key(entry, many):
    entry.configure(workers=2)
    entry.write(many)
    with entry.outbox.relay(), entry.outbox.relay():
        for _ in range(20):
            entry.write(many // 20)
        entry.expect("good")


@pytest.mark.parametrize(
    ("answer", "keys", "settings"),
    [
        pytest.param({"do": "hold", "destination": "bad"}, 500, {"destinations": {"bad": "bad"}}, id="destination"),
        pytest.param("retry", 1, {"max_attempts": 10_000}, id="failing key"),
        pytest.param("reject", 1, {"after_dead": "block"}, id="blocked key"),
    ],
)
def test_events_that_must_wait_stop_no_others(entry, many, answer, keys, settings):
    entry.configure(**settings)
    entry.outbox.broker.script(kinds={"bad": answer})
    entry.write(many, "bad", keys)
    entry.write(100)
    with entry.outbox.relay():
        entry.expect("good")
        entry.outbox.broker.script()
        if answer == "reject":
            assert entry.outbox.run_relay("dead", "requeue", "--sink", "main", "--yes").returncode == 0
        entry.expect("good", "bad")


def test_retries_of_an_unordered_sink_stop_no_others(entry, many):
    entry.configure(order="none", backoff={"base": "1h", "max": "1h"})
    entry.outbox.broker.script(kinds={"bad": "retry"})
    entry.write(many, "bad")
    entry.write(100, keys=100)
    with entry.outbox.relay():
        entry.expect("good")


def test_a_hold_stops_only_its_events(entry, many):
    entry.configure()
    assert entry.outbox.run_relay("hold", "--kind", "held", "--reason", "a test").returncode == 0
    entry.write(many, "held")
    entry.write(100)
    with entry.outbox.relay():
        entry.expect("good")
        assert entry.outbox.run_relay("release-hold", "--all").returncode == 0
        entry.expect("good", "held")


def test_a_stopped_sink_stops_no_other_sink(entry, many):
    entry.configure({"main": {}, "other": {}}, [{"kind": "good", "sink": "main"}, {"kind": "bad", "sink": "other"}])
    entry.write(many, "bad")
    entry.write(100)
    assert entry.outbox.run_relay("pause", "other", "--reason", "a test").returncode == 0
    with entry.outbox.relay():
        entry.expect("good")
        assert entry.outbox.run_relay("resume", "other").returncode == 0
        entry.expect("good", "bad")


@pytest.mark.parametrize("kinds", [1, 40])
def test_refusals_that_look_like_an_outage_stop_no_others(entry, kinds):
    refused_kinds = [f"bad{number}-" for number in range(kinds)]
    entry.configure()
    entry.outbox.patch_relays("from relay.adopt.polling import backpressure; backpressure.GROWTH_INTERVAL_S = 1")
    entry.outbox.broker.script(kinds=dict.fromkeys(refused_kinds, "unavailable"))
    for kind in refused_kinds:
        entry.write(1200 // kinds, kind, keys=1)
    entry.write(1)
    with entry.outbox.relay():
        entry.expect("good")


def test_a_sink_that_is_down_does_not_delay_the_events_of_another(entry, many, redis_url):
    with FaultProxy.before(redis_url) as proxy:
        proxy.refuse()
        sinks = {"main": {}, "other": {"type": "redis-stream", "url": proxy.url(redis_url)}}
        entry.configure(sinks, [{"kind": "good", "sink": "main"}, {"kind": "bad", "sink": "other"}])
        entry.outbox.patch_relays(SLOW_SCANS)
        with entry.outbox.relay() as relay:
            wait_until(lambda: relay.events("sink_unavailable"))
            for bad_events in (0, 0, many):
                entry.write(bad_events, "bad")
                entry.write(1)
                entry.expect("good")


def test_a_fair_sink_serves_a_tenant_behind_a_backlog_of_large_events(entry):
    entry.configure(order="none", fair_by="{kind}", rate="10/s")
    entry.outbox.sql(
        "insert into events (kind, payload) select 'bulk', to_jsonb(repeat('x', 4000)) from generate_series(1, 8000)"
    )
    entry.write(1)
    with entry.outbox.relay():
        deliveries = entry.outbox.broker.deliveries
        wait_until(lambda: any(event.key == "good1" for event in deliveries()), timeout=60, interval=0.3)


def test_an_outage_loses_nothing_and_uses_no_attempts(entry, many):
    entry.configure(max_attempts=1)
    entry.outbox.broker.script(batch="unavailable")
    entry.write(many)
    with entry.outbox.relay():
        wait_until(lambda: len(entry.outbox.broker.calls()) >= 3)
        entry.write(100)
        entry.outbox.end_sessions("adopt")
        entry.outbox.broker.script()
        entry.expect("good")


def test_events_can_be_cancelled_and_postponed_while_the_broker_is_down(entry, redis_url, redis_client):
    outbox, table = entry.outbox, "events" if entry.is_polled else "relay.outbox"
    with FaultProxy.before(redis_url) as proxy:
        sink = {"type": "redis-stream", "url": proxy.url(redis_url), "stream": "events"}
        entry.configure({"main": sink}, adoption={"run_at": "run_at", "order": ["id"]})
        proxy.refuse()
        with outbox.relay() as relay:
            wait_until(lambda: relay.events("sink_unavailable"))
            for kind in ("cancelled", "postponed", "good"):
                entry.write(500, kind)
            time.sleep(1)  # The relay gets time to take rows that it should leave.
            outbox.sql(f"delete from {table} where kind = 'cancelled'")
            outbox.sql(f"update {table} set run_at = now() + interval '1 hour' where kind = 'postponed'")
            proxy.resume()
            entry.expect("good", arrived=lambda: stream_events(redis_client))


def test_a_drain_fails_instead_of_waiting_for_a_sink_that_cannot_be_served(entry):
    entry.configure()
    entry.outbox.sql("update relay.sinks set shards = 0")
    entry.write(1500)
    result = entry.outbox.run_relay("run", "--drain")
    assert (result.returncode, 'sink "main"' in result.stderr, entry.arrived()) == (1, True, [])


@pytest.mark.parametrize("obstacle", ["down", "paused"])
def test_a_drain_waits_for_a_stopped_sink_only_if_events_are_due(entry, many, obstacle):
    outbox = entry.outbox
    entry.configure()
    if obstacle == "down":
        outbox.broker.script(open="unavailable")
    else:
        outbox.run_relay("pause", "main", "--reason", "a test")
    assert outbox.run_relay("run", "--drain").returncode == 0
    entry.write(many)
    with outbox.relay("--drain") as relay:
        wait_until(lambda: relay.events("drain_waits_for_sink"))
        outbox.broker.script()
        outbox.run_relay("resume", "main")
        assert relay.exit_code() == 0
    entry.expect("good")


def stream_events(client):
    return [(fields[b"key"].decode(), json.loads(fields[b"payload"])) for _, fields in client.xrange("events")]


def test_random_kills_lose_repeat_and_reorder_nothing(entry, many, redis_url, redis_client):
    sink = {"type": "redis-stream", "url": redis_url, "stream": "events"}
    entry.configure({"main": sink}, lease="2s", send_timeout="1s", batch_messages=100)
    chance = random.Random(many)

    for _ in range(4):
        with entry.outbox.relay() as relay:
            entry.write(many // 2)
            time.sleep(chance.uniform(0, 0.3))
            relay.kill()
    with entry.outbox.relay():
        entry.expect("good", arrived=lambda: stream_events(redis_client))


def test_a_long_transaction_delays_no_others_and_its_events_keep_their_place(entry, many):
    entry.configure()
    entry.outbox.patch_relays(ALWAYS_A_FLOOR)
    url = entry.outbox.url
    with snapshot_held(url), entry.outbox.relay(), psycopg.connect(url) as late, psycopg.connect(url) as undone:
        entry.write(many)
        entry.expect("good")
        entry.write(10, "late", keys=5, conn=late)
        entry.write(10, "undone", conn=undone)
        for count in (many, 10, 10):
            entry.write(count)
            entry.expect("good")
        undone.rollback()
        late.commit()
        entry.write(10, "late", keys=5)
        entry.expect("good", "late")
