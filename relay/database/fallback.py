"""A fallback connection for statements that must not wait for a pooler."""

from typing import Any, LiteralString

from relay.database.connection import Database
from relay.errors import RelayError


class FallbackDatabase(Database):
    """Runs queries on one of two connections, and changes to the other after each failure.

    The application or its jobs can occupy all of a pooler's server connections. A direct connection still works then.
    """

    def __init__(self, preferred: Database, direct: Database) -> None:
        super().__init__("", timeout=preferred.timeout)
        self._connections = [preferred, direct]

    def query(self, sql: LiteralString, params: dict[str, Any] | None = None) -> list[tuple[Any, ...]]:
        try:
            return self._connections[0].query(sql, params)
        except RelayError:
            self._connections.reverse()
            raise

    def set_timeout(self, seconds: float) -> None:
        self.timeout = seconds
        for database in self._connections:
            database.set_timeout(seconds)

    def close(self) -> None:
        for database in self._connections:
            database.close()
