"""Which version a schema has, and which relays may run on it."""

import json
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from relay import migrate
from relay.basics.statements import folder, statement
from relay.database import schema
from relay.database.connection import Database
from relay.database.migrations import OLDEST_SCHEMA, installed_version, migrations, script
from relay.errors import ActionRequired
from tests.harness.command import SINKS, Command
from tests.harness.facts import Facts
from tests.harness.old_schemas import LAST, old_schema
from tests.servers.base import autocommit, wait_until

NEWEST = migrations()[-1].version
TRUNCATE_ALL = """
do $$ begin
  execute (select 'truncate ' || string_agg(oid::regclass::text, ', ') || ' restart identity'
             from pg_class where relnamespace = 'relay'::regnamespace and relkind in ('r', 'p'));
end $$
"""
RELAY = """
insert into relay.relays (worker, host, version, schema_version, seen_at) values (%s, %s, %s, %s, now() - %s::interval)
"""
TOKEN_OF_SCHEMA_2 = "0badcafe-0000-8000-8000-01a2a7a0c800"
"""It ends with a time in October 2026."""


def version_of(conn):
    return installed_version(lambda sql: conn.execute(sql).fetchall())


@pytest.mark.parametrize("version", [2, 20, 21, LAST])
def test_a_version_is_told_with_and_without_its_rows(database_url, version):
    with psycopg.connect(database_url) as conn:
        conn.execute(old_schema(version))
        assert version_of(conn) == version
        conn.execute("truncate relay.migrations")
        assert version_of(conn) == version


def test_a_test_cleaner_may_truncate_every_table(relay_database_url, tmp_path):
    relay = Command(relay_database_url, tmp_path)
    relay.configure(SINKS)
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute(TRUNCATE_ALL)
        with conn.transaction():
            assert migrate(conn) == []
        relay("apply")
        conn.execute("select relay.publish('order.made', '1')")
        assert conn.execute("select sink from relay.outbox").fetchall() == [("orders",)]
        assert relay("migrate") == f'schema "relay" is up to date: version {NEWEST}\n'
        versions = conn.execute("select version, relay.schema_version() from relay.migrations").fetchall()
        assert versions == [(OLDEST_SCHEMA, NEWEST)]


def test_a_later_compatible_schema_is_used_and_left_alone(relay_database_url, tmp_path):
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("create function relay.later() returns int return 1")
        conn.execute(statement("database/migrate/record_version").format(version=NEWEST + 1).encode())
        with closing(Database(relay_database_url)) as database:
            schema.check_version(database)
        relay = Command(relay_database_url, tmp_path)
        for check in ([], ["--check"]):
            said = relay("migrate", *check)
            assert ("newer" in said, "up to date" in said, said.split()[-1]) == (True, False, str(NEWEST + 1))
            assert json.loads(relay("migrate", "--json", *check)) == {
                "version": NEWEST + 1,
                "applied": [],
                "newer": True,
            }
        for files in (migrations(), migrations()[-1:], []):
            conn.execute(script(files).encode())
        assert version_of(conn) == NEWEST + 1
        assert conn.execute("select has_function_privilege('public', 'relay.later()', 'execute')").fetchone() == (True,)


def test_a_script_refuses_another_version(database_url):
    with autocommit(database_url) as conn:
        conn.execute(old_schema(45))
        for after in (0, 43, 47):
            with pytest.raises(psycopg.errors.RaiseException, match=r"(?s)has version 45.*--after 45"):
                conn.execute(script(migrations()[after:]).encode())
        assert version_of(conn) == 45


@pytest.mark.parametrize("how", ["command", "script"])
def test_an_upgrade_waits_until_the_old_relays_have_stopped(database_url, how):
    with autocommit(database_url) as conn, closing(Database(database_url)) as database:

        def upgrade():
            return schema.migrate(database) if how == "command" else database.run(script(migrations()[LAST:]))

        conn.execute(old_schema(LAST))
        conn.execute(RELAY, ["a", "current", "1.25.2", OLDEST_SCHEMA, "0 s"])
        conn.execute(RELAY, ["b", "gone", "1.19.1", 47, "1 min"])
        conn.execute(RELAY, ["c", "web-1", "1.23.3", OLDEST_SCHEMA - 1, "-1 h"])
        conn.execute(RELAY, ["d", "web-2", "0.1.0", None, "-1 h"])
        with pytest.raises(ActionRequired) as refusal:
            upgrade()
        assert str(refusal.value) == Facts("1.24 ... changed: web-1 (1.23.3), web-2 (0.1.0). Stop ... 1.25.2")
        assert version_of(conn) == LAST
        conn.execute("delete from relay.relays where host like 'web-%'")
        upgrade()
        assert version_of(conn) == NEWEST


