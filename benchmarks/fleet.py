"""A job's wait in a fleet of workers with 8 slots each, beside Procrastinate: 200 jobs of 50 ms arrive a second."""

import json
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg
from procrastinate.schema import SchemaManager

from benchmarks.deployed import sql
from benchmarks.report import Report, arguments
from benchmarks.stage import SERVER, cpu_of
from benchmarks.uneven import DEFER, HANDLERS, PUBLISH, waits_ms
from tests.harness.command import Command
from tests.servers.base import run_server, wait_until
from tests.servers.postgres import new_cluster, new_database

RATE, JOB_S, SLOTS = 200, 0.05, 8
SINK = {"type": "local", "handlers": {"*": "uneven_jobs:handle"}, "concurrency": SLOTS}
SESSIONS = "select pid from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()"
TRANSACTIONS = "select xact_commit + xact_rollback from pg_stat_database where datname = current_database()"


def main():
    parser = arguments("fleet")
    parser.add_argument("--seconds", type=int, default=20)
    parser.add_argument("--workers", type=int, action="append")
    parser.add_argument("--idle", type=int, default=30, help="the seconds for which idle transactions are counted")
    parser.add_argument("--alone", action="store_true", help="leave Procrastinate out")
    parser.add_argument("--order", choices=("none", "key"), default="none")
    asked = parser.parse_args()
    SINK["order"] = asked.order
    report = Report("fleet", check=asked.check)
    fleets = {"ours": (ours, PUBLISH)} | ({} if asked.alone else {"Procrastinate": (procrastinate, DEFER)})
    with new_cluster(18) as cluster, cluster.run(**SERVER, max_connections=200):
        for workers in asked.workers or (3, 20):
            for name, (fleet, write) in fleets.items():
                with new_database(cluster.url()) as url, fleet(url, workers):
                    measure(report, f"{workers} of {name}", url, write, asked, at_most=15 if name == "ours" else None)
    report.finish()


def measure(report, name, url, write, asked, at_most):
    time.sleep(3)  # The relays learn of each other.
    before = {pid: cpu_of(pid) for (pid,) in sql(url, SESSIONS)}
    waits = sorted(waits_ms(url, write, asked.seconds, JOB_S, JOB_S, rate=RATE))
    after = {pid: cpu_of(pid) for (pid,) in sql(url, SESSIONS)}
    report.add(f"{name}: median wait", statistics.median(waits), "ms", at_most=at_most)
    report.add(f"{name}: p99", waits[len(waits) * 99 // 100], "ms")
    report.add(f"{name}: connections", len(after), "connections")
    cpu_s = sum(seconds - before.get(pid, 0.0) for pid, seconds in after.items())
    report.add(f"{name}: PostgreSQL's CPU", 1e3 * cpu_s / len(waits), "ms a job")
    if asked.idle:
        time.sleep(12)  # An idle backend reports its counters within 10 seconds.
        with psycopg.connect(url, autocommit=True) as conn:
            (first,) = conn.execute(TRANSACTIONS).fetchone()
            time.sleep(asked.idle)
            (last,) = conn.execute(TRANSACTIONS).fetchone()
        report.add(f"{name}: idle", (last - first) / asked.idle, "transactions a second")


@contextmanager
def ours(url, workers):
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        relay = Command(url, Path(folder))
        relay.configure('routes = [{ kind = "*", sink = "main" }]')
        variables = {"RELAY_SINKS": json.dumps({"main": SINK}), "PYTHONPATH": str(HANDLERS), "RELAY_LOG_LEVEL": "error"}
        relay("migrate", **variables)
        relay("apply", **variables)
        for _ in range(workers):
            stack.callback(stack.enter_context(relay.start("run", **variables)).kill)
        serving = "select from relay.serving where waits is null"
        wait_until(lambda: len(sql(url, serving)) == workers, timeout=120, interval=0.5)
        yield


@contextmanager
def procrastinate(url, workers):
    sql(url, SchemaManager.get_schema())
    listening = f"{SESSIONS} and query ~* '^listen'"
    with ExitStack() as stack:
        for _ in range(workers):
            argv = [sys.executable, HANDLERS / "uneven_jobs.py", str(SLOTS)]
            stack.enter_context(run_server(argv, ready=lambda: True, env={"DATABASE_URL": url}))
        wait_until(lambda: len(sql(url, listening)) == workers, timeout=120, interval=0.5)
        yield


if __name__ == "__main__":
    main()
