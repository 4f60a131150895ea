"""`relay migrate` gets its locks beside relays that never rest."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest

from relay.database.connection import Database
from relay.database.migrations import Migration, migrations, newest_version, script
from tests.compat.deployment import Deployment
from tests.compat.releases import MIGRATED, install
from tests.servers.base import autocommit, wait_until
from tests.servers.proxy import FaultProxy

pytestmark = pytest.mark.timeout(900)

FILL = """
insert into relay.outbox (kind, key, payload)
select case n % 2 when 0 then 'plain.made' else 'ordered.made' end, (n % 100)::text, '[]'
  from generate_series(1, 100000) n
"""
# Each settle keeps its locks for a while, as on an overloaded server, so that no moment is free of them.
SLOW_SETTLES = """
create function public.slow() returns trigger language plpgsql as $$ begin perform pg_sleep(0.3); return null; end $$;
create trigger slow after delete on relay.outbox for each statement execute function public.slow()
"""
# A relay that takes a while from a settle to its next claim falls out of step with the others.
ROUND_TRIP_S = 0.01
BRIDGED_BACKLOG = """
create table jobs (id bigserial primary key, kind text not null default 'bridged.made', payload jsonb not null);
insert into jobs (payload) select '[]' from generate_series(1, 20000)
"""
SLOW_TRANSFERS = """
create trigger slow_transfer after insert on relay.outbox for each statement execute function public.slow()
"""
ADOPTION = {
    "library": "table",
    "done": "delete",
    "table": "jobs",
    "sink": "bridged",
    "kind": "kind",
    "batch_messages": 20,
}


@pytest.fixture
def sinks(redis_url, redis_client):
    sink = {"type": "redis-stream", "url": redis_url, "workers": 2, "batch_messages": 20, "lease": "60s"}
    return {"plain": sink, "ordered": {**sink, "order": "key", "shards": 16}}


@contextmanager
def busy_relays(deployment, versions, *statements):
    deployment.must(deployment.release, "migrate")
    deployment.must(deployment.release, "apply")
    deployment.sql(";".join([FILL, SLOW_SETTLES, *statements]))
    with ExitStack() as stack:
        proxy = stack.enter_context(FaultProxy.before(deployment.url, ROUND_TRIP_S))
        deployment.environment["RELAY_DATABASE_URL"] = proxy.url(deployment.url)
        relays = [stack.enter_context(deployment.relay(version)) for version in versions]
        wait_until(lambda: deployment.count("claims") >= 2.5 * len(relays), timeout=120)
        yield
        for relay in relays:
            relay.kill()
    assert deployment.count("dead") == 0


def wait_for_progress(deployment, backlog):
    def size():
        return deployment.sql(f"select count(*) from {backlog}")[0][0]

    before = size()
    wait_until(lambda: 0 < size() < before, timeout=60, interval=0.3, what="the relays going on")


@pytest.mark.parametrize("upgrades", [2, pytest.param(20, marks=pytest.mark.long)])
def test_an_upgrade_gets_its_locks_at_the_first_attempt(upgrades, sinks, database_url, tmp_path):
    """The script never retries."""
    release = install(MIGRATED)
    deployment = Deployment(release, database_url, tmp_path)
    deployment.sql(BRIDGED_BACKLOG)
    deployment.configure(sinks | {"bridged": sinks["plain"]}, adopt={"jobs": ADOPTION})
    with busy_relays(deployment, [release] * 2, SLOW_TRANSFERS):
        steps = [migrations()[release.schema :]]
        for version in range(newest_version() + 1, newest_version() + 1 + upgrades):
            steps.append([Migration(version, "later", f"alter table relay.outbox add column later_{version} integer;")])
        for files in steps:
            deployment.sql(script(files))
            wait_for_progress(deployment, "jobs")
            wait_for_progress(deployment, "relay.outbox where sink <> 'bridged'")


def test_an_upgrade_waits_for_a_relays_slow_count_before_it_locks_the_outbox(relay_database_url):
    upgrade = script([Migration(newest_version() + 1, "later", "alter table relay.outbox add column later integer;")])
    is_pausing = "select from pg_stat_activity where pid = %s and wait_event = 'PgSleep'"
    with (
        autocommit(relay_database_url) as migrator,
        autocommit(relay_database_url) as writer,
        closing(Database(relay_database_url)) as database,
        ThreadPoolExecutor() as pool,
    ):
        pid = migrator.info.backend_pid
        with database.transaction() as reader:
            reader.execute("select count(*) from relay.outbox")
            result = pool.submit(migrator.execute, upgrade.encode())
            wait_until(lambda: result.done() or writer.execute(is_pausing, [pid]).rowcount, interval=0.01)
            writer.execute("insert into relay.outbox (kind, payload) values ('a', '1')")
        result.result()
        assert writer.execute("select kind, later from relay.outbox").fetchall() == [("a", None)]
