"""Expiry: moves messages whose `expires_at` has passed to `relay.dead`."""

from collections import Counter
from collections.abc import Callable, Mapping
from itertools import accumulate
from typing import Any

from relay.basics.statements import statement
from relay.claims.claim import EXPIRED
from relay.claims.ctid import Ctids
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.maintenance.floors import Floors
from relay.maintenance.job import MaintenanceJob, Result
from relay.runtime.log import log
from relay.telemetry.logs import log_expired
from relay.telemetry.metrics import Metrics
from relay.telemetry.stats import UNKNOWN

MAX_MESSAGES = 1000
"""The maximum number of messages that one run expires."""
MAX_BYTES = 16 * 2**20
"""The size limit of one run in bytes. A limit is needed because the run copies the messages to `relay.dead`."""


def expire(database: Database, floors: Mapping[str, Any] = NO_FLOORS) -> Counter[str]:
    """Move one batch of expired, unclaimed messages to `relay.dead`. Return their number by sink."""
    if database.query(statement("maintenance/maintenance/any_expired"), dict(floors)) == [(False,)]:
        return Counter()
    with database.transaction() as conn:
        limit = {"messages": MAX_MESSAGES, **floors}
        rows = conn.execute(statement("maintenance/maintenance/lock_expired_messages"), limit, binary=True).fetchall()
        sizes_before = accumulate((size for *_, size in rows), initial=0)
        batch = {row[0]: row for row, size_before in zip(rows, sizes_before, strict=False) if size_before < MAX_BYTES}
        params = {"ctids": Ctids(batch), "wait": False}
        ctids = Ctids(ctid for (ctid,) in conn.execute(statement("admin/messages/unclaimed"), params, binary=True))
        if ctids:
            ids = [batch[ctid][1] for ctid in ctids]
            dead_params = {
                "ids": ids,
                "untried": ids,
                "expired": ids,
                "reasons": [EXPIRED] * len(ids),
                "keep_token": None,
            }
            conn.execute(statement("admin/messages/withdraw"), {"ctids": ctids})
            no_tracebacks = {"tracebacks": None, "tracebacks_with_text": None}
            conn.execute(statement("claims/settle/dead"), {**dead_params, **no_tracebacks, "ctids": ctids})
    return Counter(batch[ctid][2] for ctid in ctids)


class Expiry(MaintenanceJob):
    """Expires one batch of messages, and logs and counts them.

    Args:
        is_known_sink: returns whether `relay.sinks` has a sink of this name.
    """

    name = "expiry"
    interval_s = 0.5
    max_interval_s = 10.0

    def __init__(
        self, database: Database, metrics: Metrics, is_known_sink: Callable[[str], bool], floors: Floors
    ) -> None:
        super().__init__(database)
        self._floors = floors
        self._metrics = metrics
        self._is_known_sink = is_known_sink

    def run(self) -> Result:
        expired = expire(self.database, self._floors.params)
        for sink, messages in expired.items():
            # Unknown sinks share one label, because writers can name any sink and a Prometheus series is never removed.
            self._metrics.expired(sink if self._is_known_sink(sink) else UNKNOWN, messages)
            log_expired(sink, messages)
        return Result(expired.total(), next_run_s=0 if expired else None)

    def log_failure(self, reason: str) -> None:
        log.warning("expired messages were not removed", code="waiting_upkeep_failed", reason=reason)
