"""The dedupe_key of a function with `@job` counts among the messages of that job."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta

import psycopg
import pytest

import relay
from relay.admin.dead import Filters, count_duplicates
from relay.database.connection import Database
from relay.jobs import job
from tests.servers.base import wait_until


@job
def pack_order(number):
    pass


@job
def bill_order(number):
    pass


PACK, BILL = (one.using(dedupe_key="42", require_transaction=False) for one in (pack_order, bill_order))
BOTH = [("bill_order", 2), ("pack_order", 1)]


@pytest.fixture
def conn(relay_database_url):
    with psycopg.connect(relay_database_url, autocommit=True) as connection:
        connection.execute("insert into relay.sinks (name) values ('jobs'), ('audit')")
        connection.execute("insert into relay.routes (kind, sink) values ('*', 'jobs')")
        yield connection


def written(conn):
    return conn.execute("select kind, (payload ->> 'number')::int from relay.outbox order by 1, 2").fetchall()


@pytest.mark.parametrize(
    ("level", "options"),
    [
        ("read committed", {}),
        ("read committed", {"priority": "high"}),
        ("read committed", {"sink": "jobs,audit"}),
        ("read committed", {"on_duplicate": "keep"}),
        ("repeatable read", {"run_at": timedelta(hours=1)}),
        ("serializable", {"run_at": timedelta(hours=1)}),
    ],
)
def test_two_jobs_with_one_key_both_wait_and_each_only_once(conn, level, options):
    conn.execute(f"set default_transaction_isolation = '{level}'".encode())
    ids = [one.using(**options).enqueue(conn, n) for n, one in enumerate((PACK, BILL, PACK, BILL), 1)]
    assert [one is not None for one in ids] == [True, True, False, False]
    assert written(conn) == sorted(BOTH * (2 if "sink" in options else 1))


def test_the_second_job_stays_unique_when_the_first_is_done(conn):
    relay.enqueue_many(conn, [PACK.prepare(1), BILL.prepare(2)], require_transaction=False)
    conn.execute("delete from relay.outbox where kind = 'pack_order'")
    assert (BILL.enqueue(conn, 3), bool(PACK.enqueue(conn, 1))) == (None, True)
    assert written(conn) == BOTH


def test_a_replacement_replaces_only_its_own_job_and_brings_its_types(conn):
    @job
    def wait(number: int, time: timedelta):
        pass

    PACK.enqueue(conn, 1)
    replacing = wait.using(dedupe_key="42", on_duplicate="replace", require_transaction=False)
    for number, time, header in ((2, "1h", None), (3, timedelta(hours=1), "time"), (4, "1h", None)):
        replacing.enqueue(conn, number, time)
        assert written(conn) == [("pack_order", 1), ("wait", number)]
        found = conn.execute("select headers ->> 'relay.typed' from relay.outbox where kind = 'wait'")
        assert found.fetchall() == [(header,)]


def test_other_writers_meet_a_job_s_messages(conn):
    def plain(kind):
        return relay.enqueue(conn, kind, {"number": 1}, dedupe_key="42", require_transaction=False)

    assert plain("pack_order")
    assert (PACK.enqueue(conn, 3), bool(BILL.enqueue(conn, 2))) == (None, True)
    conn.execute("delete from relay.outbox where kind = 'pack_order'")
    assert (plain("bill_order"), bool(plain("other"))) == (None, True)


@pytest.mark.parametrize(("second", "is_written"), [(BILL, True), (PACK, False)])
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_writer_waits_for_an_open_transaction_with_the_key(conn, relay_database_url, second, is_written, is_shared):
    if is_shared:
        relay.enqueue(conn, "other", {}, dedupe_key="42", require_transaction=False)
    with (
        ThreadPoolExecutor() as pool,
        psycopg.connect(relay_database_url) as first,
        psycopg.connect(relay_database_url) as other,
    ):
        assert PACK.enqueue(first, 1)
        late = pool.submit(second.enqueue, other, 2)
        wait_until(lambda: conn.execute("select pg_blocking_pids(%s)", [other.info.backend_pid]).fetchone()[0])
        first.commit()
        assert bool(late.result()) == is_written


def test_writers_at_once_write_each_job_once(conn, relay_database_url):
    start = threading.Barrier(6)

    def write(one):
        with psycopg.connect(relay_database_url, autocommit=True) as own:
            start.wait()
            return sum(bool(one.using(dedupe_key=f"{n}").enqueue(own, n)) for n in range(50))

    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(write, [PACK, BILL] * 3)) == 100
    assert written(conn) == [(kind, n) for kind in ("bill_order", "pack_order") for n in range(50)]
    assert conn.execute("table relay.dedupe_locks").fetchall() == []


def test_both_jobs_return_from_the_dead(conn, outbox):
    relay.enqueue_many(conn, [PACK.prepare(1), BILL.prepare(2)], require_transaction=False)
    columns = "id, sink, shard, kind, payload, headers, message_id, attempts, dedupe_key, created_at"
    conn.execute(f"insert into relay.dead ({columns}, error) select {columns}, '' from relay.outbox".encode())
    conn.execute("delete from relay.outbox where kind = 'bill_order'")
    with closing(Database(outbox.url)) as database:
        assert count_duplicates(database, Filters()) == 1
    outbox.run_relay("dead", "requeue", "--sink", "jobs", "--yes", RELAY_DATABASE_URL=outbox.url)
    assert (written(conn), outbox.count(table="dead")) == (BOTH, 1)


def test_the_key_cancels_and_reschedules_all_its_jobs_or_one_kind(conn):
    with conn.transaction():
        relay.enqueue_many(conn, [PACK.prepare(1), BILL.prepare(2)])
        assert relay.reschedule(conn, "42", timedelta(hours=1), kind=BILL.kind)
        assert conn.execute("select kind from relay.outbox where run_at is not null").fetchall() == [("bill_order",)]
        assert [relay.cancel(conn, "42", kind=BILL.kind) for _ in range(2)] == [True, False]
        assert written(conn) == [("pack_order", 1)]
        BILL.enqueue(conn, 2)
        assert relay.cancel(conn, "42")
    assert written(conn) == []


def test_a_claimed_job_is_not_cancelled_and_does_not_keep_the_other_from_it(conn):
    with conn.transaction():
        relay.enqueue_many(conn, [PACK.prepare(1), BILL.prepare(2)])
    conn.execute(
        "insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)"
        " select gen_random_uuid(), sink, 'a worker', now(), now() + '1 h', array[id]"
        " from relay.outbox where kind = 'pack_order'"
    )
    with conn.transaction():
        assert [relay.cancel(conn, "42", kind=kind) for kind in (None, PACK.kind, BILL.kind)] == [False, False, True]
