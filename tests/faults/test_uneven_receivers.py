"""One send is held open, and later messages are delivered and settled meanwhile."""

import json
import signal
import threading
import time

import pytest

from tests.harness.buckets import Bucket
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.proxy import FaultProxy
from tests.servers.webhooks import run_receiver

pytestmark = pytest.mark.full

PATIENT = {"send_timeout": "1h", "lease": "2h", "batch_messages": 500}
ORDERS = pytest.mark.parametrize("order", [{}, {"order": "key", "shards": 1}], ids=["unordered", "one shard"])
HANDLER = """
from urllib.request import urlopen
def post(message):
    urlopen({url!r}, message.data).close()
"""


@pytest.fixture
def gate():
    event = threading.Event()
    yield event
    event.set()


@pytest.fixture(params=["http", "local", "sqs"])
def sink(request, outbox, receiver, sqs_stub, gate):
    """The keys of a sink that holds the payload "slow" until the gate opens, and the payloads that it has got."""
    got = []

    def receive(*bodies):
        got.extend(map(json.loads, bodies))
        if "slow" in map(json.loads, bodies):
            gate.wait()

    receiver.answer = lambda one: receive(one.body) or 204
    sqs_stub.on_send = lambda call: receive(*(entry["MessageBody"] for entry in call.entries))
    (outbox.folder / "jobs.py").write_text(HANDLER.format(url=receiver.url))
    keys = {
        "http": {"url": receiver.url},
        "local": {"handlers": {"*": "jobs:post"}, "concurrency": 4, "batch_messages": 4, "timeout": "1h"},
        "sqs": {"queue": "jobs", "client": sqs_stub.client},
    }
    return {**PATIENT, "type": request.param, **keys[request.param]}, got


def write(outbox, count, key="n::text", to="main"):
    columns = f"'made', {key}, to_json(n), jsonb_build_object('to', '{to}')"
    outbox.sql(
        f"insert into relay.outbox (kind, key, payload, headers) select {columns} from generate_series(1, {count}) n"
    )


@ORDERS
def test_a_slow_message_delays_no_other(outbox, sink, gate, order):
    keys, got = sink
    outbox.configure({"main": keys | order}, history="1d")
    outbox.insert(payload='"slow"', key="slow")
    with outbox.relay() as relay:
        wait_until(lambda: got)
        write(outbox, 60)
        write(outbox, 20, key="null")
        wait_until(lambda: outbox.count() == 1)
        assert (
            len(
                outbox.sql(
                    "select 1 from pg_stat_activity where datname = current_database() and application_name ~ 'main/'"
                )
            )
            == 1
        )
        relay.signal(signal.SIGTERM)
        wait_until(lambda: relay.events("relay_draining"))
        gate.set()
        assert relay.exit_code() == 0
    assert (len(got), outbox.is_empty(), outbox.count(table="history")) == (81, True, 81)


@pytest.mark.parametrize("sink", ["http", "local"], indirect=True)
def test_only_the_slow_key_waits_however_large_its_backlog_is(outbox, sink, gate):
    keys, got = sink
    outbox.configure({"main": keys}, order="key", shards=1)
    outbox.insert(payload='"slow"', key="hot")
    write(outbox, 1200, key="'hot'")
    write(outbox, 100)
    with outbox.relay():
        wait_until(lambda: outbox.count("key <> 'hot'") == 0 and "slow" in got)
        assert len(got) == 101
        gate.set()
        outbox.wait_until_empty(timeout=100)
    assert got[101:] == list(range(1, 1201))


@ORDERS
@pytest.mark.parametrize("sink", ["http"], indirect=True)
def test_a_crash_repeats_only_what_had_not_ended(outbox, sink, gate, order):
    keys, got = sink
    outbox.configure({"main": keys | order})
    (slow,) = outbox.insert(payload='"slow"', key="slow")
    write(outbox, 9)
    with outbox.relay() as relay:
        wait_until(lambda: outbox.sql("select ids from relay.claims") == [([slow],)] and len(got) == 10)
        relay.kill()
    gate.set()
    outbox.sql("update relay.claims set locked_until = now()")
    with outbox.relay():
        outbox.wait_until_empty()
    assert got[10:] == ["slow"]


