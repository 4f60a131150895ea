"""An expired message does not keep its `dedupe_key` from a new one, even before a relay moves it to `relay.dead`."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import psycopg
import pytest

from relay import enqueue, publish, reschedule
from tests.integration.messages.conftest import only_unordered
from tests.servers.base import wait_until

HOUR = timedelta(hours=1)


def connect(desk, level="READ_COMMITTED"):
    conn = psycopg.connect(desk.sink.url, options="-c statement_timeout=40s")
    conn.isolation_level = psycopg.IsolationLevel[level]
    return conn


def write(desk, level="READ_COMMITTED", **fields):
    with connect(desk, level) as conn:
        return enqueue(conn, "code", [], **{"dedupe_key": "login", "sink": "main", "expires_at": HOUR, **fields})


def expire_all(desk):
    desk.sink.sql("update relay.outbox set expires_at = now()")


def sent(desk):
    desk.flow()
    return [message.message_id for message in desk.sink.log]


@pytest.mark.parametrize("level", ["READ_COMMITTED", "REPEATABLE_READ", "SERIALIZABLE"])
@pytest.mark.one_case
def test_the_new_message_is_sent_and_holds_the_key(desk, level):
    old = write(desk, level)
    expire_all(desk)
    new = write(desk, level)
    assert write(desk, level) is None
    assert sent(desk) == [new]
    assert desk.sink.sql("select message_id, dedupe_key, expired from relay.dead") == [(old, "login", True)]


@only_unordered
@pytest.mark.parametrize("rule", [None, "keep"])
@pytest.mark.one_case
def test_a_message_that_expires_before_it_is_due(desk, rule):
    write(desk, run_at=3 * HOUR, expires_at=2 * HOUR)
    new = write(desk, on_duplicate=rule)
    assert sent(desk) == [new]


@only_unordered
@pytest.mark.one_case
@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ_COMMITTED"])
def test_each_sink_has_its_own_key(desk, level):
    write(desk, sink="main,other,third")
    desk.sink.sql("update relay.outbox set expires_at = now() where sink <> 'third'")
    with connect(desk, level) as conn:
        new = publish(conn, "code", b"bytes", dedupe_key="login", sink="main,other,third")
    claimable = "select sink from relay.outbox where message_id = %s and relay.may_claim(sink, dedupe_key, id)"
    sinks = desk.sink.sql(f"{claimable} order by 1", new)
    assert sinks == [("main",), ("other",)]


@pytest.mark.one_case
def test_the_settle_of_the_expired_message_does_not_wait_for_the_writer(desk):
    write(desk, expires_at=-HOUR)
    claim = desk.claim()
    with connect(desk) as conn:
        new = enqueue(conn, "code", [], dedupe_key="login", sink="main")
        desk.settle(claim)
    assert write(desk) is None
    assert sent(desk) == [new]


@only_unordered
def test_of_two_writers_one_gets_the_key(desk):
    write(desk, expires_at=-HOUR)
    waiting = "select 1 from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
    with ThreadPoolExecutor(1) as pool, connect(desk) as conn:
        new = enqueue(conn, "code", [], dedupe_key="login", sink="main")
        second = pool.submit(write, desk)
        wait_until(lambda: desk.sink.sql(waiting), what="the second writer waiting")
    assert second.result() is None
    assert sent(desk) == [new]


@only_unordered
def test_an_expired_message_cannot_be_rescheduled(desk):
    write(desk, run_at=HOUR / 2)
    expire_all(desk)
    with connect(desk) as conn:
        assert reschedule(conn, "login", None) is False
        new = enqueue(conn, "code", [], dedupe_key="login", sink="main", run_at=HOUR)
        assert reschedule(conn, "login", None) is True
    assert sent(desk) == [new]
