"""The classic collapse of a queue in a table: a steady producer, and a transaction that stays open, first on the
primary and then on a standby with feedback. `relay doctor` names it, and `relay watchdog` ends it.

An hour is scaled down to half a minute. 50 messages a second, claimed one by one, become 6,000 a second, claimed 120 at
a time: as many dead rows lie in the way, and a claim has as much time before the queue grows (20 ms). A tenth of the
messages is delayed, and a tenth fails once.
"""

import json
import select
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count, pairwise
from pathlib import Path
from typing import Any

import psycopg
from psycopg.conninfo import make_conninfo

from benchmarks import textbook
from benchmarks.meltdown_load import (
    BATCH,
    RATE,
    TEXTBOOK_WRITE,
    WRITE,
    Work,
    producer,
    relay_worker,
    running,
    textbook_worker,
)
from benchmarks.meltdown_pictures import QUEUES, Run, Sample, draw
from benchmarks.report import RESULTS, Report, arguments
from benchmarks.stage import cpu_of
from tests.harness.command import Command
from tests.servers.postgres import with_database
from tests.servers.standby import Pair, new_pair

CALM_S, RECOVERY_S = 5, 15
SERVER = {"shared_buffers": "512MB", "max_wal_size": "16GB", "checkpoint_timeout": "1h", "autovacuum_naptime": "1s"}

ROLES = """
create role analyst login;
create role relay_watchdog login in role relay_worker, pg_read_all_stats, pg_signal_backend;
"""
CONFIGURATION = """
database.standbys = ["{standby}"]
sinks.events = {{ type = "memory", keep = false, batch_messages = {batch}, order = "{order}" }}
routes = [{{ kind = "*", sink = "events" }}]
[watchdog]
url = "{own_primary}"
standbys = ["{own_standby}"]
dry_run = false
interval = "500ms"
rules = [{{ role = "analyst", limit = {limit} }}]
"""
DEAD = "select sum(n_dead_tup)::bigint from pg_stat_user_tables"
WORKERS = "select pid from pg_stat_activity where application_name ~ '^(textbook|outbox-relay)'"


def main() -> None:
    parser = arguments("meltdown")
    parser.add_argument("--queue", action="append", choices=QUEUES, help="run only this one; draw it with earlier runs")
    parser.add_argument(
        "--seconds", type=int, default=30, help="the watchdog's limit: for so long each snapshot is held"
    )
    parser.add_argument("--pictures", type=Path, default=RESULTS, help="the folder for the pictures")
    options = parser.parse_args()
    report = Report("meltdown", check=options.check)
    RESULTS.mkdir(exist_ok=True)
    files = {queue: RESULTS / f"meltdown-{queue}.json" for queue in QUEUES}
    for queue in options.queue or QUEUES:
        files[queue].write_text(json.dumps(melt(queue, options.seconds)), encoding="utf-8")
    runs = {queue: Run.of(json.loads(file.read_bytes())) for queue, file in files.items() if file.exists()}
    for queue, run in runs.items():
        summarize(report, queue, run)
    draw(runs, options.pictures)
    report.finish()


