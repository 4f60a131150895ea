"""Ends the database sessions of relays that have stalled inside a transaction.

A backend commits only after it has sent its answer. If the relay freezes while it receives a batch, the backend keeps
its locks, and no time-out of PostgreSQL applies. The claim is not committed either, so there is no lease to run out.

Reading the batch after the commit would avoid that, but would cost each claim a further transaction.
"""

from collections.abc import Callable, Mapping

from psycopg.types.json import Jsonb

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log


class StalledSessions(MaintenanceJob):
    """Terminates a session that has stalled for longer than the lease, which rolls its transaction back.

    Args:
        leases: returns the lease of each sink, in seconds. For other sessions, the database's timeout applies.
    """

    name = "stalled_sessions"
    interval_s = 3.0
    max_interval_s = 30.0

    def __init__(self, database: Database, leases: Callable[[], Mapping[str, float]]) -> None:
        super().__init__(database)
        self._leases = leases

    def run(self) -> Result:
        limits = {"leases": Jsonb(self._leases()), "timeout": self.database.timeout}
        with self.database.transaction() as conn:
            conn.execute(statement("database/database/as_login_role"))
            ended = conn.execute(statement("maintenance/maintenance/end_stalled_sessions"), limits).fetchall()
        for pid, sink, seconds in ended:
            log.warning(
                "stalled session ended", code="stalled_session_ended", pid=pid, sink=sink, seconds=round(seconds)
            )
        return Result(len(ended))
