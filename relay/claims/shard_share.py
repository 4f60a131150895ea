"""Divides the shards of an ordered backlog among the workers of all relays.

A busy worker settles one claim and makes the next in the same transaction, so other workers never see its shards free.
Each worker therefore limits its own claims. The limit affects only throughput: the claims themselves keep the order.
"""

from typing import Final

from relay.basics.statements import statement
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.runtime.timers import Interval

RECOUNT_INTERVAL_S: Final = 1.0
"""Seconds between two counts of the workers and shards during a backlog."""
_NO_MESSAGE: Final = 2**63 - 1


class ShardShare:
    """The number of shards that one worker may claim at a time during a backlog."""

    def __init__(self, database: Database, settings: SinkSettings, watermarks: Watermarks) -> None:
        self._database = database
        self._settings = settings
        self._watermarks = watermarks
        self._timer = Interval(RECOUNT_INTERVAL_S)
        self.workers = settings.workers
        """The total number of workers for this sink, across all relays that can deliver its messages."""
        self.limit = settings.shards
        """The number of shards that have messages, divided by `workers`."""

    def recount(self) -> None:
        """Update `workers` and `limit`, at most once in `RECOUNT_INTERVAL_S`."""
        if not self._timer.fire():
            return
        params = {"sink": self._settings.name}
        ((registered_workers,),) = self._database.query(statement("claims/claims/registered_workers"), params)
        self.workers = max(registered_workers, self._settings.workers)
        self.limit = self._settings.shards
        if registered_workers > 1:
            scan_params = {"watermarks": list(self._watermarks.snapshot.after), "highest": _NO_MESSAGE}
            heads = self._database.query(statement("claims/claims/watermarks"), params | scan_params)
            # A backlog of retried messages lies below the watermarks, so its shards are not counted.
            nonempty_shards = sum(head < _NO_MESSAGE for (head,) in heads) or self._settings.shards
            self.limit = max(1, nonempty_shards // self.workers)
