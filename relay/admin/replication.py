"""Prepares the schema for the logical replication of the whole database, as in a blue/green upgrade.

A subscriber needs a unique index to find a delivered message, because it cannot compare JSON. The migration services
of Google and Amazon pass on deletes only if that index is a primary key. Every insert pays for it, so it exists only
between `prepare` and `finish`. During that time, relays also run no DDL.
"""

from psycopg import Error

from relay.basics.statements import statement
from relay.database import concurrent
from relay.database.connection import Database
from relay.database.failures import translated
from relay.database.locks import NoticeCallback, retry_for_locks
from relay.database.migrations import ConcurrentStep, repair_owners
from relay.errors import ActionRequired


def prepare(database: Database, on_notice: NoticeCallback) -> None:
    """Build the index while writers go on, and make it the outbox's primary key. A second call changes nothing."""
    # A database may have the index without the primary key, so each is checked separately.
    if not database.query(statement("admin/replication/is_prepared"))[0][0]:
        _build_index(database, on_notice)
    if not database.query(statement("admin/replication/has_primary_key"))[0][0]:
        _alter(database, "admin/replication/prepare", on_notice)


def _build_index(database: Database, on_notice: NoticeCallback) -> None:
    if publications := [name for (name,) in database.query(statement("admin/replication/partial_publications"))]:
        raise ActionRequired(
            f"publication {', '.join(publications)} has a row filter or a list of columns for relay.outbox, with which "
            "nothing could be delivered. Nothing was changed: remove that, or let it publish inserts only"
        )
    step = ConcurrentStep("create", "outbox_replication", statement("admin/replication/create_index"))
    try:
        concurrent.run(database.connection(), database.query_on_new_connection, step, on_notice)
    except Error as error:
        raise translated(error, "owner") from error


def finish(database: Database, on_notice: NoticeCallback) -> None:
    """Drop the primary key, and let relays make and drop their daily tables again."""
    _alter(database, "admin/replication/finish", on_notice)


def _alter(database: Database, name: str, on_notice: NoticeCallback) -> None:
    def work() -> None:
        with database.transaction() as conn:
            for text in (
                *map(statement, ("database/migrate/begin_migration", "database/migrate/end_autovacuum", name)),
                repair_owners(),
            ):
                conn.execute(text.encode(), prepare=False)

    retry_for_locks(work, database, on_notice)
