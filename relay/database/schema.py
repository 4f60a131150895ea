"""Checks the schema's version, and migrates it.

1. `migrate` first looks without a lock: most calls find nothing to apply, and need no privilege to create anything.
2. Otherwise one transaction applies every missing migration, records it, and renews the grants. So no application sees
a new column or function without its privileges.
3. Only one such transaction runs at a time. A caller that waited for it looks again, and finds nothing to do.
4. Indexes on tables that may be large are built after that transaction, and writers do not wait for them.
5. For the schema's owner it always renews what others may have changed: grants, replica identities, invalid indexes.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, LiteralString

from psycopg import Connection, Error
from psycopg.errors import Diagnostic
from psycopg.sql import SQL, Identifier

from relay.basics.statements import statement
from relay.database import concurrent
from relay.database.connection import Database
from relay.database.failures import translated
from relay.database.locks import LOCK_TIME_LIMIT_S, NoticeCallback, holders, retry_for_locks
from relay.database.migrations import (
    FIRST_PARTS,
    OUTBOX_WAIT_S,
    Migration,
    Query,
    installed_version,
    missing,
    newest_version,
    refuse_foreign,
    renewals,
    steps,
    unfinished,
)
from relay.errors import RUN_SETUP, ActionRequired, SchemaMismatch

IDENTITY_WAIT_S = 10.0
"""Seconds that a command waits while a relay sets a replica identity."""


def check_version(database: Database, *, has_adoptions: bool = False) -> None:
    """Refuse a schema that this release was not written for.

    Args:
        has_adoptions: the configuration adopts tables, so the error names the command that prepares those too.

    Raises:
        SchemaMismatch: it is missing, older, or newer and not compatible; one line says what to do.
        ActionRequired: row security hides rows from this role, or the schema could run another role's code.
    """
    _refuse_hidden(database)
    pending_migrations = missing(database.query, only_reads=True)
    if not pending_migrations:
        if remaining_steps := unfinished(database.query):
            raise SchemaMismatch(
                f'the migration of schema "relay" has not finished {remaining_steps[0]}; run: relay migrate'
            )
        return
    required_version = newest_version()
    version = pending_migrations[0].version - 1
    problem = (
        f'schema "relay" is at version {version}, this release needs {required_version}'
        if version
        else 'there is no schema "relay"'
    )
    raise SchemaMismatch(f"{problem}; {RUN_SETUP if has_adoptions else 'run: relay migrate'}")


def check_relay_privileges(database: Database) -> None:
    """Raise `ActionRequired` if a relay's role lacks a privilege that it would miss only later."""
    if privileges := [text for (text,) in database.query(statement("database/database/missing_privileges"))]:
        raise ActionRequired(
            f"this role lacks {', '.join(privileges)}: grant relay_worker to it, or give it what relay grants --sql "
            "gives to relay_worker"
        )


def migrate(
    database: Database,
    *,
    on_notice: NoticeCallback = lambda text: None,
    time_limit: float = LOCK_TIME_LIMIT_S,
    beside_debezium: bool = False,
) -> list[Migration]:
    """Apply the missing migrations, and return them. For the schema's owner, also renew the grants, correct the replica
    identities and repair invalid indexes. A newer, compatible schema is left alone.

    Args:
        on_notice: receives progress messages and the server's notices.
        time_limit: the time limit for getting the locks, in seconds.
        beside_debezium: create the schema although Debezium reads a publication of all tables.

    Raises:
        SchemaMismatch: the database is newer than this release, and not compatible.
        ActionRequired: the schema could run another role's code, or could stop Debezium, or an old relay is running.
        RelayError: a migration failed. Nothing was changed, or the next call continues it.
    """
    version = installed_version(database.query)
    if version > newest_version():
        # Renewing this release's grants would revoke privileges that the newer release granted to PUBLIC.
        return []
    applied: list[Migration] = []
    if version < newest_version() or _owns_schema(database.query):
        seconds_by_part: dict[str, float] = {}
        work = partial(_apply_pending, database, on_notice, seconds_by_part, beside_debezium=beside_debezium)
        applied = retry_for_locks(
            work,
            database,
            on_notice,
            time_limit,
            harmless_s=lambda: max(sum(seconds_by_part.pop(part, 0.0) for part in FIRST_PARTS) - OUTBOX_WAIT_S, 0.0),
        )
    retry_for_locks(lambda: _run_concurrent_steps(database, on_notice), database, on_notice, time_limit)
    if _owns_schema(database.query):
        retry_for_locks(lambda: _name_headers(database, on_notice), database, on_notice, time_limit)
        if not set_identities(database, back=True):
            on_notice(
                f"rows keep the identity that they have, as a table is locked by: {holders(database)}; run it again"
            )
        _repair_indexes(database, on_notice)
    return applied


