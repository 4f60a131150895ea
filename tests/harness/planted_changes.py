"""The changes to the product that plant each bug. `planted.py` names the tests that catch them."""

from tests.model.planted import PLANTS

POOL = [("relay/database/pool.py", "self.last.has_lost_backend", "False")]
"""A worker overtakes its lost statement on another connection. No world has the standby that would show it."""
CHANGES = {name: plant.changes for name, plant in PLANTS.items()} | {
    "any connection after a lost one": POOL,
    "a scan floor ignores open writers": [("relay/adopt/polling/scan_floor.py", ".next, writers)", ".next, [])")],
    "a publication copy is usable too early": [
        ("sql/adopt/comparison/debezium.sql", "age(s.catalog_xmin) < age(d.xmin)", "true")
    ],
    "a transfer resends rows that still wait": [
        ("relay/adopt/polling/table_transfer.py", "if still_waiting or not", "if not")
    ],
    "a transfer in steps resends rows that still wait": [
        ("relay/adopt/polling/transfer.py", 'adapter.has("unfinished")', "False")
    ],
    "a relay's setup adds a route": [
        ("relay/admin/apply.py", ' and not list(query(statement("admin/apply/configured_sinks")))', "")
    ],
    "false counts as consent": [
        (
            "relay/commands/run.py",
            "has_consent=setup",
            'has_consent=setup or "OUTBOX_RELAY_SETUP" in __import__("os").environ',
        )
    ],
    "other writers fill a bridge's buffer": [("sql/adopt/polling/backpressure.sql", "filter (where o.is_ours)", "")],
    "parked messages never count": [
        ("relay/adopt/polling/backpressure.py", "with_parked=has_workers", "with_parked=False")
    ],
    "a cut-over takes no rows during an outage": [
        ("relay/adopt/polling/backpressure.py", "return spares_table and ", "return ")
    ],
    "a share of no shards": [("relay/claims/shard_share.py", "max(1, nonempty_shards", "max(0, nonempty_shards")],
    "suspects stop all claims": [
        ("relay/delivery/suspects.py", "active_claim.received_at > self._quiet_until + START_WITHIN_S", "True")
    ],
}
