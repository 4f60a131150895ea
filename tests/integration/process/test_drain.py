"""`relay run --drain` exits with 0 only if nothing is left that it could deliver."""

import signal
from contextlib import closing

import psycopg
import pytest

from relay.database.connection import Database
from relay.process.drain import is_drained
from tests.harness.cutover import PATIENT
from tests.servers.base import free_port, wait_until

ROUTES = [{"kind": "made", "sink": "main"}]


@pytest.mark.one_case
@pytest.mark.parametrize("processes", ["1", "2"])
def test_messages_that_commit_after_their_route_are_delivered_in_order(outbox, redis_url, redis_client, processes):
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "order": "key", **PATIENT}}
    outbox.configure(sinks, routes=[{"kind": "other", "sink": "main"}])
    outbox.insert(1500, "nobody")
    with psycopg.connect(outbox.url) as writer:
        writer.execute(
            "insert into relay.outbox (kind, key, payload)"
            " select 'made', 'k', to_json(n) from generate_series(1, 5000) n"
        )
        outbox.configure(sinks, routes=ROUTES, applied=False)
        assert outbox.run_relay("apply", "--yes").returncode == 0
    outbox.insert(1500, "nobody")
    assert outbox.count("sink = 'unrouted'") == 8000
    done = outbox.run_relay("run", "--drain", "--processes", processes)
    assert (done.returncode, outbox.count()) == (0, 3000), done.stderr
    assert [int(fields[b"payload"]) for _, fields in redis_client.xrange("main")] == [*range(1, 5001)]


def test_a_late_message_counts_while_it_is_locked_or_due_but_not_behind_a_scheduled_duplicate(outbox):
    outbox.configure(routes=ROUTES)
    outbox.insert(dedupe_key="d", run_at="2999-01-01")
    outbox.insert(sink="unrouted", dedupe_key="d")
    (late,) = outbox.insert(sink="unrouted", run_at="2999-01-01")
    with closing(Database(outbox.url)) as database, psycopg.connect(outbox.url) as other:
        assert is_drained(database, ["main"])
        outbox.sql("update relay.outbox set run_at = now() where id = %s", late)
        assert not is_drained(database, ["main"])
        outbox.sql("update relay.outbox set run_at = null where id = %s", late)
        other.execute("select from relay.outbox for update")
        assert not is_drained(database, ["main"])


@pytest.mark.one_case
@pytest.mark.parametrize("processes", ["1", "2"])
def test_a_message_for_a_sink_without_its_secret_fails_the_drain_after_the_others(outbox, processes):
    outbox.configure({"main": {}, "broken": {}})
    outbox.insert(5)
    outbox.insert(sink="broken")
    outbox.configure({"main": {}, "broken": {"type": "redis-stream", "url": "${NOWHERE}"}}, applied=False)
    done = outbox.run_relay("run", "--drain", "--processes", processes)
    assert (done.returncode, outbox.sql("select sink from relay.outbox")) == (1, [("broken",)])
    assert "NOWHERE" in done.stderr.splitlines()[-1]


@pytest.mark.one_case
@pytest.mark.parametrize("processes", ["1", "2"])
def test_a_drain_that_a_signal_ends_has_failed(outbox, processes):
    outbox.configure()
    outbox.insert()
    outbox.sql("update relay.sinks set paused_at = now(), paused_reason = 'a move'")
    with outbox.relay("--drain", "--processes", processes) as relay:
        wait_until(lambda: "drain_waits_for_sink" in relay.server.tail())
        relay.signal(signal.SIGTERM)
        assert relay.exit_code(timeout=60) == 1


def test_messages_without_a_route_are_no_secret(outbox):
    outbox.configure(routes=[{"kind": "order.*", "sink": "main"}])
    outbox.sql("insert into relay.outbox (kind, payload) values ('user.created', '1')")
    for options in (["--drain"], []):
        with outbox.relay(*options, wait=False) as relay:
            wait_until(lambda: relay.events("messages_without_route"))
            assert relay.events("messages_without_route")[0]["count"] == 1


def test_a_drain_says_that_it_waits_for_a_broker(outbox):
    outbox.configure({"main": {"type": "redis-stream", "url": f"redis://127.0.0.1:{free_port()}"}})
    outbox.insert()
    with outbox.relay("--drain", wait=False) as relay:
        wait_until(lambda: relay.events("drain_waits_for_sink"))