def test_an_old_relay_counts_between_two_of_its_reports(database_url):
    """It reports every ten seconds. The report and the script are sent together, so that no time passes."""
    report = "insert into relay.relays (worker, schema_version, seen_at) values ('web-1', 47, now() - interval '11 s')"
    with autocommit(database_url) as conn:
        conn.execute(old_schema(LAST))
        with pytest.raises(psycopg.errors.RaiseException, match="web-1"):
            conn.execute(f"{report};\n{script(migrations()[LAST:])}".encode())


def test_an_old_relay_that_starts_while_the_upgrade_waits_for_a_lock_is_noticed(database_url):
    with autocommit(database_url) as conn, closing(Database(database_url)) as database, ThreadPoolExecutor(1) as pool:
        conn.execute(old_schema(LAST))
        with conn.transaction():
            conn.execute("lock relay.claims in row exclusive mode")
            upgrade = pool.submit(schema.migrate, database)
            is_awaited = "select from pg_locks where pg_backend_pid() = any(pg_blocking_pids(pid))"
            wait_until(lambda: conn.execute(is_awaited).rowcount)
            conn.execute(RELAY, ["a", "web-1", "1.23.3", OLDEST_SCHEMA - 1, "-1 h"])
        with pytest.raises(ActionRequired, match="web-1"):
            upgrade.result()
        assert version_of(conn) == LAST


@pytest.mark.parametrize("table", ["claims", "outbox", "dead"])
def test_a_kafka_token_of_schema_2_stops_a_later_upgrade_too(database_url, table):
    rows = {
        "claims": "(sink, token, worker, claimed_at, locked_until, ids) values (%s, %s, 'w', now(), now(), '{1}')",
        "outbox": "(sink, prior_tokens, kind, payload) values (%s, array[%s::uuid], 'a', '1')",
        "dead": "(sink, prior_tokens, id, shard, kind, message_id, attempts, error, created_at) values"
        " (%s, array[%s::uuid], nextval('relay.outbox_id_seq'), 0, 'a', gen_random_uuid(), 1, 'no', now())",
    }
    tokens = {
        "old": TOKEN_OF_SCHEMA_2,
        "current": "0badcafe-0000-8000-8000-00000abc0001",
        "redis": TOKEN_OF_SCHEMA_2.replace("-8000-", "-4000-", 1),
    }
    with autocommit(database_url) as conn, closing(Database(database_url)) as database:
        conn.execute(old_schema(LAST))
        conn.execute("create function relay.publish_v1() returns uuid return null::uuid")  # It has had schema 2.
        conn.cursor().executemany(f"insert into relay.{table} {rows[table]}", tokens.items())
        with pytest.raises(ActionRequired, match=r"changed: old\. .*relay run --drain"):
            schema.migrate(database)
        conn.execute(f"delete from relay.{table} where sink = 'old'")
        assert schema.migrate(database) == migrations()[LAST:]


def test_without_a_sign_of_schema_2_its_token_is_told_from_a_later_one_that_ends_alike(database_url):
    claim = "insert into relay.claims (sink, token, worker, claimed_at, locked_until, ids) values"
    tokens = {"old": TOKEN_OF_SCHEMA_2.replace("-8000-01", "-805a-01"), "current": TOKEN_OF_SCHEMA_2}
    with autocommit(database_url) as conn, closing(Database(database_url)) as database:
        conn.execute(old_schema(LAST))
        conn.cursor().executemany(f"{claim} (%s, %s, 'w', now(), now(), '{{1}}')", tokens.items())
        with pytest.raises(ActionRequired, match=r"changed: old\. "):
            schema.migrate(database)


def test_the_ledger_of_a_running_cutover_keeps_its_keys(database_url):
    has_key = "select from pg_index where indrelid = 'relay.ledger_default'::regclass and indisprimary"
    with autocommit(database_url) as conn:
        conn.execute(old_schema(43))
        conn.execute("create table relay.ledger_default partition of relay.ledger default")
        conn.execute(script(migrations()[43:]).encode())
        assert conn.execute(has_key).rowcount == 1


def test_each_function_has_one_copy(relay_database_url):
    text = "".join(file.read_text() for file in folder().rglob("*.sql"))
    written = Counter(re.findall(r"create (?:or replace )?function relay\.(\w+)", text))
    with psycopg.connect(relay_database_url) as conn:
        names = conn.execute("select proname from pg_proc where pronamespace = 'relay'::regnamespace")
        installed = Counter(name for (name,) in names)
    # These hold data, which an upgrade has to keep.
    assert written == installed + Counter(keyless_tables=1, unnamed_headers=2)


def test_an_object_that_is_in_the_way_is_named(relay_database_url):
    with closing(Database(relay_database_url)) as database:
        database.run("create view public.report as select kind from relay.dead")
        with pytest.raises(Exception, match=r"view public\.report depends on column kind"):
            database.run("alter table relay.dead drop column kind")
