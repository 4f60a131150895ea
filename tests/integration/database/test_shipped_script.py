"""The SQL file of `make dist` gives every database what `relay migrate` gives it."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from relay.basics.statements import statement
from relay.database import migrations
from release.schema_script import schema_script
from tests.harness.catalog import catalog
from tests.harness.old_schemas import LAST, old_schema
from tests.servers.base import wait_until

SCRIPT = schema_script("1.2.3")
FILES = migrations.migrations()


def run(url, *scripts):
    """Run each in a transaction of its own. Returns the rows of the last."""
    with psycopg.connect(url, autocommit=True) as connection:
        cursors = [connection.execute(script.encode()) for script in scripts]
        return set(cursors[-1].fetchall()) if cursors[-1].description else None


@pytest.mark.parametrize("installed", [0, 25, LAST])
def test_from_any_version(database_url, relay_database_url, installed):
    run(database_url, old_schema(installed).decode())
    for _ in range(2):
        run(database_url, SCRIPT)
        assert catalog(database_url) == catalog(relay_database_url)


def test_applications_that_start_together_do_not_collide(database_url):
    waiting = """
        select pid from pg_locks join pg_stat_activity using (pid)
         where datname = current_database() and waitstart < now() - interval '3 s'
    """
    with ThreadPoolExecutor(1) as threads, psycopg.connect(database_url) as first:
        first.execute(SCRIPT.encode())
        second = threads.submit(run, database_url, SCRIPT)
        wait_until(lambda: second.done() or run(database_url, waiting))
    assert second.result() is None


def test_a_current_or_newer_schema_is_neither_changed_nor_locked(relay_database_url):
    with psycopg.connect(relay_database_url) as writer:
        writer.execute("select relay.publish('kind', '{}')")
        for version in (len(FILES), len(FILES) + 1):
            run(relay_database_url, statement("database/migrate/record_version").format(version=version))
            before = catalog(relay_database_url)
            run(relay_database_url, SCRIPT)
            assert catalog(relay_database_url) == before


def test_it_has_nothing_that_a_migration_tool_takes_for_its_own_syntax():
    assert [mark for mark in ("${", "+goose", "statement-breakpoint") if mark in SCRIPT] == []
