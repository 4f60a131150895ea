"""An application asks for a job's state by its id."""

from datetime import UTC, datetime, timedelta
from uuid import uuid4

import psycopg
import pytest
from asgiref.sync import sync_to_async
from django.db import connections

import relay
from relay import InvalidMessage, JobState, ajob_state, job_state
from relay.write.connections import is_django, resolve
from tests.harness.consuming import FOLDER, Broker, Shop, new_broker
from tests.harness.each_writer import is_asynchronous, with_writer
from tests.harness.writers import settled
from tests.servers.base import wait_until

__all__ = ["with_writer"]  # fixtures

LATER = datetime(2099, 1, 31, tzinfo=UTC)


@pytest.fixture
def conn(outbox):
    with psycopg.connect(outbox.url, autocommit=True) as connection:
        connection.execute("set role relay_writer")
        yield connection


def enqueue(conn, payload, **options):
    return relay.enqueue(conn, "work", payload, require_transaction=False, **options)


def test_every_connection_can_ask(with_writer):
    async def work(writer):
        ask = ajob_state if is_asynchronous(writer) else job_state
        async with writer.transaction():
            later = await settled(relay.enqueue(writer.conn, "work", {}, run_at=LATER, sink="a"))
        assert await settled(ask(writer.conn, later)) == JobState("scheduled", 0, LATER, {"a": "scheduled"})
        if is_django(writer.conn):
            assert (await ajob_state(resolve(writer.conn).alias, later)).state == "scheduled"
            await sync_to_async(connections.close_all)()  # Its thread outlives this test's database.

    with_writer(work)


def test_a_writer_follows_jobs_through_their_states(outbox, conn):
    shop = Shop(outbox, Broker("table", {}, None), history="1d", backoff={"base": "1h", "max": "1h"})
    shop.sinks |= {"forgetful": shop.local, "broker": {"history": "1d"}}
    outbox.configure(shop.sinks)
    outbox.environment[FOLDER] = str(outbox.folder)
    ids = {
        "running": enqueue(conn, {"until": "over"}, dedupe_key="written by the SQL function"),
        "done": enqueue(conn, {}),
        "dead": enqueue(conn, {"rejects": True}, sink="billing,broker"),
        "retrying": enqueue(conn, {"fails": 1000}),
        "expired": enqueue(conn, {}, expires_at=timedelta(0)),
        "scheduled": enqueue(conn, {}, run_at=LATER),
        "waiting": enqueue(conn, {}, sink="billing,unserved"),
        "sent": enqueue(conn, {}, sink="broker"),
        "unknown": enqueue(conn, {}, sink="forgetful"),
    }
    assert job_state(conn, str(ids["done"])) == JobState("waiting", sinks={"billing": "waiting"})
    with outbox.relay():
        wait_until(lambda: all(job_state(conn, one).state == state for state, one in ids.items()))
        wait_until(lambda: job_state(conn, ids["dead"]).sinks == {"billing": "dead", "broker": "sent"})
        assert job_state(conn, ids["retrying"]).attempts >= 1
        shop.touch("over")
        wait_until(lambda: job_state(conn, ids["running"]).state == "done")
        event = relay.publish(conn, "work", {}, require_transaction=False)
        wait_until(lambda: job_state(conn, event).state == "done")
    assert (job_state(conn, ids["done"]).state, job_state(conn, uuid4())) == ("done", JobState("unknown"))


@pytest.mark.long
def test_a_job_behind_a_broker(request, outbox, conn):
    shop = Shop(outbox, new_broker(request, "redis"), orders={"history": "1d"})
    long, dying = enqueue(conn, {"until": "over"}), enqueue(conn, {"rejects": True})
    with outbox.relay():
        wait_until(lambda: job_state(conn, long).sinks == {"orders": "sent", "billing": "running"})
        wait_until(lambda: job_state(conn, dying).sinks == {"orders": "sent", "billing": "dead"})
        shop.touch("over")
        shop.wait_until_finished()
    assert job_state(conn, dying).sinks["orders"] == "sent"


def test_a_job_is_found_by_index_among_many(outbox, conn):
    outbox.configure(history="1d")
    many = "select relay.enqueue('work', '1') from generate_series(1, 3000)"
    history = """
        insert into relay.history_batches (sink, claimed_at, worker, bytes, ids, message_ids, kinds, keys, payloads,
                                           bodies, headers, max_attempts, created_ats, transactions)
        select sink, now(), '', 0, array[id], array[message_id], '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}'
          from relay.outbox"""
    dead = """
        insert into relay.dead (id, sink, shard, kind, payload, message_id, attempts, error, created_at)
        select id, sink, shard, kind, payload, message_id, 1, '', created_at from relay.outbox"""
    for text in (many, history, dead):
        outbox.sql(text)
    # A day of an earlier release has no index.
    [(old,)] = outbox.sql("select relay.make_history_table('main', current_date - 5)")
    outbox.sql(f"drop index relay.{old.replace('history', 'job_ids')}")
    outbox.sql(
        history.replace("sink, claimed_at,", "delivered_at, sink, claimed_at,").replace(
            "select ", "select now() - interval '5 days', "
        )
    )
    last = enqueue(conn, {})
    with conn.transaction():
        assert job_state(conn, last).state == "waiting"
        read = "select sum(seq_tup_read + coalesce(idx_tup_fetch, 0)) from pg_stat_xact_user_tables"
        assert conn.execute(read).fetchone()[0] < 100


@pytest.mark.parametrize("given", [None, "42", 42])
def test_what_is_no_id_is_refused(given):
    with pytest.raises(InvalidMessage, match="message_id"):
        job_state(None, given)
