"""The base classes for a library's side of a test: its tables, its producer and its worker."""

from typing import Any, ClassVar

import psycopg
import pytest
from psycopg.rows import dict_row

from relay.adopt.testing.native import Conn, NativeSide


class LibrarySide(NativeSide):
    """A library whose tables are in the test's database."""

    @pytest.fixture
    def url(self, relay_database_url: str) -> str:
        return relay_database_url


class StandIn(LibrarySide):
    """Its tables and its worker are statements, named parameters for what differs."""

    insert: ClassVar[str]
    take: ClassVar[str]
    done: ClassVar[str]
    select: ClassVar[str] = ""
    made: ClassVar[str]

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            for text in self.made.replace("%%", "%").split(";"):
                conn.execute(text.encode())

    def add(
        self,
        conn: Conn,
        count: int = 1,
        *,
        kind: str | None = None,
        queue: str | None = None,
        attempts: int = 0,
        due_in: float | None = None,
    ) -> list[str]:
        given = {"kind": kind or self.kinds[0], "queue": queue or "default", "attempts": attempts, "due_in": due_in}
        return [self._row(conn, self.insert, **given)[0] for _ in range(count)]

    def claim(self, conn: Conn) -> str | None:
        row = self._row(conn, self.take)
        return None if row is None else str(row[0])

    def complete(self, conn: Conn, native_id: str) -> None:
        conn.execute(self.done.encode(), {"id": native_id})

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        with conn.cursor(row_factory=dict_row) as cursor:
            return cursor.execute(self.select.encode(), {"id": native_id}).fetchall()

    def _row(self, conn: Conn, text: str, **values: Any) -> Any:
        return conn.execute(text.encode(), values).fetchone()
