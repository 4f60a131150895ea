"""Empties a copy of a database, so that its relays do not send the original's messages again."""

from typing import NamedTuple

from relay.admin import audit
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.locks import NoticeCallback, retry_for_locks
from relay.errors import ActionRequired


class Contents(NamedTuple):
    """The name of a database, and the numbers of its messages."""

    database: str
    pending: int
    dead: int
    history: int


def contents(database: Database) -> Contents:
    """Return what `empty` would delete. Raises `ActionRequired` if a relay runs, because this may be the original."""
    _refuse_running(database)
    return Contents(*database.query(statement("admin/empty/contents"))[0])


def empty(database: Database, counts: Contents, on_notice: NoticeCallback) -> None:
    """Delete all messages, and write the total of `counts` to the audit log. Raises as `contents` does."""

    def work() -> None:
        _refuse_running(database)
        with database.transaction() as conn:
            conn.execute(statement("admin/apply/begin"))
            conn.execute(statement("database/migrate/end_autovacuum"))
            conn.execute(statement("admin/empty/truncate"))
            conn.execute(statement("admin/empty/renew_ledger"))
            audit.record(conn, counts.pending + counts.dead + counts.history)

    retry_for_locks(work, database, on_notice)


def _refuse_running(database: Database) -> None:
    if relays := [name for (name,) in database.query(statement("admin/empty/running_relays"))]:
        raise ActionRequired(
            f"this database may be no copy, because these relays have used it in the last 30 s: {', '.join(relays)}. "
            "Nothing was changed: check the URL, or stop them"
        )
