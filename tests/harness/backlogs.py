"""Helpers for tests of how a backlog is monitored."""

import json
from contextlib import closing

from relay.database.connection import Database
from relay.telemetry.stats import Snapshot, read_stats
from tests.harness.outbox import Outbox

QUICK_COUNTS = """
from relay.admin import bottlenecks
from relay.adopt import adoptions
from relay.adopt.inventory import backlog
from relay.process import registration
from relay.telemetry import stats_collector
adoptions.FIRST_COUNT_S = registration.RENEW_INTERVAL_S = 0.5
stats_collector.INTERVAL_S = stats_collector.MAX_INTERVAL_S = 0.5
backlog.COUNT_INTERVAL_S = backlog.COUNT_TIME_FRACTION = 1.0
bottlenecks.BEHIND_S = bottlenecks.MIN_TABLE_TREND_S = 1.0
"""


def stored_stats(outbox: Outbox) -> Snapshot | None:
    with closing(Database(outbox.url)) as database:
        stats = read_stats(database)
    return stats.snapshot if stats else None


def doctor_codes(outbox: Outbox) -> set[str]:
    return {finding["code"] for finding in json.loads(outbox.run_relay("doctor", "--json").stdout)["findings"]}
