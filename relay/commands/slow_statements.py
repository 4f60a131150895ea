"""Shows the elapsed time of a command's slow statements on a terminal, because the server reports no progress."""

from typing import Any, Self

import psycopg

from relay.database.connection import Database
from relay.runtime.terminal import stopwatch


class _TimedCursor(psycopg.Cursor[Any]):
    def execute(self, *args: Any, **kwargs: Any) -> Self:
        with stopwatch("the database is working on it"):
            return super().execute(*args, **kwargs)


class TimedDatabase(Database):
    """A `Database` that shows on standard error for how long a statement has been running."""

    def connection(self) -> Any:
        conn = super().connection()
        conn.cursor_factory = _TimedCursor
        return conn
