"""Lets a read of `relay.claims` find the open claims without scanning all the ended ones.

While a session holds an old snapshot, every ended claim stays in the table and its indexes. So claims are indexed by
the id of the transaction that inserted them, and a reader remembers one such id, the *bound*. It reads all claims from
the bound on.

For the claims below the bound, the reader keeps a list of transaction ids from the snapshot in which it set the bound.
The list has the transactions whose claims were open in that snapshot, and those that were still running. No other
transaction below the bound can have an open claim. So no claim is missed, and no long transaction or long lease holds
the bound back.

The bound is always the transaction id of a claim that the reader has seen. Claims commit synchronously, so after a
crash the server does not use that id or a lower one again. Another server might, so `relay.open_claims` ignores a bound
that came from another server.
"""

from collections.abc import Sequence
from typing import Any

from relay.basics.statements import statement
from relay.database.connection import Database


class OpenClaims:
    """The arguments of `relay.open_claims`, for one thread and its connection."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._connection_count = database.connections
        self._reset(None)

    def _reset(self, server: str | None) -> None:
        self._params: dict[str, Any] = {"server": server, "since": 0, "older_xids": "{}"}
        self._newest_xid = 0
        """The highest transaction id of a claim that was seen: the next bound."""

    def params(self) -> dict[str, Any]:
        """Return the statement parameters `server`, `since` and `older_xids`. Connects if necessary, and raises as
        `Database.connection` does.
        """
        self._database.connection()
        if self._connection_count != self._database.connections:
            # The database may have been restored on the same server.
            self._connection_count = self._database.connections
            self._reset(None)
        return self._params

    def advance(self) -> None:
        """Raise the bound to the newest claim that the previous call saw. Raises as `Database.query` does.

        The bound lags by one call so that few transactions below it are still running. Each such transaction costs
        every read an extra index lookup.
        """
        self.saw(*self._database.query(statement("claims/claims/open_xids"), self.params())[0])

    def saw(self, server: str, claim_xids: Sequence[int], running_xids: Sequence[int], next_xid: int) -> None:
        """Raise the bound, given a result of the statement `claims/claims/open_xids`."""
        if server != self._params["server"]:
            self._reset(server)
        bound_xid = self._newest_xid
        older_xids = ",".join({str(xid) for xid in (*claim_xids, *running_xids) if xid < bound_xid})
        self._params = {"server": server, "since": bound_xid, "older_xids": f"{{{older_xids}}}"}
        # A claim that was restored from a dump may have a transaction id that this server has not reached yet.
        self._newest_xid = max([bound_xid, *(xid for xid in claim_xids if xid < next_xid)])
