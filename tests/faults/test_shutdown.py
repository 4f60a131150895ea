"""The end of a relay: what is claimed is finished or given back, and the process goes in time."""

from __future__ import annotations

import json
import signal

import pytest

from tests.harness.facts import Facts
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until
from tests.servers.proxy import FaultProxy


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_first_signal_finishes_what_is_claimed(outbox: Outbox, number: signal.Signals) -> None:
    outbox.configure(batch_messages=436)
    outbox.broker.script(hang=True)
    with outbox.relay() as relay:
        ids = outbox.insert(436)
        wait_until(outbox.broker.calls)
        more = outbox.insert(10)
        relay.signal(number)
        wait_until(lambda: relay.events("relay_draining"))
        outbox.broker.script()
        assert relay.exit_code() == 0
        assert relay.events("relay_draining")[0]["messages"] == 436
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)
    assert [row[0] for row in outbox.sql("select id from relay.outbox order by id")] == more
    assert outbox.count("attempts = 0") == 10
    assert outbox.count(table="claims") == 0
    assert outbox.count(table="relays") == 0


def test_an_idle_relay_goes_at_once(outbox: Outbox) -> None:
    outbox.configure(workers=3)
    with outbox.relay("--grace", "5m") as relay:
        wait_until(lambda: outbox.count("idle_until > clock_timestamp()", table="relays") == 1)
        relay.signal(signal.SIGTERM)
        assert relay.exit_code(timeout=30) == 0


def test_after_the_grace_messages_are_given_back(outbox: Outbox) -> None:
    outbox.configure(lease="5m", batch_messages=100)
    outbox.broker.script(hang=True)
    with outbox.relay("--grace", "1s") as first:
        ids = outbox.insert(100)
        wait_until(outbox.broker.calls)
        with outbox.relay() as second:
            first.signal(signal.SIGTERM)
            wait_until(
                lambda: len(outbox.broker.calls()) == 2, timeout=60, what="another one not waiting for the lease"
            )
            assert first.exit_code() == 0
            assert outbox.count("attempts = 0") == 100
            outbox.broker.script()
            outbox.wait_until_empty()
            assert second.healthy()
    assert outbox.broker.copies() == dict.fromkeys(ids, 1)


def test_a_second_signal_ends_it_at_once(outbox: Outbox) -> None:
    outbox.configure({"main": {"workers": 4}, "other": {}}, lease="30s")
    outbox.broker.script(hang=True)
    with outbox.relay("--grace", "5m") as relay:
        outbox.insert(80)
        wait_until(lambda: len(outbox.broker.calls()) == 4)
        relay.signal(signal.SIGTERM)
        wait_until(lambda: relay.events("relay_draining"))
        relay.signal(signal.SIGTERM)
        assert relay.exit_code(timeout=30) == 0
    assert outbox.count("attempts = 0") == 80
    assert outbox.count(table="claims") == 0


def test_a_stop_while_the_broker_is_down(outbox: Outbox) -> None:
    outbox.configure(max_attempts=1)
    outbox.broker.script(batch={"do": "unavailable", "unknown": True})
    with outbox.relay() as relay:
        outbox.insert(50)
        wait_until(lambda: len(outbox.broker.calls()) >= 3, what="some probes")
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
    assert outbox.count("attempts = 0") == 50


def test_a_stop_while_the_database_is_away(outbox: Outbox) -> None:
    outbox.configure(workers=3, database={"timeout": "5m"})
    outbox.broker.script(hang=True)
    with FaultProxy.before(outbox.url) as proxy, outbox.relay("--grace", "2s", url=proxy.url(outbox.url)) as relay:
        outbox.insert(60)
        wait_until(lambda: len(outbox.broker.calls()) == 3)
        # Claims at the same moment may leave something to a later one.
        sent = sum(len(call.ids) for call in outbox.broker.calls())
        proxy.stall()
        outbox.broker.script()
        wait_until(lambda: len(outbox.broker.deliveries()) == sent, what="the settles having begun")
        relay.signal(signal.SIGTERM)
        # The grace, and two seconds for each of its last statements; a settle waits for up to five minutes.
        assert relay.exit_code(timeout=60) == 0


def test_a_stop_while_it_waits_for_the_database_to_appear(outbox: Outbox) -> None:
    outbox.configure(database={"timeout": "5m"})
    with FaultProxy.before(outbox.url) as proxy:
        proxy.stall()
        with outbox.relay(wait=False, url=proxy.url(outbox.url)) as relay:
            wait_until(lambda: proxy.accepted)
            relay.signal(signal.SIGTERM)
            assert relay.exit_code(timeout=60) == 0, "it waits no longer for an answer of the database"


def test_draining_ends_by_itself(outbox: Outbox) -> None:
    outbox.configure(backoff={"base": "200ms", "max": "500ms"}, max_attempts=3)
    outbox.broker.script(kinds={"bad": "retry"}, each=0.002)
    outbox.insert(500)
    outbox.insert(3, run_at="2999-01-01")
    done = outbox.run_relay("run", "--drain")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stderr.splitlines()[-1])["delivered"] == 500
    assert len(outbox.broker.copies()) == 500
    assert outbox.count("run_at is not null") == 3
    assert outbox.count() == 3


def test_draining_waits_for_what_another_relay_holds(outbox: Outbox) -> None:
    outbox.configure(lease="1s", send_timeout="500ms")
    outbox.broker.script(hang=True)
    with outbox.relay() as other:
        outbox.insert(5)
        wait_until(outbox.broker.calls)
        other.kill()
    outbox.broker.script()
    done = outbox.run_relay("run", "--drain")
    assert done.returncode == 0, done.stderr
    assert outbox.is_empty()


def test_draining_nothing_ends_even_if_the_broker_is_down(outbox: Outbox) -> None:
    outbox.configure()
    outbox.broker.script(open={"do": "unavailable"})
    done = outbox.run_relay("run", "--drain")
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("options", [[], ["--sink", "new"]])
def test_draining_fails_where_a_sink_cannot_be_served(outbox: Outbox, options: list[str]) -> None:
    """Nothing was applied, or a secret of it is missing: what it holds may wait elsewhere. Others are drained first."""
    outbox.configure()
    outbox.insert(5)
    outbox.configure({"main": {}, "new": {}, "broken": {"type": "redis-stream", "url": "${NOWHERE}"}}, applied=False)
    done = outbox.run_relay("run", "--drain", *options)
    assert done.returncode == 1, done.stderr
    last = done.stderr.splitlines()[-1]
    assert last == Facts('drained ... sink "new" ... relay apply')
    assert ("NOWHERE" in last) == (options == [])
    assert outbox.count() == (0 if options == [] else 5)


def test_draining_says_that_it_waits_for_a_paused_sink(outbox: Outbox) -> None:
    outbox.configure()
    outbox.insert(5)
    assert outbox.run_relay("pause", "main", "--reason", "a move").returncode == 0
    with outbox.relay("--drain") as relay:
        wait_until(lambda: relay.events("drain_waits_for_sink"))
        assert relay.events("drain_waits_for_sink")[0]["reason"] == "a move"
        assert outbox.run_relay("resume", "main").returncode == 0
        assert relay.exit_code() == 0
        assert len(relay.events("drain_waits_for_sink")) == 1
    assert outbox.is_empty()
