"""With `overlap`, a second worker helps with a backlog of large batches, and costs nothing otherwise."""

import signal

import pytest

from relay.config.load import load
from relay.delivery.overlap import Overlap
from tests.harness.scripted import first_copies
from tests.servers.base import wait_until
from tests.servers.proxy import FaultProxy

WRITE = """
insert into relay.outbox (kind, key, payload)
select 'made', mod(n, 200), json_build_object('n', n, 'text', repeat('x', %s)) from generate_series(1, %s) n
"""
KAFKA = {"type": "kafka", "topic": "orders", "client": {"bootstrap.servers": "127.0.0.1:1"}}
STREAM = {"type": "redis-stream", "url": "redis://127.0.0.1:1"}
LARGE = {"order": "key", "overlap": True, "batch_messages": 200, "batch_bytes": "200kB"}


@pytest.mark.parametrize(
    ("sink", "workers"),
    [
        (KAFKA | {"order": "key"}, 2),
        (STREAM | {"order": "key"}, 2),
        (KAFKA, 2),
        (KAFKA | {"order": "none"}, 1),
        (KAFKA | {"order": "none", "overlap": True}, 2),
        (KAFKA | {"order": "key", "overlap": False}, 1),
        (KAFKA | {"order": "key", "workers": 3}, 3),
        (KAFKA | {"order": "key", "rate": "5/s"}, 1),
        ({"type": "http", "url": "http://127.0.0.1:1", "overlap": True}, 1),
    ],
)
def test_which_sinks_overlap(outbox, sink, workers):
    outbox.configure({"main": sink}, applied=False)
    assert load(None, outbox.environment).sinks["main"].peak_workers == workers


def test_two_workers_share_the_messages_of_one_batch():
    overlap = Overlap(100, fenced=False)
    overlap.first_claimed(100, is_divisible=True)
    assert (overlap.capacity_of_first(), overlap.capacity_of_second()) == (50, 0)
    overlap.first_claimed(50, is_divisible=True)
    assert (overlap.capacity_of_first(), overlap.capacity_of_second()) == (50, 50)
    # The backlog ends while the second worker is still sending.
    overlap.first_claimed(20, is_divisible=False)
    assert (overlap.capacity_of_first(), overlap.capacity_of_second()) == (50, 0)
    overlap.second_stopped()
    assert overlap.capacity_of_first() == 100


def test_a_quiet_sink_has_one_worker_and_a_backlog_two(outbox):
    outbox.configure(**LARGE, keep_data=False)
    sessions = "select from pg_stat_activity where datname = current_database() and application_name ~ 'main/1'"
    with outbox.relay("--grace", "10m") as relay:
        for _ in range(3):
            outbox.sql(WRITE, 4000, 5)
            outbox.wait_until_empty(60)
        assert not outbox.sql(sessions)
        outbox.broker.script(hang=True)
        outbox.sql(WRITE, 4000, 1000)
        wait_until(lambda: outbox.count(table="claims") == 2, timeout=60)
        assert outbox.sql(sessions)
        outbox.broker.script(batch="unavailable")
        wait_until(lambda: relay.events("sink_unavailable"), timeout=60)
        outbox.broker.script()
        outbox.wait_until_empty(60)
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
    assert len(outbox.broker.deliveries()) == 1015
    assert all(ids == sorted(ids) for ids in first_copies(outbox.broker.deliveries()).values())


def test_kills_with_two_batches_in_flight_lose_repeat_and_reorder_nothing(outbox, redis_url, redis_client):
    with FaultProxy.before(redis_url, 0.3) as proxy:
        outbox.configure({"main": STREAM | LARGE | {"url": proxy.url(redis_url), "lease": "6s", "send_timeout": "3s"}})
        outbox.sql(WRITE, 4000, 3000)
        for _ in range(2):
            with outbox.relay() as relay:
                its = f"%:{relay.pid}:%"
                wait_until(lambda its=its: outbox.count("worker like %s", its, table="claims") == 2, timeout=60)
                relay.kill()
        proxy.round_trip_s = 0.0
        assert outbox.run_relay("run", "--drain", timeout=120).returncode == 0
    numbers = [int(entry[b"payload"][7:].partition(b",")[0]) for _, entry in redis_client.xrange("main")]
    assert sorted(numbers, key=lambda n: n % 200) == sorted(range(1, 3001), key=lambda n: n % 200)
