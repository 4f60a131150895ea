"""Parks messages on hold before claims reach them.

A claim parks those that it meets. But a rate or a window keeps claims small, so each of these messages
could need a claim of its own, and free messages would wait behind them.
"""

from __future__ import annotations

from relay.basics.statements import statement
from relay.claims.ctid import Ctids
from relay.claims.stuck_keys import park_on_hold
from relay.config.settings import SinkSettings
from relay.database.connection import Database

MESSAGES = 1000
"""The number of messages that one call checks, in all shards together."""
FEWEST_OF_A_SHARD = 50


def park_ahead(database: Database, settings: SinkSettings, after: int) -> None:
    """Check the sink's next ready messages after the id `after`, and park the unclaimed ones that a hold matches.
    Raises as `Database.query` does.
    """
    shards = max(settings.shards, 1)
    ahead = {
        "sink": settings.name,
        "shards": shards,
        "after": after,
        "each": max(MESSAGES // shards, FEWEST_OF_A_SHARD),
    }
    with database.transaction() as conn:
        holds = {
            ctid: hold for ctid, hold in conn.execute(statement("admin/holds/lock_ahead"), ahead, binary=True) if ctid
        }
        if not holds:
            return
        by_hold: dict[int, Ctids] = {}
        locked = {"ctids": Ctids(holds), "wait": False}
        for (ctid,) in conn.execute(statement("admin/messages/unclaimed"), locked, binary=True).fetchall():
            by_hold.setdefault(holds[ctid], Ctids()).append(ctid)
        for hold, ctids in sorted(by_hold.items()):
            park_on_hold(conn, ctids, hold)
