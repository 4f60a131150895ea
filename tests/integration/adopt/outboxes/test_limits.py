"""A table keeps its rows while they cannot be sent, or the user is told that it cannot."""

from contextlib import closing
from threading import Event
from types import SimpleNamespace

import pytest

from relay.adopt.polling import backpressure
from relay.adopt.polling.backpressure import SinkHealth
from relay.adopt.testing.mover import SteppedMover
from relay.config.load import load
from relay.database.connection import Database
from tests.contract.entries.conftest import ADOPTION, Entry
from tests.harness.facts import Facts
from tests.servers.base import free_port, wait_until
from tests.servers.proxy import FaultProxy

ROUTES = [{"kind": "bad", "sink": "main"}, {"kind": "good", "sink": "other"}]
REPORTS = "select report from relay.live_relays, jsonb_each(adoptions) a (name, report)"


@pytest.fixture
def table(outbox):
    return Entry(outbox, "adoption")


def taken(outbox):
    return outbox.sql("select count(published_at) from events")[0][0]


def fill(outbox, mover):
    """Run rounds until no row moves, and return the number of rows that have left the table."""
    wait_until(lambda: mover.round() and (mover.is_blocked or mover.idle), interval=0)
    return taken(outbox)


def test_a_limit_that_routes_defeat_gets_a_warning_whose_remedy_works(outbox, table):
    table.configure({"main": {}, "other": {}}, ROUTES, ahead=100)
    warning = Facts("ahead ... no effect ... one adoption per sink")
    assert outbox.run_relay("config", "check").stderr == warning
    assert outbox.run_relay("run", "--drain").stderr == warning
    for routes, ahead in ((ROUTES, None), (ROUTES[:1], 100)):
        table.configure({"main": {}, "other": {}}, routes, ahead=ahead)
        assert "ahead" not in outbox.run_relay("config", "check").stderr

    sinks = {"main": {"type": "redis-stream", "url": f"redis://127.0.0.1:{free_port()}"}, "other": {}}
    adopt = {
        route["sink"]: ADOPTION | {"sink": route["sink"], "kinds": [route["kind"]], "ahead": 100} for route in ROUTES
    }
    outbox.configure(sinks, routes=ROUTES, adopt=adopt, order="key")
    table.write(20_000, "bad")
    table.write(5)
    with outbox.relay():
        table.expect("good")
        wait_until(lambda: taken(outbox) == 105)


def test_no_row_is_taken_until_it_is_known_whether_the_sink_goes_elsewhere(outbox, table):
    table.configure(ahead=100)
    table.write(20)
    health = {"main": SinkHealth.STARTING}
    with closing(Database(outbox.url, brief=True)) as database:
        mover = SteppedMover(load(None, outbox.environment).adopt["events"], database, wait=bool, health=health.get)
        assert fill(outbox, mover) == 0
        health["main"] = SinkHealth.WORKING
        assert fill(outbox, mover) == 20


def unreachable_sink(kind, port):
    if kind == "webhook":
        return {"type": "http", "url": f"http://127.0.0.1:{port}/hook"}
    client = {"endpoint_url": f"http://127.0.0.1:{port}", "region_name": "us-east-1"}
    return {
        "type": "sqs",
        "queue": "orders.fifo",
        "client": client | {"aws_access_key_id": "x", "aws_secret_access_key": "x"},
    }


@pytest.mark.parametrize("kind", ["webhook", "sqs"])
def test_an_ordered_sink_that_refuses_connections_gets_only_a_small_buffer(outbox, table, kind):
    table.configure({"main": unreachable_sink(kind, free_port())})
    outbox.environment["AWS_EC2_METADATA_DISABLED"] = "true"
    outbox.patch_relays(
        "from relay.adopt.polling import backpressure as b; b.GROWTH_INTERVAL_S = 1.0; b.CONFIRMATION_S = 3600.0"
    )
    table.write(20_000, keys=500)
    with outbox.relay():
        # The first count of the backlog comes long after the first failures.
        wait_until(lambda: any("backlog" in report for (report,) in outbox.sql(REPORTS)), interval=0.5)
        assert 1000 <= taken(outbox) < 3000


def test_an_idle_time_does_not_show_that_a_webhook_accepts_connections(outbox, table, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 1.0)
    monkeypatch.setattr(backpressure, "time", clock)
    table.configure({"main": unreachable_sink("webhook", free_port())})
    settings = load(None, outbox.environment)
    adoption, sink = settings.adopt["events"], settings.sinks["main"]
    with closing(Database(outbox.url, brief=True)) as database:
        mover = SteppedMover(adoption, database, wait=bool, sink=sink, health=lambda _: SinkHealth.UNCONFIRMED)
        fill(outbox, mover)
        clock.monotonic = lambda: 3600.0
        table.write(3000, keys=500)
        assert fill(outbox, mover) == 1000
        clock.monotonic = lambda: 3600.0 + backpressure.CONFIRMATION_S
        assert fill(outbox, mover) == 3000


def test_a_webhook_gets_the_rest_once_it_accepts_connections(outbox, table, receiver):
    with FaultProxy.before(receiver.url) as proxy:
        proxy.refuse()
        table.configure({"main": {"type": "http", "url": proxy.url(receiver.url)}})
        table.write(1500, keys=500)
        with outbox.relay() as relay:
            wait_until(lambda: relay.events("sink_unavailable"))
            proxy.resume()
            wait_until(lambda: len(receiver.accepted) == 1500, timeout=120)


@pytest.mark.parametrize("answer", ["none", "503"])
def test_other_keys_are_reached_behind_one_that_a_webhook_does_not_take(outbox, table, receiver, answer):
    has_arrived = Event()

    def respond(request):
        if request.body == b"3001":
            has_arrived.set()
            return 204
        return 503 if answer == "503" else receiver.hang(request)

    receiver.answer = respond
    table.configure({"main": {"type": "http", "url": receiver.url}})
    outbox.patch_relays("from relay.adopt.polling import backpressure; backpressure.GROWTH_INTERVAL_S = 3600.0")
    table.write(3000, "bad", keys=1)
    table.write(1)
    with outbox.relay() as relay:
        wait_until(has_arrived.is_set)
        relay.kill()


def test_the_large_buffer_of_a_webhook_has_a_limit_in_bytes(outbox, table):
    table.configure({"main": {"type": "http", "url": "http://127.0.0.1:1"}}, adoption={"batch_bytes": 10_000})
    outbox.sql(
        "insert into events (kind, key, payload)"
        " select 'good', n, to_jsonb(repeat('x', 998)) from generate_series(1, 1000) n"
    )
    settings = load(None, outbox.environment)
    with closing(Database(outbox.url, brief=True)) as database:
        mover = SteppedMover(settings.adopt["events"], database, wait=bool, sink=settings.sinks["main"])
        wait_until(lambda: mover.round() and (mover.is_blocked or mover.idle), interval=0)
    assert 0 < taken(outbox) <= 640
