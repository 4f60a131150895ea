"""Other people's database tools: migration services, event triggers, libpq's settings, and poolers."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from psycopg.conninfo import make_conninfo
from psycopg.sql import Literal

from relay.basics.statements import statement
from relay.database import schema
from relay.database.connection import Database
from relay.doctor.connection import notifications
from tests.harness.cutover import Cutover
from tests.harness.database_moves import clusters, execute, run
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import free_port, wait_until
from tests.servers.pgbouncer import run_pgbouncer
from tests.servers.postgres import migrate

TABLES = """
select string_agg(c.oid::regclass::text, ', ') from pg_class c
 where c.relnamespace = 'relay'::regnamespace and c.relkind = 'r'
   and exists (select from pg_constraint k where k.conrelid = c.oid and k.contype = 'p') = %s
"""
EVENT_TRIGGER = """
create table public.ddl_log (tag text);
create function public.log_ddl() returns event_trigger language plpgsql as $$ begin {body}; end $$;
create event trigger log_ddl on ddl_command_end execute function public.log_ddl()
"""
UNQUALIFIED = "insert into ddl_log values (tg_tag)"
"""It works with the usual search_path, and so for everybody but the relay."""
DAILY_TABLES = r"""
select inhrelid::regclass::text from pg_inherits
 where inhrelid::regclass::text ~ '^relay\.(history|ledger)_\d(?!.*pkey)'
