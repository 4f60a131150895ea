"""A new event gets a new id, and a row that is only sent again keeps its id. Both paths derive the same one."""

import json
import random
from contextlib import closing
from uuid import RFC_4122

import psycopg
import pytest

from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table_locks import begin_reading
from relay.adopt.polling.rows import read_metadata
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.sql_path import OLD_HASH
from tests.harness.temporary_roles import role
from tests.integration.adopt.own_table.conftest import drain
from tests.integration.adopt.sql_path.conftest import ADD, ADOPTION, TABLE, oldest_and_newest
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import DEFAULT_VERSION, new_cluster

both_paths = pytest.mark.parametrize("path", ["sql", "python"])
BARE = {"kind": None, "kind_is": "changed", "key": None, "headers": None, "empty": None}
BY_STATUS = BARE | {"state": "status", "waiting": ["new", "retry"], "done": {"status": "sent", "sent_at": "now()"}}
STATUS_COLUMNS = "payload json default '1', status text default 'new', sent_at timestamptz"
FOREIGN_TABLE = """
create extension postgres_fdw;
create server itself foreign data wrapper postgres_fdw options (host '{host}', port '{port}', dbname '{dbname}');
create user mapping for current_user server itself options (user '{user}');
create foreign table events (id int, created_at timestamptz, payload json, status text, sent_at timestamptz)
  server itself options (table_name 'stored')
"""


def ids(outbox):
    return [message_id for (message_id,) in outbox.sql("select message_id from relay.outbox order by id")]


def send(outbox, mover, total):
    """On a slow machine, a row that is reset can lie below the scan floor until the next full scan."""
    wait_until(lambda: drain(mover) or outbox.count() >= total, timeout=60)


def send_after_each(outbox, mover, *changes):
    """Return the id that the table's only row gets after each change."""
    for total, change in enumerate(changes, 1):
        outbox.sql(change)
        send(outbox, mover, total)
    assert outbox.count() == len(changes)
    return ids(outbox)


def previewed_id(url, table="events", schema="public", **settings):
    """The message id of row 1, as `relay init` and `relay compare` read it."""
    keys = ADOPTION | settings | {"table": table, "schema": schema, "sink": None}
    adopt = json.dumps({"events": {key: value for key, value in keys.items() if value is not None}})
    loaded = load(None, {"RELAY_DATABASE_URL": url, "RELAY_ADOPT": adopt}).adopt["events"]
    with closing(Database(url, brief=True)) as database, database.transaction() as conn:
        begin_reading(conn, loaded.adapter)
        table_checks.check(conn, loaded, thorough=False)
        return read_metadata(conn, loaded, ["1"])["1"].message_id


def test_the_formula_never_changes(postgres):
    """Consumers keep the ids that they have seen."""
    with autocommit(postgres) as conn:
        conn.execute("create schema if not exists formula; drop table if exists formula.events")
        conn.execute(TABLE.replace("events", "formula.events"))
        conn.execute("insert into formula.events (key, created_at) values ('k', '2020-01-01 00:00+00')")
        found = previewed_id(postgres, schema="formula")
        conn.execute("drop schema formula cascade")
    assert found == "a46c7b47a109550187911a1b14211667"


@both_paths
def test_ids_are_valid_uuids_and_the_same_in_any_session_and_preview(outbox, start, path):
    outbox.sql(TABLE)
    outbox.sql(ADD, 50)
    previewed = previewed_id(outbox.url)
    drain(start(path=path))
    first_ids = ids(outbox)
    outbox.sql("truncate relay.outbox; update events set sent_at = null")
    ((name,),) = outbox.sql("select current_database()")
    for setting in ("timezone = 'Asia/Tokyo'", "datestyle = 'German'", "search_path = public"):
        outbox.sql(f'alter database "{name}" set {setting}')
    drain(start(path=path, time_zone="America/New_York"))
    assert (ids(outbox), first_ids[0].hex) == (first_ids, previewed)
    assert ({(one.version, one.variant) for one in first_ids}, len(set(first_ids))) == ({(5, RFC_4122)}, 50)


