"""The row hash has the guarantees of the ids that Python derives."""

from uuid import RFC_4122

import psycopg
import pytest

from relay.adopt.libraries.custom_table.message_ids import RowHash, with_mark
from tests.harness.sql_path import ROW_HASH
from tests.integration.adopt.own_table.conftest import drain
from tests.integration.adopt.sql_path.conftest import ADD, TABLE
from tests.servers.postgres import new_cluster, new_database

IDS = "select message_id from relay.outbox order by id"
ROW = "insert into {} (id, kind, key, payload, created_at) values (1, 'ab', 'c', '1', '2020-01-01 00:00+00')"


def hash_in(url, table, *statements, sql=ROW_HASH):
    with psycopg.connect(url) as conn:
        for text in ("set search_path = pg_catalog; set timezone = 'UTC'", *statements):
            conn.execute(text.encode())
        ((value,),) = conn.execute(f"select {sql} from {table} t".encode())
        conn.rollback()
    return value


def created(table):
    return f"{TABLE.replace('events', table)}; {ROW.format(table)}"


def test_the_text_and_the_values_never_change(postgres):
    """Users' files contain the text, and their brokers the values."""
    assert with_mark(ROW_HASH) == (
        "overlay(md5((current_database(), pg_typeof(case when false then t.* end), "
        "coalesce(created_at, pg_postmaster_start_time()), id, kind, payload)::text) placing '30008' from 13) "
        "/* move in SQL */"
    )
    assert hash_in(postgres, "public.events", created("public.events")) == "eb1b4992221730008769ac21e54f029c"


def test_ids_are_valid_uuids_and_the_same_after_a_second_move(outbox, start):
    outbox.sql(TABLE)
    outbox.sql(ADD, 50)
    drain(start())
    first_ids = outbox.sql(IDS)
    outbox.sql("truncate relay.outbox; update events set sent_at = null")
    ((name,),) = outbox.sql("select current_database()")
    for setting in ("timezone = 'Asia/Tokyo'", "datestyle = 'German'", "search_path = public"):
        outbox.sql(f'alter database "{name}" set {setting}')
    drain(start())
    assert outbox.sql(IDS) == first_ids
    assert {(one.version, one.variant) for (one,) in first_ids} == {(3, RFC_4122)}
    assert len(set(first_ids)) == 50


def test_the_database_the_schema_the_table_and_each_value_count(postgres, database_url):
    events = created("public.events")
    changes = ["id = 2", "kind = 'a', payload = '\"b\"'", "kind = null", "kind = ''", "kind = 'ab,1', payload = null"]
    changes += ["payload = '2'", "created_at = created_at + '1 us'"]
    with new_database(postgres) as other_url:
        hashes = [hash_in(url, "public.events", events) for url in (database_url, other_url)]
    hashes += [hash_in(database_url, "public.events", events, f"update public.events set {one}") for one in changes]
    for schema, name in (("other", "events"), ("public", "other"), ('"a.b"', "c"), ("a", '"b.c"')):
        table = f"{schema}.{name}"
        hashes.append(hash_in(database_url, table, f"create schema if not exists {schema}", created(table)))
    assert len(set(hashes)) == len(hashes)


@pytest.mark.parametrize("column", ["t", "overlay", "md5"])
def test_no_name_of_a_column_confuses_it(outbox, start, column):
    outbox.sql(f'{TABLE}; alter table events add "{column}" integer default 1')
    outbox.sql(ADD, 2)
    mover = start()
    drain(mover)
    assert (len(set(outbox.sql(IDS))), mover.paths) == (2, {"sql": 2})


def test_only_a_row_without_a_time_gets_another_id_after_a_restart():
    table = "create table public.events (id integer, at timestamptz); insert into public.events values (1, {})"
    sql = RowHash(["at"], ["id"]).sql

    def hashes():
        with cluster.run():
            times = ("null", "'2020-01-01'")
            return [hash_in(cluster.url(), "public.events", table.format(time), sql=sql) for time in times]

    with new_cluster() as cluster:
        assert [before == after for before, after in zip(hashes(), hashes(), strict=True)] == [False, True]


def test_columns_that_are_not_sent_are_neither_hashed_nor_read(outbox):
    outbox.sql(f"{created('public.events')}; alter table events add file bytea, alter file set storage external")
    before = hash_in(outbox.url, "public.events")
    outbox.sql("update events set key = 'other', file = repeat('x', 1000000)::bytea")
    toast_reads = "select pg_stat_get_xact_numscans(indexrelid) from pg_index, pg_class c"
    with psycopg.connect(outbox.url) as conn:
        conn.execute(f"select {ROW_HASH} from events t".encode())
        assert conn.execute(f"{toast_reads} where indrelid = reltoastrelid and relname = 'events'").fetchall() == [(0,)]
    assert hash_in(outbox.url, "public.events") == before


@pytest.mark.parametrize("times", [[], ["a"], ["a", '"B, ""c"""', "d"]])
@pytest.mark.parametrize(
    "contents", [["id"], ['"Id"', '"x)"'], ["'a, b'", "(f(t.end, t.end, t.end) -- a, b\n)", "array[1, 2]"]]
)
def test_only_the_exact_text_is_a_row_hash(times, contents):
    row_hash = RowHash(times, contents)
    assert RowHash.parse(row_hash.sql) == row_hash
    assert RowHash.parse(row_hash.sql.replace("time()", "time())")) is None
    assert RowHash.parse(RowHash(times, ["a)::text || (b"]).sql) is None


def test_each_timestamp_counts(database_url):
    table = "create table public.events (id integer, a timestamptz, b timestamp); insert into public.events values "
    rows = ["(1, '2020-01-01', null)", "(1, '2020-01-01', '2020-01-02')", "(1, '2020-01-03', '2020-01-02')"]
    sql = RowHash(["a", "b"], ["id"]).sql
    assert len({hash_in(database_url, "public.events", table + row, sql=sql) for row in rows}) == 3
