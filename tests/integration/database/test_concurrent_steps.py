"""Migrations that writers do not feel: no table is read under their locks, and an interrupted build is continued."""

import logging
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg
import psycopg2
import pytest

from relay import migrate
from relay.database import concurrent, schema
from relay.database.connection import Database
from relay.database.migrations import (
    BLOCKING_WARNING,
    CONCURRENT,
    LAST_SCANNING,
    OLDEST_SCHEMA,
    Migration,
    migrations,
    renewals,
    script,
    script_parts,
    steps,
)
from relay.errors import DatabaseUnavailable, SchemaMismatch
from tests.harness.command import Command
from tests.harness.later_release import later_release
from tests.harness.observer import observed_writer
from tests.harness.old_schemas import old_schema
from tests.servers.base import wait_until
from tests.servers.pgbouncer import run_pgbouncer

FILES = migrations()
NEXT = FILES[-1].version + 1
SMALL = ["migrations", "sinks", "routes", "relays"]
"""The tables whose size does not depend on the traffic."""
HIDES_OLD_FILTERS = re.compile(r"update relay\.(audit|actions) set filter = filter where .*;")
"""The one exception: the upgrade to schema 52 reads the records of operators' commands."""
FILL = """
set local session_replication_role = replica;
insert into relay.outbox (sink, shard, kind, key, payload, message_id, run_at)
select 'orders', n % 8, 'order.paid', n::text, '1', '00000000-0000-0000-0000-000000000000',
       case when n % 10 = 0 then now() + interval '1 day' end
  from (select generate_series(1, {rows})) series (n);
insert into relay.dead (id, sink, shard, kind, payload, message_id, attempts, error, created_at)
select id, sink, shard, kind, payload, message_id, 1, 'refused', created_at from relay.outbox limit {rows} / 10;
"""
# Index builds, checks and rewrites all count as sequential scans.
READS = """
select relname, seq_scan, coalesce(idx_tup_fetch, 0) from pg_stat_xact_all_tables
 where schemaname = 'relay' and relname <> all(%s)
"""
ADDED = """
alter table relay.outbox add column more integer, add constraint more_is_positive check (more > 0) not valid;
alter table relay.outbox validate constraint more_is_positive;
create index concurrently if not exists outbox_more on relay.outbox (more)
 where more is not null;
"""
STATE = """
select (select indisvalid from pg_index where indexrelid = to_regclass('relay.outbox_more')),
       (select convalidated from pg_constraint where conname = 'more_is_positive')
"""
WAITING_BUILD = """
select pid from pg_stat_progress_create_index where datname = current_database() and phase like 'waiting%'
"""
BLOCKING_LOCKS = """
select relation::regclass::text from pg_locks
 where pid = pg_backend_pid() and relation = any(%s)
   and mode in ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
"""
WRITE = "insert into relay.outbox (kind, payload) values ('Send', '{}')"


def scanned_by(conn, texts):
    """Run SQL in one transaction. Return the large tables that it read whole, or more than a hundred rows of."""
    with conn.transaction():
        conn.execute("set local max_parallel_maintenance_workers = 0")
        before = {name: counts for name, *counts in conn.execute(READS, [SMALL])}
        for text in texts:
            conn.execute(text.encode())
        after = conn.execute(READS, [SMALL]).fetchall()
    return {
        name
        for name, scans, rows in after
        if name in before and (scans, rows) > (before[name][0], before[name][1] + 100)
    }


def fill_schema(conn, version, rows):
    scanned_by(conn, [old_schema(version).decode(), FILL.format(rows=rows)])


@pytest.fixture
def conn(database_url):
    with psycopg.connect(database_url, autocommit=True) as one:
        yield one


@pytest.mark.timeout(900)
@pytest.mark.parametrize("rows", [5_000, pytest.param(1_000_000, marks=pytest.mark.long)])
def test_no_new_migration_scans_a_table_under_its_locks(conn, database_url, rows):
    fill_schema(conn, LAST_SCANNING + 1, rows)
    parts = steps(FILES[LAST_SCANNING + 1 :])
    under_locks = list(parts.values())[list(parts).index("lock_tables") :]
    assert scanned_by(conn, [HIDES_OLD_FILTERS.sub("", text) for text in under_locks]) == set()
    assert scanned_by(conn, renewals().values()) == set()
    with closing(Database(database_url, timeout=800)) as database:
        schema.migrate(database)
        schema.check_version(database)