def test_equal_rows_of_other_tables_and_databases_get_other_ids(outbox, database_url):
    places = [(outbox.url, "public", "events"), (database_url, "public", "events"), (outbox.url, "public", "other")]
    places += [(outbox.url, "other", "events"), (outbox.url, "a.b", "c"), (outbox.url, "a", "b.c")]
    for url, schema, table in places:
        with autocommit(url) as conn:
            name = f'"{schema}"."{table}"'
            conn.execute(f'create schema if not exists "{schema}"; {TABLE.replace("events", name)}'.encode())
            conn.execute(f"insert into {name} (created_at) values ('2020-01-01')".encode())
    assert len({previewed_id(url, table, schema) for url, schema, table in places}) == len(places)


@both_paths
@pytest.mark.parametrize("change", ["drop seen_at", "alter seen_at type bigint using 1", "rename seen_at to other"])
def test_a_timestamp_that_nobody_sends_cannot_stop_the_bridge(outbox, start, path, change):
    outbox.sql(f"{TABLE}; alter table events add seen_at timestamptz")
    add = "insert into events default values"
    assert len(set(send_after_each(outbox, start(path=path), add, f"alter table events {change}; {add}"))) == 2


@both_paths
@pytest.mark.parametrize(
    "columns", ["id int primary key", "id serial primary key", "id int, at timestamp(0) default '2020-01-01'"]
)
def test_a_product_that_returns_to_an_earlier_value_gets_a_new_id(outbox, start, path, columns):
    outbox.sql(f"create table events ({columns}, payload json)")
    changes = [f"""insert into events (id, payload) values (7, '"{value}"')""" for value in "aba"]
    assert len(set(send_after_each(outbox, start(path=path, **BARE, done="delete"), *changes))) == 3


@pytest.mark.parametrize(
    ("columns", "index"),
    [
        ("product int primary key, id int generated always as (product) stored unique", "(product)"),
        ("id serial primary key, product int", "(product)"),
        ("id serial primary key, product int", "(abs(product))"),
        ("id serial primary key, product int", "(product) where product > 0"),
    ],
)
def test_an_upsert_of_an_earlier_value_gets_a_new_id(outbox, start, columns, index):
    outbox.sql(f"create table events ({columns}, created_at timestamptz default now(), {STATUS_COLUMNS})")
    outbox.sql(f"create unique index on events {index}")
    upsert = f"on conflict {index} do update set payload = excluded.payload, status = 'new'"
    changes = [f"""insert into events (product, payload) values (7, '"{value}"') {upsert}""" for value in "aba"]
    assert len(set(send_after_each(outbox, start(**BY_STATUS), *changes))) == 3


@both_paths
def test_rows_that_differ_only_in_an_id_inside_a_document_get_different_ids(outbox, start, path):
    outbox.sql("create table events (doc jsonb not null, created_at timestamptz default now())")
    outbox.sql("""insert into events (doc) values ('{"id": "1", "args": [5]}'), ('{"id": "2", "args": [5]}')""")
    drain(start(path=path, **BARE, id={"sql": "doc ->> 'id'"}, body={"sql": "doc -> 'args'"}, done="delete"))
    assert len(set(ids(outbox))) == 2


@both_paths
@pytest.mark.parametrize(
    ("postgres", "definition"),
    [
        (DEFAULT_VERSION, "create view events as select * from stored"),
        # Only Debian's PostgreSQL has postgres_fdw.
        pytest.param(15, FOREIGN_TABLE, marks=pytest.mark.long),
    ],
    ids=["view", "foreign table"],
    indirect=["postgres"],
)
def test_a_repeated_row_gets_a_new_id_if_its_table_is_hidden(outbox, start, path, definition):
    outbox.sql(f"create table stored (id serial primary key, created_at timestamptz, {STATUS_COLUMNS})")
    outbox.sql(definition.format_map(psycopg.conninfo.conninfo_to_dict(outbox.url)))
    add = "delete from stored; insert into stored (id, created_at) values (1, '2020-01-01')"
    assert len(set(send_after_each(outbox, start(path=path, **BY_STATUS), add, add))) == 2


def test_a_table_that_is_truncated_and_numbered_again_repeats_no_id(outbox, start):
    outbox.sql(f"create table events (id serial primary key, {STATUS_COLUMNS})")
    add = "insert into events default values"
    assert len(set(send_after_each(outbox, start(**BY_STATUS), add, f"truncate events restart identity; {add}"))) == 2


