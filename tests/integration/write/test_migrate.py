"""The schema in a transaction of the application's own, on any connection that can write."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import psycopg
import pytest
import sqlalchemy
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django.db.migrations import RunPython
from django.db.migrations.state import ProjectState

from relay import NoTransaction, SchemaMismatch, UsageError, migrate, publish
from relay.database.migrations import migrations
from tests.harness.orm_writers import django_database
from tests.harness.writers import WRITERS

ALL = [str(migration) for migration in migrations()]


class Undo(Exception):
    """Raised to leave a transaction without committing it."""


@pytest.mark.parametrize("name", sorted(WRITERS))
@pytest.mark.one_case
def test_it_is_part_of_the_transaction(database_url: str, name: str) -> None:
    async def work() -> None:
        async with WRITERS[name](database_url) as writer:
            if name.startswith("asyncpg") or hasattr(writer.conn, "__aenter__"):
                with pytest.raises(UsageError, match="not asynchronous"):
                    migrate(writer.conn)
                return
            with suppress(Undo):
                async with writer.transaction():
                    assert migrate(writer.conn) == ALL
                    publish(writer.conn, "k", 1)
                    raise Undo
            async with writer.transaction():
                assert migrate(writer.conn) == ALL
            async with writer.transaction():
                assert migrate(writer.conn) == []
                publish(writer.conn, "k", 1)
            if writer.commits_at_once:
                with pytest.raises(NoTransaction, match="begin one first"):
                    migrate(writer.conn)
        with psycopg.connect(database_url) as conn:
            assert conn.execute("select count(*) from relay.outbox").fetchall() == [(1,)]

    asyncio.run(work())


def test_in_a_migration_of_djangos_or_alembics(database_url: str) -> None:
    def undo(_: object, editor: Any) -> None:
        migrate(editor.connection)
        raise Undo

    with django_database(database_url, "default") as connection:
        for code in (undo, lambda _, editor: migrate(editor.connection)):
            with suppress(Undo), connection.schema_editor() as editor:
                RunPython(code).database_forwards("app", editor, ProjectState(), ProjectState())
    engine = sqlalchemy.create_engine(database_url.replace("postgresql:", "postgresql+psycopg:"))
    with engine.begin() as conn:
        assert migrate(Operations(MigrationContext.configure(conn)).get_bind()) == []
    engine.dispose()


def test_of_several_at_once_one_does_it(database_url: str) -> None:
    def one(_: int) -> list[str]:
        with psycopg.connect(database_url) as conn:
            return migrate(conn)

    with ThreadPoolExecutor(4) as pool:
        assert sorted(map(len, pool.map(one, range(4)))) == [0, 0, 0, len(ALL)]


def test_settings_of_the_transaction_stay_and_a_newer_schema_is_refused(database_url: str) -> None:
    """A search_path, a time-out or an isolation level of the application's would be lost in the same way."""
    with psycopg.connect(database_url) as conn:
        conn.execute("set local lock_timeout = '7s'; set local search_path = public")
        migrate(conn)
        for setting, expected in (("lock_timeout", "7s"), ("search_path", "public")):
            assert conn.execute("select current_setting(%s)", [setting]).fetchall() == [(expected,)]
        conn.execute("insert into relay.migrations (version, name) values (9999, 'x')")
        with pytest.raises(SchemaMismatch, match="newer than this release"):
            migrate(conn)
