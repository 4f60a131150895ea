"""The row hash has the guarantees of the ids that Python derives."""

from uuid import RFC_4122

import psycopg
import pytest

from relay.adopt.libraries.custom_table.message_ids import SERVER_START, row_hash, with_mark
from tests.integration.adopt.own_table.conftest import drain
from tests.integration.adopt.sql_path.conftest import ADD, TABLE
from tests.servers.postgres import new_cluster, new_database

IDS = "select message_id from relay.outbox order by id"
ROW = "insert into {} (id, kind, key, payload, created_at) values (1, 'ab', 'c', '1', '2020-01-01 00:00+00')"


def hash_in(url, table, *statements, salt=None):
    with psycopg.connect(url) as conn:
        for text in ("set search_path = pg_catalog; set timezone = 'UTC'", *statements):
            conn.execute(text.encode())
        ((value,),) = conn.execute(f"select {row_hash(salt)} from {table} t".encode())
        conn.rollback()
    return value


def created(table):
    return f"{TABLE.replace('events', table)}; {ROW.format(table)}"


def test_the_text_and_the_values_never_change(postgres):
    """Users' files contain the text, and their brokers the values."""
    text = "overlay(md5((current_database(), pg_typeof(t.*), t.*)::text) placing '30008' from 13) /* move in SQL */"
    assert with_mark(row_hash()) == text
    assert hash_in(postgres, "public.events", created("public.events")) == "ce77c3e3d13d30008e0b063e7db4cf90"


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
    changes = ["id = 2", "kind = 'a', key = 'bc'", "kind = 'ab,c', key = null", "key = null", "key = ''"]
    changes += ["payload = '2'", "headers = '{}'", "created_at = created_at + '1 us'"]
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
    salt = f"coalesce(at, {SERVER_START})"

    def hashes():
        with cluster.run():
            times = ("null", "'2020-01-01'")
            return [hash_in(cluster.url(), "public.events", table.format(time), salt=salt) for time in times]

    with new_cluster() as cluster:
        assert [before == after for before, after in zip(hashes(), hashes(), strict=True)] == [False, True]