def test_an_upgrade_is_in_no_deadlock_with_a_busy_writer(conn, database_url):
    """A writer locks the outbox, and its triggers then read other tables. An upgrade must lock in the same order."""
    fill_schema(conn, LAST_SCANNING + 1, 10)
    with observed_writer(database_url), closing(Database(database_url)) as database:
        assert schema.migrate(database) == FILES[LAST_SCANNING + 1 :]


def test_each_way_to_scan_is_noticed(conn):
    scanned_by(conn, [script(FILES), FILL.format(rows=5_000)])
    for text in (
        "create index on relay.outbox (kind)",
        "alter table relay.outbox add check (id > 0)",
        "alter table relay.outbox add column a integer check (a > 0)",
        "alter table relay.outbox add column b uuid default gen_random_uuid()",
        "alter table relay.outbox alter column key set not null",
        "update relay.outbox set kind = 'a' where sink = 'orders' and shard = 1 and run_at is null",
    ):
        assert scanned_by(conn, steps([Migration(NEXT, "planted", text)]).values()) == {"outbox"}, text


def test_no_file_has_a_concurrent_statement_that_the_runner_would_miss():
    for file in FILES[LAST_SCANNING + 1 :]:
        code = [
            line for line in CONCURRENT.sub("", file.text).lower().splitlines() if not line.strip().startswith("--")
        ]
        assert [line for line in code if "concurrently" in line or "validate constraint" in line] == []


@pytest.fixture
def release(relay_database_url, tmp_path, monkeypatch):
    """Gives a function that adds a migration to this release. The first one, `ADDED`, is there already."""
    add = later_release(tmp_path, monkeypatch)
    add(ADDED)
    return add


@pytest.fixture
def writer(relay_database_url):
    with psycopg.connect(relay_database_url, autocommit=True) as one:
        one.execute("set lock_timeout = '20s'")
        yield one


def upgrade(url, on_notice=lambda text: None):
    with closing(Database(url, timeout=100)) as database:
        applied = schema.migrate(database, on_notice=on_notice)
        schema.check_version(database)
        return [file.version for file in applied]


@contextmanager
def stalled_build(url, writer, pool):
    """An upgrade whose index build waits for an old snapshot; gives the upgrade's future and its server process."""
    with psycopg.connect(url) as report:
        report.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        report.execute("select 1")
        future = pool.submit(upgrade, url)
        wait_until(lambda: writer.execute(WAITING_BUILD + " and phase like '%snapshots'").fetchone() or future.done())
        assert not future.done(), future.result()
        yield future, writer.execute(WAITING_BUILD).fetchone()[0]


def interrupt(url, writer):
    with ThreadPoolExecutor(1) as pool, stalled_build(url, writer, pool) as (future, pid):
        writer.execute("select pg_terminate_backend(%s)", [pid])
        with pytest.raises(DatabaseUnavailable):
            future.result()
    assert writer.execute(STATE).fetchone() == (False, True)


def test_writers_go_on_and_other_runs_wait_while_an_index_is_built(relay_database_url, release, writer):
    said = []
    with ThreadPoolExecutor(4) as pool:
        with stalled_build(relay_database_url, writer, pool) as (first, pid):
            writer.execute(WRITE)
            others = [pool.submit(upgrade, relay_database_url, said.append) for _ in range(3)]
            wait_until(lambda: sum("another session" in text for text in said) == 3)
            assert writer.execute(WAITING_BUILD).fetchall() == [(pid,)]
        assert [one.result() for one in (first, *others)] == [[NEXT], [], [], []]
    assert writer.execute(STATE).fetchone() == (True, True)


def test_relays_refuse_an_interrupted_upgrade_and_the_next_run_continues_it(relay_database_url, release, writer):
    interrupt(relay_database_url, writer)
    with closing(Database(relay_database_url)) as database, pytest.raises(SchemaMismatch, match="outbox_more"):
        schema.check_version(database)
    assert upgrade(relay_database_url) == []
    assert writer.execute(STATE).fetchone() == (True, True)


@pytest.mark.parametrize("how", [migrate, lambda conn: conn.execute(script([]).encode())], ids=["migrate", "script"])
def test_a_transaction_can_continue_it_too(relay_database_url, release, writer, how):
    interrupt(relay_database_url, writer)
    with writer.transaction():
        how(writer)
    assert writer.execute(STATE).fetchone() == (True, True)


