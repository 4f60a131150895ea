"""Which version a schema has: after a dump or a truncation, and when it is newer than this release."""

import json
from contextlib import closing

import psycopg
import pytest

from relay import migrate
from relay.basics.statements import statement
from relay.database import schema
from relay.database.connection import Database
from relay.database.migrations import LAST_LISTED, applied_versions, migrations, steps
from tests.harness.command import SINKS, Command

NEWEST = migrations()[-1].version
TRUNCATE_ALL = """
do $$ begin
  execute (select 'truncate ' || string_agg(oid::regclass::text, ', ') || ' restart identity'
             from pg_class where relnamespace = 'relay'::regnamespace and relkind in ('r', 'p'));
end $$
"""


def test_every_version_is_told_from_its_objects(database_url):
    with psycopg.connect(database_url) as conn:
        for migration in migrations():
            for name, text in steps(migrations()).items():
                if name.endswith(f"v{migration.version}"):
                    conn.execute(text.encode())
            with conn.transaction(force_rollback=True):
                conn.execute("truncate relay.migrations")
                found = applied_versions(lambda sql: conn.execute(sql).fetchall())
            assert found == set(range(1, migration.version + 1))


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
        assert conn.execute("select count(*), relay.schema_version() from relay.migrations").fetchall() == [
            (LAST_LISTED, NEWEST)
        ]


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
        assert conn.execute("select has_function_privilege('public', 'relay.later()', 'execute')").fetchone() == (True,)


def test_an_object_that_is_in_the_way_is_named(relay_database_url):
    with closing(Database(relay_database_url)) as database:
        database.run("create view public.report as select kind from relay.dead")
        with pytest.raises(Exception, match=r"view public\.report depends on column kind"):
            database.run("alter table relay.dead drop column kind")
