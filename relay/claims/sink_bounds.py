"""Lets a claim find a sink's returned messages and stuck keys without scanning deleted rows.

A *returned* message has become ready under an id that claims may have passed already, as after a retry or a delay.
Other modules say that such a message *came back*.

Each returned message and each stuck key stores the id of the transaction that wrote it, as a claim does. `advance`
reads from one snapshot the lowest id of a returned message, and the lowest transaction id of a stuck key. Later reads
start from these two values. Rows that the snapshot could not see are found by their transaction ids, with the bound
that `open_claims.py` describes.
"""

from typing import Any, Final

from relay.basics.statements import statement
from relay.claims.open_claims import OpenClaims
from relay.database.connection import Database
from relay.runtime.timers import Interval

FROM_THE_START: Final = {"returned_after": 0, "stuck_since": 0}
FULL_SCAN_INTERVAL_S: Final = 60.0
"""Seconds between searches for rows that were written while triggers were off."""


class SinkBounds(OpenClaims):
    """The arguments of `relay.open_claims`, `relay.returned_after` and `relay.first_stuck_keys`, for one worker."""

    def __init__(self, database: Database, sink: str) -> None:
        super().__init__(database)
        self._sink = sink
        self._full_scan = Interval(FULL_SCAN_INTERVAL_S)

    def _reset(self, server: str | None) -> None:
        super()._reset(server)
        self._params |= FROM_THE_START

    def advance(self) -> None:
        params: dict[str, Any] = self.params() | {"sink": self._sink}
        params |= FROM_THE_START if self._full_scan.fire() else {}
        ((*xids, returned_after, first_stuck_xid),) = self._database.query(
            statement("claims/claims/sink_bounds"), params
        )
        self.saw(*xids)
        bound_xid = self._params["since"]
        stuck_since = bound_xid if first_stuck_xid is None else min(bound_xid, first_stuck_xid)
        self._params |= {"returned_after": returned_after, "stuck_since": stuck_since}
