"""Replica identities: PostgreSQL refuses to update or delete rows of a published table that has none.

A publication can be created while relays run. Until this job has set the identity, settles fail and are tried again,
heartbeats go on, and nothing is sent twice.

Only published tables get the identity, because at `wal_level = logical` it makes every delete write the whole row to
the WAL. An event trigger could set it at the moment of publication, but needs a superuser.
"""

from relay.database.connection import Database
from relay.database.locks import holders
from relay.database.schema import identity_attempts
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log
from relay.runtime.timers import Interval

LOG_INTERVAL_S = 30.0
"""Seconds between warnings while a table stays locked."""


class ReplicaIdentity(MaintenanceJob):
    """Sets `REPLICA IDENTITY FULL` on each of the relay's tables that needs it because a publication covers it. If a
    table is locked, the run gives up after two seconds, and warns.
    """

    name = "replica_identity"
    interval_s = 1.0

    def __init__(self, database: Database) -> None:
        super().__init__(database)
        self._log_timer = Interval(LOG_INTERVAL_S)

    def run(self) -> Result:
        for is_set in identity_attempts(self.database, back=False):
            if is_set is None:
                break
            if is_set:
                log.info("replica identity is full now, because a publication needs it", code="replica_identity_set")
                continue
            if self._log_timer.fire():
                log.warning(
                    "messages cannot be settled: a publication needs replica identity full, and the table is locked",
                    code="replica_identity_blocked",
                    by=holders(self.database),
                )
            break
        return Result()