def test_in_one_transaction_it_is_all_or_nothing_and_names_the_cost(release, writer, caplog):
    with writer.transaction(force_rollback=True):
        assert migrate(writer) == [f"{NEXT:04}_more"]
        assert writer.execute(STATE).fetchone() == (True, True)
    assert writer.execute(STATE).fetchone() == (None, None)
    assert caplog.record_tuples == [("relay", logging.WARNING, BLOCKING_WARNING)]
    assert BLOCKING_WARNING in script(migrations()[-1:])
    assert BLOCKING_WARNING not in script(migrations())


def test_the_script_of_an_upgrade_warns_on_standard_error(tmp_path):
    done = Command("", tmp_path).run("migrate", "--sql", "--after", "22")
    assert (done.returncode, BLOCKING_WARNING in done.stderr) == (0, True)


def test_the_time_limits_of_a_session_are_lifted_and_restored(relay_database_url, release, writer):
    writer.execute(script(migrations()[-1:], concurrently=True).encode())
    assert writer.execute(STATE).fetchone() == (None, False)
    options = "-c lock_timeout=1ms -c search_path=o'clock"
    with closing(psycopg2.connect(relay_database_url, options=options.replace("o'clock", '"o\'clock"'))) as conn:
        conn.autocommit = True
        with ThreadPoolExecutor(1) as pool:
            with writer.transaction():
                writer.execute(WRITE)
                done = pool.submit(concurrent.finish, conn, query_on_new_connection=None)
                waited = "select from pg_locks where not granted and waitstart < clock_timestamp() - interval '50 ms'"
                wait_until(lambda: writer.execute(waited).rowcount or done.done())
            done.result()
        with conn.cursor() as cursor:
            cursor.execute("select current_setting('lock_timeout'), current_setting('search_path')")
            assert cursor.fetchone() == ("1ms", '"o\'clock"')
            cursor.execute("select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()")
            assert cursor.fetchone() == (0,)
    assert writer.execute(STATE).fetchone() == (True, True)


@pytest.mark.system
def test_through_a_pooler_it_leaves_no_lock(relay_database_url, release, writer):
    with run_pgbouncer("1.18", relay_database_url) as (url, _):
        assert upgrade(url) == [NEXT]
        assert writer.execute("select count(*) from pg_locks where locktype = 'advisory'").fetchone() == (0,)
    assert writer.execute(STATE).fetchone() == (True, True)


def test_a_later_migration_can_drop_the_index(relay_database_url, release, writer):
    upgrade(relay_database_url)
    release("drop index concurrently if exists relay.outbox_more;\n")
    assert upgrade(relay_database_url) == [NEXT + 1]
    assert writer.execute(STATE).fetchone() == (None, True)


@pytest.mark.long
def test_autovacuum_yields_to_a_migration(relay_database_url, release, writer):
    """It holds a lock that conflicts with every change of the table, for as long as the backlog takes it."""
    with writer.transaction():
        writer.execute(FILL.format(rows=20_000).encode())
    slow = "autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1, autovacuum_vacuum_threshold = 0"
    writer.execute(f"alter table relay.outbox set ({slow})")
    writer.execute("delete from relay.outbox where id % 2 = 0")
    writer.execute("alter system set autovacuum_naptime = 1")
    try:
        writer.execute("select pg_reload_conf()")
        running = "select from pg_stat_progress_vacuum where relid = 'relay.outbox'::regclass"
        wait_until(lambda: writer.execute(running).rowcount, timeout=90)
    finally:
        writer.execute("alter system reset autovacuum_naptime")
        writer.execute("select pg_reload_conf()")
    assert upgrade(relay_database_url) == [NEXT]


def test_an_upgrade_takes_all_its_table_locks_in_one_step(conn):
    """Only that step can give way. A later lock is a deadlock with a statement that waits for an earlier one."""
    fill_schema(conn, OLDEST_SCHEMA, 10)
    tables = [oid for (oid,) in conn.execute("select oid from pg_class where relnamespace = 'relay'::regnamespace")]
    locks_after = {}
    with conn.transaction():
        for name, text in script_parts(FILES[OLDEST_SCHEMA:], concurrently=True).items():
            conn.execute(text.encode())
            locks_after[name] = set(conn.execute(BLOCKING_LOCKS, [tables]))
    assert ("relay.outbox",) in locks_after["lock_tables"]
    assert set().union(*locks_after.values()) == locks_after["lock_tables"]