def melt(queue: str, limit: int) -> Run:
    """The whole story for one queue, on fresh servers."""
    with ExitStack() as stack:
        pair = with_app_database(stack.enter_context(new_pair(18, **SERVER)))
        conn = stack.enter_context(psycopg.connect(pair.primary, autocommit=True))
        relay = Command(pair.primary, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        prepare(relay, pair, conn, "key" if queue == "ordered" else "none", limit)
        watchdog = stack.enter_context(running(relay, "watchdog"))
        work = stack.enter_context(textbook_worker(pair.primary) if queue == "textbook" else relay_worker(relay))
        written = stack.enter_context(producer(pair.primary, TEXTBOOK_WRITE if queue == "textbook" else WRITE))
        started = time.monotonic()
        story = stack.enter_context(ThreadPoolExecutor(1)).submit(hold_twice, relay, pair, limit, started)
        samples = list(sample(conn, work, written, started, story.done))
        holds, said = story.result()
        watchdog.terminate()
        return Run(samples, holds, [*said, watchdog.communicate()[1], relay("audit")])


def with_app_database(servers: Pair) -> Pair:
    with psycopg.connect(servers.primary, autocommit=True) as conn:
        conn.execute("create database app")
    return Pair(with_database(servers.primary, "app"), with_database(servers.standby, "app"), servers.programs)


def prepare(relay: Command, pair: Pair, conn: psycopg.Connection[Any], order: str, limit: int) -> None:
    own = {f"own_{name}": make_conninfo(getattr(pair, name), user="relay_watchdog") for name in ("primary", "standby")}
    relay.configure(CONFIGURATION.format(standby=pair.standby, batch=BATCH, order=order, limit=limit, **own))
    relay("migrate")
    relay("apply")
    conn.execute(ROLES + textbook.SCHEMA)
    pair.catch_up()


def hold_twice(relay: Command, pair: Pair, limit: int, started: float) -> tuple[list[tuple[float, float]], list[str]]:
    """Hold a snapshot on each server until the watchdog ends it. Returns from when to when, and the doctor's words."""
    holds, said = [], []
    time.sleep(CALM_S)
    for url in (pair.primary, pair.standby):
        with closing(
            psycopg.connect(url, user="analyst", application_name="monthly-report", autocommit=True)
        ) as holder:
            holder.execute("begin isolation level repeatable read; select count(*) from pg_class")
            began = time.monotonic() - started
            time.sleep(limit * 0.7)
            said.append(relay.run("doctor", f"--max-age={limit // 2}s").stdout)
            if not select.select([holder], [], [], limit + 30)[0]:
                raise TimeoutError("the watchdog did not end the session")
            holds.append((began, time.monotonic() - started))
        time.sleep(RECOVERY_S)
    return holds, said


def sample(
    conn: psycopg.Connection[Any],
    work: Callable[[], Work],
    written: Callable[[], int],
    started: float,
    done: Callable[[], bool],
) -> Iterator[Sample]:
    """Once a second. The length of the queue is not counted in the table: that would wade through the dead rows too."""
    before, cpu_before = work(), {pid: cpu_of(pid) for (pid,) in conn.execute(WORKERS)}
    for second in count(1):
        time.sleep(max(0.0, started + second - time.monotonic()))
        if done():
            return
        wrote, now, cpu = written(), work(), {pid: cpu_of(pid) for (pid,) in conn.execute(WORKERS)}
        ((dead,),) = conn.execute(DEAD)
        claim_ms = 1e3 * (now.claim_seconds - before.claim_seconds) / max(1, now.claims - before.claims)
        used = sum(seconds - cpu_before.get(pid, 0.0) for pid, seconds in cpu.items())
        yield Sample(second, max(0, wrote - now.delivered), claim_ms, dead, used, wrote)
        before, cpu_before = now, cpu


def summarize(report: Report, queue: str, run: Run) -> None:
    """Medians of five seconds: before the first snapshot, and at the end of each."""
    ends = {"before": run.holds[0][0], "primary": run.holds[0][1], "standby": run.holds[1][1]}
    for moment, end in ends.items():
        last = [one for one in run.samples if end - 5 < one.second <= end]
        waiting = statistics.median(one.waiting for one in last)
        bar = RATE if queue != "textbook" else None
        report.add(f"{queue}, {moment}: queue length", waiting, "messages", at_most=bar)
        report.add(f"{queue}, {moment}: claim", statistics.median(one.claim_ms for one in last), "ms")
        report.add(f"{queue}, {moment}: server CPU", statistics.median(one.cpu for one in last), "cores")
        report.add(f"{queue}, {moment}: dead tuples, most", max(one.dead for one in last), "tuples")
    slowest = min(after.written - before.written for before, after in pairwise(run.samples))
    report.add(f"{queue}: the producer's slowest second", slowest, "messages")
    print("\n".join(run.said))


if __name__ == "__main__":
    main()
