"""The SQL file of `make dist` gives every database what `relay migrate` gives it."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from relay.basics.statements import statement
from relay.database import migrations
from release.schema_script import schema_script
from tests.servers.base import wait_until
from tests.servers.postgres import new_database

SCRIPT = schema_script("1.2.3")
FILES = migrations.migrations()
QUICK = (0, 25)
CATALOG = """
select pg_get_functiondef(oid) || coalesce(proacl::text, '') from pg_proc where pronamespace = 'relay'::regnamespace
 union select concat_ws(' ', c.relname, c.relacl, a.attname, a.atttypid::regtype, a.attacl, pg_get_indexdef(c.oid))
         from pg_class c join pg_attribute a on a.attrelid = c.oid and not a.attisdropped
        where c.relnamespace = 'relay'::regnamespace
 union select pg_get_constraintdef(oid) from pg_constraint where connamespace = 'relay'::regnamespace
 union select pg_get_triggerdef(oid) from pg_trigger where not tgisinternal
 union select version || name from relay.migrations
"""


def run(url, *scripts):
    """Run each in a transaction of its own. Returns the rows of the last."""
    with psycopg.connect(url, autocommit=True) as connection:
        cursors = [connection.execute(script.encode()) for script in scripts]
        return set(cursors[-1].fetchall()) if cursors[-1].description else None


@pytest.mark.parametrize(
    "installed", [pytest.param(one, marks=[pytest.mark.long] * (one not in QUICK)) for one in range(len(FILES))]
)
def test_from_any_version(postgres, database_url, installed):
    start = ";\n".join(migrations.steps(FILES[:installed]).values()) or "select"
    with new_database(postgres) as other:
        expected = run(other, start, migrations.script(FILES[installed:]), CATALOG)
    assert run(database_url, start, SCRIPT, CATALOG) == expected
    assert run(database_url, SCRIPT, CATALOG) == expected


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
            before = run(
                relay_database_url, statement("database/migrate/record_version").format(version=version), CATALOG
            )
            assert run(relay_database_url, SCRIPT, CATALOG) == before


def test_it_has_nothing_that_a_migration_tool_takes_for_its_own_syntax():
    assert [mark for mark in ("${", "+goose", "statement-breakpoint") if mark in SCRIPT] == []