@pytest.mark.parametrize("change", ["status = 'retry'", """status = 'new', plan = '{"at": "2021-01-01Z"}'"""])
def test_another_value_that_the_condition_reads_gives_a_new_id(outbox, start, change):
    outbox.sql(
        f"create table events (id serial primary key, at timestamptz default now(), plan jsonb, {STATUS_COLUMNS})"
    )
    mover = start(**BY_STATUS, where="(plan ->> 'at')::timestamptz <= now()")
    changes = ["""insert into events (plan) values ('{"at": "2020-01-01Z"}')""", f"update events set {change}"]
    assert len(set(send_after_each(outbox, mover, *changes))) == 2


def test_a_computed_column_that_fails_cannot_stop_the_bridge(outbox, start):
    outbox.sql(f"{TABLE}; alter table events add ratio int generated always as (1 / (id - 1)) virtual")
    outbox.sql(ADD, 2)
    drain(start())
    assert len(set(ids(outbox))) == 2


def test_the_id_follows_the_body_that_the_file_has_now(outbox, start):
    outbox.sql(f"{TABLE}; alter table events add args jsonb")
    mover = start(body="args")
    changes = ["insert into events (args) values ('1')", "update events set args = '2', sent_at = null"]
    assert len(set(send_after_each(outbox, mover, *changes))) == 2


@both_paths
@pytest.mark.parametrize("created_at", ["", ", created_at timestamptz default now()"])
def test_a_row_whose_status_alone_is_reset_keeps_its_id(outbox, start, path, created_at):
    outbox.sql(f"create table events (id bigserial primary key, attempts int default 0, {STATUS_COLUMNS}{created_at})")
    mover = start(path=path, **BY_STATUS | {"done": BY_STATUS["done"] | {"attempts": {"sql": "attempts + 1"}}})
    changes = ["insert into events default values", "update events set status = 'new'"]
    changes += ["alter table events add note text; update events set status = 'new'"]
    assert len(set(send_after_each(outbox, mover, *changes))) == 1


@pytest.mark.parametrize(
    ("column", "new_value", "condition"),
    [
        ("updated_at timestamptz", "now()", None),
        ("atualizado_em timestamptz", "now()", None),
        ("lock_version int default 0", "lock_version + 1", None),
        ("etag text", "gen_random_uuid()", None),
        ("delivered_at timestamptz", "now()", "delivered_at is null or delivered_at < now()"),
    ],
)
def test_a_change_time_or_a_version_counts_although_done_writes_it(outbox, start, column, new_value, condition):
    outbox.sql(f"create table events (id serial primary key, at timestamptz default now(), {column}, {STATUS_COLUMNS})")
    done = BY_STATUS["done"] | {column.split()[0]: {"sql": new_value}}
    changes = ["insert into events default values", *["update events set status = 'new'"] * 2]
    assert len(set(send_after_each(outbox, start(**BY_STATUS | {"done": done, "where": condition}), *changes))) == 3


@pytest.mark.parametrize(
    "settings",
    [{}, {"run_at": "processed_at", "done": {"status": "sent", "processed_at": "null()"}}],
    ids=["done does not write it", "it is the due time"],
)
def test_a_time_with_the_name_of_a_mark_counts_if_the_application_sets_it(outbox, start, settings):
    times = "at timestamptz default now(), processed_at timestamptz default now()"
    outbox.sql(f"create table events (id serial primary key, {times}, {STATUS_COLUMNS})")
    changes = ["insert into events default values", "update events set status = 'new', processed_at = now()"]
    assert len(set(send_after_each(outbox, start(**BY_STATUS | settings), *changes))) == 2


@pytest.mark.parametrize("column", ["uuid", "text not null default ''"])
def test_equal_messages_whose_rows_lack_their_own_id_get_different_ids(outbox, start, column):
    outbox.sql(f"{TABLE}; alter table events add event_id {column}")
    changes = ["insert into events default values"] * 2
    changes.append("update events set sent_at = null, created_at = now() where id = 1")
    assert len(set(send_after_each(outbox, start(message_id="event_id"), *changes))) == 3


@pytest.mark.parametrize("column", ["t", "overlay", "j", "own_id", "row_facts"])
def test_no_name_of_a_column_confuses_it(outbox, start, column):
    outbox.sql(f'{TABLE}; alter table events add "{column}" integer default 1')
    outbox.sql(ADD, 2)
    mover = start()
    drain(mover)
    assert (len(set(ids(outbox))), mover.paths) == (2, {"sql": 2})


