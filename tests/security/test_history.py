"""A history holds payloads, and its tables are made and dropped with the rights of the schema's owner."""

from __future__ import annotations

from contextlib import suppress

import psycopg
import pytest

from tests.security.roles import World

BATCH = """
insert into relay.history_batches (sink, claimed_at, delivered_at, worker, bytes, ids, message_ids, kinds, keys,
                                   payloads, bodies, headers, max_attempts, created_ats, transactions)
values (%s, now(), now() - interval '3 days', '', 0, '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}', '{}')
"""
MAKE_DAY = "select relay.make_history_table(%s, (now() at time zone 'UTC')::date - 3)"
DAYS = "select inhrelid::regclass::text from pg_inherits where inhparent = 'relay.history_batches'::regclass"


def test_a_writer_reaches_neither_history_nor_replays(world: World) -> None:
    world.owner.execute(MAKE_DAY, ["a"])
    ((day,),) = world.rows(DAYS)
    tables = ("relay.history", "relay.history_batches", day, "relay.replays")
    with world.connect("writer") as conn:
        for text in (*(f"select from {table}" for table in tables), "select relay.keep_history()"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                conn.execute(text.encode())


def test_a_worker_gets_no_code_run_and_no_other_table_dropped(world: World) -> None:
    own = f"{world.names['worker']}.history_20000101_a_ca978112"
    sink = "x\"'); create table public.owned (); --"
    world.owner.execute(MAKE_DAY, [sink])
    with world.connect("worker") as conn:
        conn.execute(BATCH, [sink])
        conn.execute(BATCH, [f"{sink} without a table"])
        ((day,),) = world.rows(DAYS)
        for text in (
            f"drop table {day}",
            f"create table {own} () inherits (relay.history_batches)",
            "select relay.make_history_table('a', current_date)",
        ):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                conn.execute(text.encode())
        world.owner.execute("create table relay.history_20000101_of_somebody ()")
        assert [conn.execute("select relay.keep_history()").fetchone() for _ in range(2)] == [(True,), (False,)]
    assert world.rows(DAYS) == []
    left = "select to_regclass('public.owned'), to_regclass('relay.history_20000101_of_somebody') is not null"
    assert world.rows(left) == [(None, True)]


def test_a_worker_cannot_take_the_name_of_a_day(world: World) -> None:
    """A day before Christ would have the name of a day to come, and refuse all of its batches."""
    with world.connect("worker") as conn, suppress(psycopg.errors.CheckViolation):
        conn.execute(BATCH.replace("now() - interval '3 days'", "'2096-01-01 12:00Z BC'").encode(), ["a"])
    world.owner.execute(BATCH.replace("now() - interval '3 days'", "'2096-01-01 12:00Z'").encode(), ["a"])
    assert world.rows("select count(*) from relay.history_batches") == [(1,)]
