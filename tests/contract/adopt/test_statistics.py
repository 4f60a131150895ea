"""The pages that a mover reads for a burst of jobs do not depend on the statistics of their table."""

from contextlib import closing

import pytest

from relay.adopt.testing.mover import SteppedMover
from relay.adopt.testing.native import SINK
from relay.basics.statements import statement
from relay.config.load import load
from relay.database.connection import Database
from tests.harness.libraries.oban import ObanSide
from tests.harness.libraries.pgboss import PgBossSide
from tests.harness.libraries.procrastinate import ProcrastinateSide
from tests.harness.libraries.river import RiverSide
from tests.harness.libraries.solid_queue import SolidQueueSide
from tests.servers.base import autocommit
from tests.servers.postgres import every_postgres

pytestmark = every_postgres

USER_TABLES = "pg_class where relnamespace::regnamespace::text in ('public', 'pgboss')"
TABLE = """
create table jobs (id bigserial, tenant varchar not null default 'a', payload jsonb not null default '[1]',
                   status text not null default 'new', run_at timestamptz not null default clock_timestamp())
  with (autovacuum_enabled = off);
"""
KEY = "alter table jobs add primary key (id);"
BY_TIME = "create index on jobs (run_at, id)"
TRIGGER = "create trigger t before update on jobs for each row execute function suppress_redundant_updates_trigger();"
MARKED = {"state": "status", "waiting": ["new"], "done": {"status": "sent"}}
SHAPES = {
    "deleted": (KEY + BY_TIME, {}),
    "keys": (KEY + BY_TIME, {"key": "tenant", "order": ["run_at", "id"]}),
    "marked": (KEY + "create index on jobs (status, run_at, id)", MARKED),
    "trigger": (KEY + TRIGGER + BY_TIME + " where status = 'new'", MARKED),
    "composite id": (
        "alter table jobs add primary key (tenant, id); create index on jobs (run_at, id, tenant)",
        {"id": ["id", "tenant"]},
    ),
    "cut-over": (
        KEY
        + BY_TIME
        + "; insert into relay.cutovers (adoption, share, ledger) values ('jobs', 100, gen_random_uuid())",
        {},
    ),
}
SENT = "insert into jobs (status) select 'sent' from generate_series(1, {});"
STATISTICS = {
    "empty": SENT.format(1) + "delete from jobs; commit; analyze jobs",
    "never analyzed": "",
    "fully sent": SENT.format(2000) + "analyze jobs; delete from jobs",
}


def pages_per_job(url, conn, adoption, jobs):
    """Move the jobs that `conn` has written, and return the pages read in the application's tables and indexes."""

    def pages():
        database.query("select pg_stat_force_next_flush() is null")
        return database.query(f"select sum(pg_stat_get_blocks_fetched(oid))::int from {USER_TABLES}")[0][0]

    conn.execute("select pg_stat_force_next_flush()")
    with closing(Database(url, brief=True)) as database:
        mover, before = SteppedMover(adoption, database, wait=bool), pages()
        while not mover.idle:
            mover.round()
            assert mover.trouble is None
        assert mover.moved == jobs
        return (pages() - before) / jobs


@pytest.mark.parametrize("statistics", STATISTICS)
@pytest.mark.parametrize("shape", SHAPES)
def test_a_custom_table(outbox, shape, statistics):
    indexes, settings = SHAPES[shape]
    adoption = {"library": "table", "table": "jobs", "sink": "main", "kind_is": "Job", "run_at": "run_at"}
    outbox.configure(
        adopt={"jobs": adoption | {"native_workers": "none", "ahead": 10_000, "shared_rate": 0} | settings}
    )
    with autocommit(outbox.url) as conn:
        for sql in (TABLE + indexes, STATISTICS[statistics], "insert into jobs select from generate_series(1, 6000)"):
            conn.execute(sql)
        pages = pages_per_job(outbox.url, conn, load(None, outbox.environment).adopt["jobs"], 6000)
    assert pages < (24 if "done" in settings else 14)


@pytest.mark.parametrize(
    ("library", "max_pages"),
    [
        (ObanSide, 30),
        (PgBossSide, 50),
        (ProcrastinateSide, 70),
        (RiverSide, 25),
        (SolidQueueSide, 35),
    ],
)
def test_a_library_whose_tables_were_analyzed_while_empty(relay_database_url, library, max_pages):
    side = library()
    side.create(relay_database_url)
    adoption = side.adoption(ahead=10_000, shared_rate=0)
    with autocommit(relay_database_url) as conn:
        conn.execute(statement("adopt/testing/add_sink"), {"sink": SINK})
        for (table,) in conn.execute(f"select oid::regclass::text from {USER_TABLES} and relkind = 'r'"):
            conn.execute(f"alter table {table} set (autovacuum_enabled = off)")
        side.add(conn)
        conn.execute(f"delete from {'.'.join(adoption.adapter.table)}")
        conn.execute("analyze")
        side.add(conn, 3000)
        assert 1 < pages_per_job(relay_database_url, conn, adoption, 3000) < max_pages