def test_a_restart_changes_only_the_id_of_a_row_without_a_time():
    tables = {
        "timed": "id serial primary key, at timestamptz default now()",
        "keyed": "id int primary key default 1, at timestamptz default now()",
        "timeless": "id serial primary key, at timestamptz",
    }

    def read_ids():
        return [previewed_id(cluster.url(), table, **BY_STATUS) for table in tables]

    with new_cluster() as cluster:
        with cluster.run(), autocommit(cluster.url()) as conn:
            for table, columns in tables.items():
                conn.execute(f"create table {table} ({columns}, {STATUS_COLUMNS}); insert into {table} default values")
            before = read_ids()
        with cluster.run():
            assert [first == second for first, second in zip(before, read_ids(), strict=True)] == [True, True, False]


def test_a_document_that_is_not_sent_is_not_read(outbox, start):
    outbox.sql(f"{TABLE}; alter table events add file bytea, alter file set storage external")
    outbox.sql("insert into events (file) values (repeat('x', 1000000)::bytea)")
    outbox.sql("select pg_stat_reset()")
    mover = start()
    toast_reads = """select pg_stat_get_numscans(indexrelid) + pg_stat_get_xact_numscans(indexrelid)
                       from pg_index, pg_class c where indrelid = reltoastrelid and relname = 'events'"""
    drain(mover)
    assert (outbox.count(), mover.database.query(toast_reads)) == (1, [(0,)])


def test_a_role_that_may_read_only_some_columns_derives_ids(outbox, start):
    outbox.sql("create table events (id int primary key, payload json default '1', secret text, sent_at timestamptz)")
    with role(outbox.url, "bridge_", "login in role relay_worker") as url:
        name = psycopg.conninfo.conninfo_to_dict(url)["user"]
        outbox.sql(f"grant select (id, payload, sent_at), update (sent_at) on events to {name}")
        mover = start(url, **BARE | {"empty": ["sent_at"]})
        changes = ["insert into events (id) values (1)", "update events set sent_at = null"]
        assert len(set(send_after_each(outbox, mover, *changes))) == 2
        mover.database.close()


@both_paths
@pytest.mark.parametrize("zone", [None, "Asia/Tokyo"])
def test_the_hash_of_an_earlier_release_still_gives_its_ids(outbox, start, path, zone):
    outbox.sql(TABLE)
    outbox.sql(ADD, 1)
    with psycopg.connect(outbox.url, options="-c search_path=pg_catalog -c timezone=UTC") as conn:
        ((expected,),) = conn.execute(f"select ({OLD_HASH})::uuid from public.events t".encode())
    drain(start(path=path, message_id={"sql": OLD_HASH}, time_zone=zone))
    assert ids(outbox) == [expected]


KEYS = ["id bigserial primary key", "id uuid primary key default gen_random_uuid()", "id int primary key"]
TIMES = ["", ", created_at timestamptz default now()", ", day timestamp(0) default '2020-01-01'"]


@oldest_and_newest
@pytest.mark.usefixtures("no_pauses")
@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 60))])
def test_different_events_get_different_ids(outbox, start, seed):
    """An application writes few distinct values in every way that its table allows. Two relays take turns."""
    chance = random.Random(seed)
    key = KEYS[seed % len(KEYS)]
    version = chance.choice(["updated_at timestamptz default now()", "version int default 0", "note text"])
    body_type = chance.choice(["json", "jsonb", "text"])
    outbox.sql(f"""create table events ({key}, {version}, payload {body_type}, status text default 'new',
                                        sent_at timestamptz{chance.choice(TIMES)})""")
    settings = BY_STATUS | chance.choice([{}, {"done": "delete"}])
    movers = [start(path=path, **settings) for path in ("sql", "python")]
    touch = {"updated_at": ", updated_at = now()", "version": ", version = events.version + 1"}.get(
        version.split()[0], ""
    )
    events = 0
    for _ in range(25):
        value = f"'{chance.randrange(2)}'"
        change = f"payload = {value}, status = 'new'{touch}"
        if "int primary" in key:
            write = f"""insert into events (id, payload) values ({chance.randrange(2)}, {value})
                            on conflict (id) do update set {change}"""
        elif touch and chance.random() < 0.5:
            write = f"update events set {change} where id = (select id from events limit 1)"
        else:
            write = f"insert into events (payload) values ({value})"
        events += len(outbox.sql(f"{write} returning 1"))
        send(outbox, chance.choice(movers), events)
        if chance.random() < 0.2:
            outbox.sql("delete from events")
    assert len(set(ids(outbox))) == outbox.count() == events
