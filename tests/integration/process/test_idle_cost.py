"""What an idle relay reads does not grow with the application's tables."""

from contextlib import closing

import psycopg
import pytest

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from tests.servers.postgres import every_postgres

TABLES = 300
MANY_TABLES = f"""
do $$ begin
  for n in 1 .. {TABLES} loop execute format('create table public.t%s (a integer primary key)', n); end loop;
end $$
"""
CATALOG_ROWS = "select sum(pg_stat_get_xact_tuples_returned(oid))::bigint from unnest(%s::oid[]) as oid"
PUBLICATIONS = [
    "",
    "for all tables",
    "for all tables with (publish = 'insert')",
    "for table relay.outbox, relay.claims",
    "for table relay.claims where (worker <> 'x')",
    "for tables in schema relay",
    "for tables in schema public",
]


def catalog_rows_read(url, name, pooled):
    """The rows and index entries of PostgreSQL's catalogs that a statement reads in a warm session."""
    with closing(Database(url, pooled=pooled)) as database:
        params = {"worker": "a relay", "sinks": ["main"], "waits": [0.0]} | NO_FLOORS
        (catalogs,) = database.query(
            "select array_agg(oid) from pg_class where relnamespace = 'pg_catalog'::regnamespace"
        )
        totals = []
        with database.transaction() as conn:
            for _ in range(3):
                conn.execute(statement(name), params)
                totals += conn.execute(CATALOG_ROWS, catalogs).fetchone()
        return totals[-1] - totals[-2]


@every_postgres
@pytest.mark.parametrize("pooled", [False, True], ids=["direct", "pooled"])
def test_frequent_statements_do_not_read_about_other_tables(relay_database_url, pooled):
    def read():
        conn.execute("analyze pg_class, pg_index, pg_depend")
        return {
            name: catalog_rows_read(relay_database_url, name, pooled)
            for name in ("process/process/poll", "telemetry/stats/tables")
        }

    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("create publication everything for all tables")
        conn.execute("select relay.set_identities()")
        before = read()
        conn.execute(MANY_TABLES)
        after = read()
    assert all(before.values())
    assert [name for name in before if after[name] - before[name] >= TABLES] == []


@pytest.mark.parametrize(("identity", "missing"), [("default", [0, 1, 0, 1, 1, 1, 0]), ("full", [0, 0, 0, 0, 1, 0, 0])])
def test_the_poll_and_the_view_agree_on_missing_identities(relay_database_url, identity, missing):
    counts = []
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute(f"alter table relay.outbox replica identity {identity}")
        for tables in PUBLICATIONS:
            conn.execute(f"drop publication if exists p; create publication p {tables}")
            counts.append(conn.execute("select from relay.identities where needs_full and not is_full").rowcount)
            assert conn.execute(statement("maintenance/maintenance/missing_identities")).rowcount == counts[-1], tables
    assert counts == missing


def test_only_a_younger_live_relay_that_can_deliver_covers_a_sink(relay_database_url):
    """Each relay has one sink, of its own name."""
    changes = {
        "listening": "host = null",
        "busy": """sinks = '{"busy": {"watch": "busy"}}'""",
        "pooled": "backend_pid = null",
        "older": "started_at = now() - interval '1 hour'",
        "silent": "seen_at = now() - interval '31 seconds'",
        "disconnected": "backend_pid = 2147483647",
        "broken": """circuits = '{"broken": "down"}'""",
        "waiting": """sinks = '{"waiting": {"watch": "listens", "waits": "starting"}}'""",
        "polling": """sinks = '{"polling": {"watch": "polls"}}'""",
        "released": "sinks = null",
    }
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        conn.execute("insert into relay.relays (worker) values ('me')")
        for name, change in changes.items():
            row = [name, conn.info.backend_pid, f'{{"{name}": {{"watch": "listens"}}}}']
            conn.execute("insert into relay.relays (worker, backend_pid, sinks) values (%s, %s, %s)", row)
            conn.execute(f"update relay.relays set {change} where worker = %s", [name])
        conn.execute("set role relay_worker")  # It sees the other role's session only in part.
        covered = conn.execute(
            statement("process/process/covered_sinks"), {"worker": "me", "sinks": list(changes)}
        ).fetchall()
        live = conn.execute(
            f"select worker from relay.relays r where {statement('process/process/is_live')}"
        ).fetchall()
        assert sorted(live) == sorted(conn.execute("select worker from relay.live_relays"))
    assert covered == [("listening",), ("busy",), ("pooled",)]
