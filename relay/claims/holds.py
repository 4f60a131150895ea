"""Parks held messages before claims reach them.

A worker normally parks the held messages that it has claimed. But a rate or a window keeps claims small. Each held
message could then use up a whole claim, and the other messages would wait behind them.
"""

from relay.basics.statements import statement
from relay.claims.ctid import Ctids
from relay.claims.stuck_keys import park_on_hold
from relay.config.settings import SinkSettings
from relay.database.connection import Database

MESSAGES_PER_CALL = 1000
"""The number of messages that one call checks, in all shards together."""
MIN_MESSAGES_PER_SHARD = 50


def park_ahead(database: Database, settings: SinkSettings, after_id: int) -> None:
    """Check the sink's next ready messages after `after_id`, and park the unclaimed ones that a hold matches. Raises as
    `Database.query` does.
    """
    shards = max(settings.shards, 1)
    scan_params = {
        "sink": settings.name,
        "shards": shards,
        "after": after_id,
        "each": max(MESSAGES_PER_CALL // shards, MIN_MESSAGES_PER_SHARD),
    }
    with database.transaction() as conn:
        hold_by_ctid = {
            ctid: hold
            for ctid, hold in conn.execute(statement("admin/holds/lock_ahead"), scan_params, binary=True)
            if ctid
        }
        if not hold_by_ctid:
            return
        ctids_by_hold: dict[int, Ctids] = {}
        params = {"ctids": Ctids(hold_by_ctid), "wait": False}
        for (ctid,) in conn.execute(statement("admin/messages/unclaimed"), params, binary=True).fetchall():
            ctids_by_hold.setdefault(hold_by_ctid[ctid], Ctids()).append(ctid)
        for hold, ctids in sorted(ctids_by_hold.items()):
            park_on_hold(conn, ctids, hold)
