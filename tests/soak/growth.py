"""What must stay flat: how it is measured, and how much it may grow."""

from statistics import median
from typing import NamedTuple

import psutil

MIB = 2**20
ALLOWED = {"MiB of memory": 12, "descriptors": 8, "threads": 4, "sessions": 4, "MiB on disk": 2, "rows": 200}
"""By unit. They allow for what a relay opens at first need, and for the rows between two runs of autovacuum."""
FEWEST_SAMPLES = 60
"""A shorter run is not judged: the relays still load code and open connections as each fault comes the first time."""

SESSIONS = "select count(*) from pg_stat_activity where application_name like 'outbox-relay%'"
# Two tables keep their rows for 24 hours by design: the dashboard's charts, and what was found to have arrived.
TABLES = """
select relname, pg_total_relation_size(oid) from pg_class
 where relnamespace = 'relay'::regnamespace and relkind = 'r' and relname not in ('figures_minutes', 'arrived')
"""


class Gauge(NamedTuple):
    name: str
    unit: str


def measure(conn, pids):
    """Return the value of each gauge now. `pids` are those of the relays that are never killed."""
    sample = {}
    for number, process in enumerate(map(psutil.Process, pids), 1):
        sample[Gauge(f"relay {number}", "MiB of memory")] = process.memory_info().rss / MIB
        sample[Gauge(f"relay {number}", "descriptors")] = process.num_fds()
        sample[Gauge(f"relay {number}", "threads")] = process.num_threads()
    sample[Gauge("all relays", "sessions")] = conn.execute(SESSIONS).fetchone()[0]
    for table, size in conn.execute(TABLES).fetchall():
        sample[Gauge(f"relay.{table}", "MiB on disk")] = size / MIB
        sample[Gauge(f"relay.{table}", "rows")] = conn.execute(f"select count(*) from relay.{table}").fetchone()[0]
    return sample


def judge(report, samples):
    """Add the growth of each gauge to the report, but not of tables that never changed.

    Growth is the median of the run's last quarter less that of its second. The first quarter is the warm-up.
    """
    quarter = len(samples) // 4
    bars = ALLOWED if len(samples) >= FEWEST_SAMPLES else {}
    for gauge in samples[0] if quarter else ():
        values = [sample[gauge] for sample in samples]
        if not gauge.name.startswith("relay.") or len(set(values)) > 1:
            early, late = median(values[quarter : 2 * quarter]), median(values[-quarter:])
            versus = f"{early:.4g} to {late:.4g}, at most {max(values):.4g}"
            report.add(f"{gauge.name}: growth", late - early, gauge.unit, versus=versus, at_most=bars.get(gauge.unit))