"""


@pytest.mark.long
def test_a_service_that_needs_primary_keys_copies_no_delivered_message(tmp_path):
    """Such a service passes on only the inserts of a table without a primary key."""
    broker = ScriptedBroker(tmp_path)
    with clusters() as (old, new):
        migrate(old.url())
        before, after = (Outbox(cluster.url(), tmp_path, broker) for cluster in (old, new))
        before.configure()
        assert before.run_relay("replication", "prepare").returncode == 0
        run("pg_dump", "--schema-only", "--no-acl", "-f", tmp_path / "schema.sql", old.url(), version=16)
        run("psql", "-q", "-v", "ON_ERROR_STOP=1", "-f", tmp_path / "schema.sql", new.url())
        for name, has_key, changes in (("keyed", True, "insert, update, delete"), ("keyless", False, "insert")):
            ((tables,),) = before.sql(TABLES, has_key)
            before.sql(f"create publication {name} {f'for table {tables}' * bool(tables)} with (publish = '{changes}')")
        execute(new.url(), f"create subscription copy connection '{old.url()}' publication keyed, keyless")
        wait_until(lambda: not after.sql("select from pg_subscription_rel where srsubstate <> 'r'"), timeout=60)
        before.insert(1000)
        assert before.run_relay("run", "--drain").returncode == 0
        [waiting] = before.insert()
        wait_until(lambda: after.count("id = %s", waiting), timeout=60)
        assert after.count() == 1
        execute(new.url(), "drop subscription copy")


def test_a_preparation_without_a_primary_key_is_completed_and_undone(outbox):
    outbox.configure()
    outbox.sql("create unique index outbox_replication on relay.outbox (created_at, id, sink)")
    outbox.sql("alter table relay.outbox replica identity using index outbox_replication")
    for step, keyless in (("prepare", None), ("prepare", None), ("finish", "relay.outbox"), ("finish", "relay.outbox")):
        assert outbox.run_relay("replication", step).returncode == 0
        assert outbox.sql(TABLES, False) == [(keyless,)]
        assert outbox.sql("select relay.is_replicating()") == [(step == "prepare",)]


@pytest.mark.one_case
@pytest.mark.parametrize("body", [UNQUALIFIED, "raise insufficient_privilege", "raise check_violation"])
def test_an_event_trigger_that_fails_stops_no_sink_and_is_named(outbox, body):
    cutover = Cutover(outbox, {"history": "1d"})
    outbox.insert()
    cutover.drain()
    # As if days had passed: no table is there for today, and one is overdue.
    recent = outbox.sql(DAILY_TABLES)
    outbox.sql("select relay.make_history_table('main', (now() at time zone 'UTC')::date - 9)")
    outbox.sql(
        "create temp table old as table relay.history_batches; update old set delivered_at = now() - interval '9 days';"
        " delete from relay.history_batches; insert into relay.history_batches table old"
    )
    outbox.sql(f"drop table {', '.join(table for (table,) in recent)}")
    outbox.sql(EVENT_TRIGGER.format(body=body))
    with outbox.relay() as relay:

        def is_named():
            findings = json.loads(outbox.run_relay("doctor", "--json").stdout)["findings"]
            return any("log_ddl" in one["what"] for one in findings if one["code"] == "daily_tables_missing")

        # After a failed statement, the relay is not listed until it has registered its new connection.
        wait_until(is_named, timeout=60, what="the doctor naming the trigger")
        cutover.add(5)
        wait_until(lambda: outbox.count(table="ledger") == 5 and outbox.is_empty(), timeout=60)
        wait_until(lambda: outbox.count(table="history") == 5, what="five new messages, and not the old one")
        wait_until(lambda: all(relay.events(f"{name}_upkeep_failed") for name in ("history", "ledger")))
        reasons = [relay.events(f"{name}_upkeep_failed")[0]["reason"] for name in ("history", "ledger")]
    outbox.configure({"other": {}, "main": {"history": "1d"}}, applied=False)
    for text in (*reasons, outbox.run_relay("apply", "--yes").stderr):
        assert "public.log_ddl()" in text
        assert "relay migrate" not in text
        assert "grant" not in text

    outbox.sql("drop event trigger log_ddl")
    outbox.sql("select relay.keep_history(), relay.keep_ledger()")
    assert outbox.sql(DAILY_TABLES) == []
    assert (outbox.count(table="history"), outbox.count(table="ledger")) == (5, 5)


@pytest.mark.parametrize("source", ["url", "PGOPTIONS", "PGSERVICE", "service"])
def test_the_options_of_libpq_apply_wherever_they_are_set(database_url, tmp_path, monkeypatch, source):
    owner = f"owner_{database_url.rpartition('/')[2]}"
    execute(database_url, f"create role {owner}; grant all on database {database_url.rpartition('/')[2]} to {owner}")
    (tmp_path / "services").write_text(f"[app]\noptions=-c role={owner}\n")
    monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))
    monkeypatch.setenv("PGOPTIONS", f"-c role={owner if source == 'PGOPTIONS' else 'overridden'}")
    if source == "PGSERVICE":
        monkeypatch.setenv("PGSERVICE", "app")
    more = {"url": {"options": f"-c role={owner}"}, "service": {"service": "app"}}.get(source, {})
    with closing(Database(make_conninfo(database_url, **more))) as database:
        schema.migrate(database)
        assert database.query("select nspowner::regrole::text from pg_namespace where nspname = 'relay'") == [(owner,)]
        assert database.query("show plan_cache_mode") == [("force_generic_plan",)]
    monkeypatch.undo()
    execute(database_url, f"drop owned by {owner}; drop role {owner}")


def test_nobody_listens_behind_two_transaction_poolers_at_one_address(outbox):
    shared = {"port": free_port(), "so_reuseport": 1}
    with run_pgbouncer("1.18", outbox.url, **shared) as (url, _), run_pgbouncer("1.18", outbox.url, **shared):

        def backends():
            with psycopg.connect(url) as conn:
                conn.execute("select")
            return outbox.sql("select count(*) from pg_stat_activity where datname = current_database()")[0][0]

        wait_until(lambda: backends() >= 3, what="a backend of each pooler")
        for _ in range(10):
            with closing(Database(url)) as database, closing(Database(url)) as listener:
                assert [one.kind.code for one in notifications(database, listener, "url", 1.0)] == ["pooler"]
        for _ in range(20):
            with psycopg.connect(url) as conn:
                assert conn.execute("select pg_listening_channels()").fetchall() == []


def test_an_index_build_through_a_session_pooler_outlasts_the_roles_time_limit(outbox):
    outbox.sql(f"alter database {outbox.url.rpartition('/')[2]} set statement_timeout = '2s'")
    waiting = """
        select from pg_stat_progress_create_index join pg_stat_activity a using (pid)
         where a.datname = current_database() and a.query_start < now() - interval '2.5s'
    """
    with run_pgbouncer("1.18", outbox.url, pool_mode="session", pool_size=5) as (url, _), ThreadPoolExecutor() as pool:
        outbox.configure(database={"url": url})
        with psycopg.connect(outbox.url) as writer:
            writer.execute("select relay.publish('made', '{}')")
            done = pool.submit(outbox.run_relay, "replication", "prepare")
            wait_until(lambda: done.done() or outbox.sql(waiting))
        assert done.result().returncode == 0, done.result().stderr


@pytest.mark.parametrize(("effective", "is_reported"), [("logical", True), ("replica", False), (None, False)])
def test_the_check_of_publications_goes_by_the_effective_wal_level(outbox, effective, is_reported):
    """PostgreSQL 19 raises it when a logical slot is made. A function stands in for that version's settings."""
    with psycopg.connect(outbox.url) as conn:
        conn.execute("create publication everything for all tables; set search_path = public, pg_catalog")
        value = Literal(effective).as_string(conn)
        conn.execute(
            "create function current_setting(name text, missing_ok boolean default false) returns text"
            f" return case name when 'wal_level' then 'replica' when 'effective_wal_level' then {value} end".encode()
        )
        assert bool(conn.execute(statement("admin/status_checks/publications")).fetchall()) == is_reported
        conn.rollback()