@pytest.mark.parametrize(("kind", "order", "slots"), [("http", "none", 16), ("http", "key", 16), ("sqs", "none", 6)])
def test_a_slow_destination_gets_its_slots_and_no_more(outbox, receiver, sqs_stub, kind, order, slots):
    started, answers = [], threading.Semaphore(0)

    def hold(request):
        started.append(request)
        answers.acquire(timeout=100)

    with run_receiver() as slow:
        slow.answer = lambda request: hold(request) or 204
        sqs_stub.on_send = lambda call: hold(call) if call.queue == "slow" else None
        keys = {
            "http": {
                "endpoint": "{header.to}",
                "endpoints": {"slow": {"url": slow.url}, "fast": {"url": receiver.url}},
            },
            "sqs": {"queue": "{header.to}", "client": sqs_stub.client},
        }
        outbox.configure({"main": {"type": kind, **keys[kind]}}, order=order, **PATIENT)
        write(outbox, 1200, key="'slow' || n", to="slow")
        write(outbox, 50, to="fast")
        with outbox.relay() as relay:
            wait_until(lambda: outbox.count() == 1200)
            for turn in (1, 2, 3):
                wait_until(lambda turn=turn: len(started) == turn * slots)
                assert outbox.count("failures > 0", table="destinations") == 0
                answers.release(slots)
            answers.release(1200)
            outbox.wait_until_empty()
            assert not relay.events("destination_unavailable")
        assert len(slow.accepted) + len(sqs_stub.bodies("slow")) == 1200


@pytest.mark.parametrize(
    ("backlog", "later"),
    [
        (("low", "slow", "a"), ("normal", "slow", "a")),
        (("normal", "slow", "a"), ("normal", "slow", "b")),
        (("high", "slow", "a"), ("high", "idle", "a")),
    ],
    ids=["priority", "group", "destination"],
)
def test_a_parked_backlog_keeps_no_other_share_waiting(outbox, receiver, backlog, later):
    def insert(count, priority, to, tenant):
        return outbox.insert(count, priority=priority, headers=json.dumps({"to": to, "tenant": tenant}))

    receiver.answer = lambda request: time.sleep(0.1) or 204
    endpoints = {name: {"url": receiver.url} for name in ("slow", "idle")}
    sink = {"type": "http", "endpoint": "{header.to}", "endpoints": endpoints, "in_flight": 2}
    outbox.configure({"main": sink}, fair_by="{header.tenant}", **PATIENT)
    last = insert(2000, *backlog)[-1]
    with outbox.relay():
        wait_until(lambda: outbox.count("run_at = 'infinity'") > 1000)
        insert(20, *later)
        wait_until(lambda: not outbox.count("id > %s", last))
        assert outbox.count() > 500


def test_the_calls_to_many_queues_are_filled(outbox, sqs_stub):
    outbox.configure({"main": {"type": "sqs", "queue": "q{key}", "client": sqs_stub.client}}, **PATIENT)
    write(outbox, 1000, key="(n % 50)::text")
    with outbox.relay():
        outbox.wait_until_empty()
    assert len(sqs_stub.sends()) <= 250


def test_a_queue_that_times_out_is_no_outage_of_the_others(outbox, sqs_stub, gate):
    sqs_stub.on_send = lambda call: gate.wait() and None if call.queue == "slow" else None
    sink = {"type": "sqs", "queue": "{header.to}", "client": sqs_stub.client}
    outbox.configure({"main": sink}, send_timeout="5s", lease="1m")
    write(outbox, 1, to="slow")
    with outbox.relay() as relay:
        wait_until(lambda: write(outbox, 1, to="fast") or relay.events("destination_unavailable"), interval=0.2)
        assert relay.events("destination_unavailable")[0]["name"] == "slow"
        gate.set()


@ORDERS
def test_hanging_storage_delays_only_large_messages_and_their_keys(outbox, moto, redis_url, redis_client, order):
    with FaultProxy(LOCALHOST, moto.port) as proxy:
        stream = {
            "type": "redis-stream",
            "url": redis_url,
            "large_payloads": Bucket(moto).table(proxy.port, above="10kB"),
        }
        outbox.configure({"main": stream | order}, batch_bytes="50kB", **PATIENT)
        for number in range(12):
            outbox.insert(payload=json.dumps("x" * 30_000 * (1 + number % 2)), key=f"large {number}")
        outbox.insert(payload="0", key="large 0")
        write(outbox, 30)
        proxy.stall()
        with outbox.relay():
            for _ in range(2):
                wait_until(lambda: outbox.count() == 12 + bool(order))
                write(outbox, 30)
            proxy.resume()
            outbox.wait_until_empty()
    entries = [fields for _, fields in redis_client.xrange("main")]
    assert len({one[b"message_id"] for one in entries}) == len(entries) == 103
    assert [one[b"payload"] == b"0" for one in entries if one[b"key"] == b"large 0"] == [not order, bool(order)]


@pytest.mark.parametrize("sink", ["local"], indirect=True)
def test_a_message_with_which_relays_have_died_runs_beside_no_other(outbox, sink, gate):
    keys, got = sink
    outbox.configure({"main": keys})
    outbox.insert(payload='"slow"')
    outbox.insert(payload='"suspect"', deaths=2)
    write(outbox, 1)
    with outbox.relay():
        wait_until(lambda: got and outbox.count(table="claims") == 2)
        time.sleep(0.5)  # Long enough to start it.
        assert got == ["slow"]
        gate.set()
        outbox.wait_until_empty()
    assert got == ["slow", "suspect", 1]