def _run_concurrent_steps(database: Database, on_notice: NoticeCallback) -> None:
    try:
        concurrent.finish(database.connection(), database.query_on_new_connection, on_notice)
    except Error as error:
        raise translated(error, "owner") from error


def _name_headers(database: Database, on_notice: NoticeCallback) -> None:
    """Update the capture triggers in a transaction of their own, in which no writer waits for the outbox."""
    with _migrating(database, on_notice) as conn:
        conn.execute(statement("database/migrate/name_headers").encode(), prepare=False)


def _owns_schema(query: Query) -> bool:
    return bool(query(statement("database/migrate/owns_schema"))[0][0])


def invalid_indexes(database: Database) -> list[str]:
    """Return the names of indexes that an interrupted concurrent build left behind."""
    return [name for name, _ in database.query(statement("database/migrate/invalid_indexes"))]


def _apply_pending(
    database: Database, on_notice: NoticeCallback, seconds_by_part: dict[str, float], *, beside_debezium: bool
) -> list[Migration]:
    """Apply the missing migrations in one transaction.

    The duration of each part is stored in `seconds_by_part`, even if the part fails.
    """
    with _migrating(database, on_notice) as conn:

        def query(sql: LiteralString) -> list[tuple[Any, ...]]:
            return conn.execute(sql).fetchall()

        if beside_debezium:
            conn.execute(statement("database/migrate/allow_debezium"))
        pending_migrations = missing(query)
        # Each part is sent as bytes without parameters, because it has several statements and may contain a "%".
        for name, text in steps(pending_migrations).items():
            started_at = time.monotonic()
            try:
                conn.execute(text.encode(), prepare=False)
            finally:
                seconds_by_part[name] = time.monotonic() - started_at
        # Another role may have created the schema since the first check.
        refuse_foreign(query, only_reads=False)
        if pending_migrations or _owns_schema(query):
            for text in renewals().values():
                conn.execute(text.encode(), prepare=False)
    return pending_migrations


@contextmanager
def _migrating(database: Database, on_notice: NoticeCallback) -> Iterator[Connection[Any]]:
    """Open the migration transaction, of which only one runs at a time. `on_notice` receives the server's notices."""

    def forward_notice(notice: Diagnostic) -> None:
        on_notice(notice.message_primary or "")

    with database.transaction() as conn:
        conn.add_notice_handler(forward_notice)
        try:
            conn.execute(statement("database/migrate/begin_migration"))
            yield conn
        finally:
            conn.remove_notice_handler(forward_notice)


def _refuse_hidden(database: Database) -> None:
    """Raise `ActionRequired` if row security hides rows from this role: it would miss messages."""
    tables = [
        f"relay.{name}" for name, is_hidden in database.query(statement("database/database/row_security")) if is_hidden
    ]
    if tables:
        raise ActionRequired(
            f"row security hides rows of {', '.join(tables)}, so messages would stay: switch it off there, or give the"
            " relay's role BYPASSRLS"
        )


def _repair_indexes(database: Database, on_notice: NoticeCallback) -> None:
    for name, is_half_built_copy in database.query(statement("database/migrate/invalid_indexes")):
        on_notice(f"index {name} was left half-built; {'dropping' if is_half_built_copy else 'rebuilding'} it")
        sql = statement("database/migrate/drop_index" if is_half_built_copy else "database/migrate/rebuild_index")
        database.connection().execute(SQL(sql).format(index=Identifier(name)))


def set_identities(database: Database, *, back: bool = False) -> bool:
    """Set the replica identity that publications need on each table. Return False if a table is locked.

    Commands call this because they may run without a relay.

    Args:
        back: also reset the full identity of tables that no publication covers.

    Raises:
        DatabaseUnavailable: try again later.
        RelayError: this role lacks the privilege.
    """
    give_up_at = time.monotonic() + IDENTITY_WAIT_S
    for was_set in identity_attempts(database, back=back):
        if was_set is None and time.monotonic() < give_up_at:
            time.sleep(0.05)
        elif not was_set:
            return False
    return True


def identity_attempts(database: Database, *, back: bool) -> Iterator[bool | None]:
    """Try to correct the replica identity of one table after the other, until none is wrong. With `back`, also reset
    the full identity of tables that no publication covers.

    Yields True if the identity was set, False if the table is locked, and None if another session is setting it.
    """
    while rows := database.query(statement("maintenance/maintenance/set_identities"), {"back": back}):
        yield rows[0][0]
