"""Counts a library's finished jobs. If its workers keep up, only these show which queues and features are in use."""

from typing import Final, NamedTuple

from relay.adopt.libraries import table_checks
from relay.adopt.libraries.table_locks import begin_reading
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database

NEWEST_JOBS: Final = 10_000
"""The number of finished jobs that are examined."""


class FinishedJobs(NamedTuple):
    """The finished jobs of one kind in one queue. The field names are JSON keys."""

    kind: str | None
    queue: str | None
    reason: str | None
    """Why such jobs cannot move; None if they can."""
    jobs: int
    example: str
    """The id of one of the jobs."""


def read_history(database: Database, adoption: AdoptionSettings) -> list[FinishedJobs]:
    """Count the newest finished jobs. Raises `ActionRequired` if the tables do not match the library."""
    library = adoption.adapter
    with database.transaction() as conn:
        begin_reading(conn, library)
        table_checks.check(conn, adoption, thorough=False)
        if not library.has("history"):
            return []
        params = {**library.values(), **adoption.filters, "limit": NEWEST_JOBS}
        return [FinishedJobs(*row) for row in conn.execute(library.statement("history"), params)]
