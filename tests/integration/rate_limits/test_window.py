"""A window before a real Redis."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import patch

import psycopg
import pytest
from structlog.testing import capture_logs

from relay.admin.status import find_problems
from relay.claims.queue import Queue
from relay.process.worker import new_queue
from relay.rate_limits.limiter import Allowance, Limiter
from sinks.redis.sidekiq import SidekiqSink
from sinks.window import Load, Wanted
from tests.harness.facts import Facts
from tests.harness.outbox import Outbox
from tests.integration.rate_limits.limited import Limited, MakeLimited
from tests.servers.base import wait_until

QUEUE = "queue:default"


@pytest.fixture
def sink(outbox: Outbox, limited: MakeLimited, redis_url: str) -> Limited:
    made = limited(type="sidekiq", url=redis_url, window={"depth": 10, "age": "1h"}, batch_messages=4)
    outbox.insert(50, "Note")
    return made


@pytest.fixture
def denied(outbox: Outbox, limited: MakeLimited, redis_url: str, redis_client: Any) -> Iterator[Limited]:
    """Its user may push, and not read."""
    redis_client.execute_command("ACL", "SETUSER", "pusher", "on", ">secret", "~*", "+@all", "-smembers")
    client = {"username": "pusher", "password": "secret"}
    yield limited(type="sidekiq", url=redis_url, client=client, window={"depth": 10, "open_after": "1h"})
    redis_client.execute_command("ACL", "DELUSER", "pusher")


def test_only_what_was_consumed_is_refilled(sink: Limited, redis_client: Any) -> None:
    assert sink.send() == 0
    redis_client.sadd("queues", "other")
    redis_client.lpush("queue:other", "not ours")
    sink.read()
    assert sink.send() == 9
    assert sink.waits() == Facts("window ... 10 messages ... 10")
    redis_client.rpop(QUEUE, 6)
    sink.outbox.sql("update relay.paces set asked_at = clock_timestamp()")
    with patch("relay.rate_limits.window.READ_EVERY_S", 3600):
        sink.watch.tick()
    assert sink.send() == 0, "another relay has just read"
    sink.read()
    assert sink.send() == 6
    assert sink.metrics.registry.get_sample_value("relay_window_depth_messages", {"sink": "main"}) == 4


def test_a_batch_on_its_way_counts(sink: Limited) -> None:
    sink.read()
    assert new_queue(sink.database(), sink.settings, "slow").claim(4)
    assert sink.limiter.take(4)
    sink.read()
    assert sink.send() == 6


def test_a_batch_that_is_sent_during_a_read_counts(sink: Limited, redis_client: Any) -> None:
    sink.read()
    load = SidekiqSink.load

    def overtaken(self: SidekiqSink, wanted: Wanted) -> Load:
        found = load(self, wanted)
        assert sink.send() == 10
        return found

    with patch.object(SidekiqSink, "load", overtaken):
        sink.read()
    assert (sink.send(), redis_client.llen(QUEUE)) == (0, 10)


@pytest.mark.parametrize("step", ["begin_read", "end_read"])
def test_a_read_that_waits_for_another_relay_s_batch_is_stored(sink: Limited, redis_client: Any, step: str) -> None:
    sink.read()
    sink.age("asked_at", 1)
    redis_client.sadd("queues", "default")
    redis_client.lpush(QUEUE, *"abc")
    load = SidekiqSink.load
    with psycopg.connect(sink.outbox.url) as other, ThreadPoolExecutor(1) as pool:

        def take_at(moment: str) -> None:
            if moment == step:
                other.execute("update relay.paces set taken = taken + 2")

        with patch.object(SidekiqSink, "load", lambda *arguments: take_at("end_read") or load(*arguments)):
            take_at("begin_read")
            read = pool.submit(sink.watch.tick)
            waits = "select from pg_stat_activity where wait_event_type = 'Lock' and datname = current_database()"
            wait_until(lambda: sink.outbox.sql(waits), what="the read's wait for the row")
            other.commit()
            read.result()
    assert sink.send() == 10 - 3 - 2


def test_a_worker_that_comes_second_gives_its_claim_back(sink: Limited, redis_client: Any) -> None:
    sink.read()
    assert sink.send() == 10
    with patch.object(Limiter, "allowance", return_value=Allowance(4)), patch.object(Queue, "settle") as settle:
        sink.engines[0].run_once()
    assert not settle.called
    assert sink.outbox.count(table="claims") == sink.outbox.count("attempts > 0 or last_error is not null") == 0
    redis_client.delete(QUEUE)
    sink.read()
    assert sink.send() == 10


def test_a_read_of_relays_that_are_gone_allows_nothing(sink: Limited) -> None:
    sink.read()
    sink.age("answered_at", 3600)
    assert sink.send() == 0


def test_an_old_job_closes_it(sink: Limited, redis_client: Any) -> None:
    redis_client.sadd("queues", "default")
    redis_client.lpush(QUEUE, json.dumps({"enqueued_at": redis_client.time()[0] - 7200.5}))
    sink.read()
    assert sink.send() == 0
    assert re.search(r"oldest message.* 7,\d{3}\b", str(sink.waits()))
    redis_client.rpop(QUEUE)
    sink.read()
    assert sink.send() == 10


def test_memory_closes_it(outbox: Outbox, limited: MakeLimited, redis_url: str, redis_client: Any) -> None:
    sink = limited(type="redis-stream", url=redis_url, stream="{kind}", window={"memory": "20%"})
    outbox.insert(30)
    redis_client.config_set("maxmemory", 2 * redis_client.info("memory")["used_memory"])
    try:
        sink.read()
    finally:
        redis_client.config_set("maxmemory", 0)
    assert sink.send() == 0
    assert "of its memory" in str(sink.waits())
    sink.read()
    assert sink.send() == 30


def test_without_a_signal_it_opens_and_says_so(outbox: Outbox, denied: Limited, redis_client: Any) -> None:
    outbox.insert(30, "Note")
    with capture_logs() as events:
        denied.read()
        denied.read()
        assert denied.send() == 0
        assert "no signal" in str(denied.waits())
        denied.age("failed_since", 3600)
        denied.read()
        assert denied.send() == 30
        assert any("limits nothing" in line for line in find_problems(denied.database()))
        denied.limiter.failed(throttled=False)
        assert denied.limiter.allowance(5).messages == 0, "after an outage the broker is read first"
        redis_client.execute_command("ACL", "SETUSER", "pusher", "+smembers")
        redis_client.rpop(QUEUE, 23)
        outbox.insert(30, "Note")
        denied.read()
        assert denied.send() == 3
    codes = [event["code"] for event in events if event.get("code", "").startswith("window")]
    assert codes == ["window_signal_lost", "window_opened", "window_signal_recovered"]


def test_time_without_relays_is_no_time_without_a_signal(outbox: Outbox, denied: Limited) -> None:
    outbox.insert(30, "Note")
    denied.read()
    denied.age("failed_since", 7200)
    denied.age("answered_at", 7200)
    denied.read()
    assert denied.send() == 0


def test_two_relays_drain_through_a_window(outbox: Outbox, redis_url: str, redis_client: Any) -> None:
    keys = {"window": {"depth": 50}, "rate": "200/s", "workers": 3, "lease": "60s", "send_timeout": "30s"}
    outbox.configure({"main": {"type": "sidekiq", "url": redis_url, **keys}})
    outbox.insert(200, "Note")
    depths = []

    def consume() -> bool:
        with redis_client.pipeline() as at_once:
            depths.append(at_once.llen(QUEUE).rpop(QUEUE, 10).execute()[0])
        return outbox.is_empty()

    with outbox.relay("--drain") as one, outbox.relay("--drain") as other:
        wait_until(lambda: outbox.count() == 150, timeout=60)
        pace = json.loads(outbox.run_relay("status", "--json").stdout)["sinks"]["main"]["pace"]
        assert (pace["rate"], pace["window"]["depth_limit"]) == (200, 50)
        assert "main waits: its window is full" in outbox.run_relay("status").stdout
        wait_until(lambda: other.metric("relay_paced_seconds_total", by="window") > 0)
        wait_until(lambda: one.events("sink_paced"))
        wait_until(consume, timeout=90, interval=0.05)
        assert (one.exit_code(), other.exit_code()) == (0, 0)
    assert max(depths) == 50
