"""The pages that PostgreSQL reads for each job beside an old snapshot, with retries, delays or a rate.

An hour of 50 jobs a second is modelled: its first and last seconds run at that rate, and the jobs between them as fast
as they can. So the dead rows are real, and only the tables that change with the clock are smaller than after an hour.
"""

import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from benchmarks import textbook
from benchmarks.meltdown_load import in_background
from benchmarks.report import Report, arguments
from benchmarks.stage import PAYLOAD_BYTES, SERVER
from tests.harness.command import Command
from tests.servers.base import wait_until
from tests.servers.postgres import new_cluster, new_database

CONFIGURATION = """
routes = [{{ kind = "*", sink = "jobs" }}]
[sinks.jobs]
type = "local"
jobs = ["timed_jobs"]
{keys}
"""
WRITE = f"""
insert into relay.outbox (kind, key, run_at, payload)
select 'timed', floor(random() * 10000)::text, clock_timestamp() + make_interval(secs => nullif(%(delay)s::float8, 0)),
       json_build_object('due', date_part('epoch', clock_timestamp()) + %(delay)s, 'fails', random() < %(failing)s,
                         'text', repeat('x', {PAYLOAD_BYTES - 60}))
  from generate_series(1, %(jobs)s)
"""
PAGES = """
select sum(pg_stat_get_blocks_fetched(oid))::bigint from pg_class
 where relnamespace in ('relay'::regnamespace, 'public'::regnamespace)
"""
STEP = 2000
"""The jobs that are written at once between the two measurements."""
SETTLE_S = 12
"""The seconds at the steady rate before each measurement. Retries end in them, and idle backends report their pages."""


class Load(NamedTuple):
    name: str
    rate: int
    jobs: int
    """The jobs between the two measurements."""
    failing: float = 0.0
    delay: float = 0.0
    keys: str = ""
    has_snapshot: bool = True


LOADS = {
    "retries": Load("an hour, a tenth retried", 50, 180_000, failing=0.1),
    "ordered": Load("an hour, a tenth retried, ordered", 50, 180_000, failing=0.1, keys='order = "key"'),
    "rate": Load("an hour with a rate", 50, 180_000, keys='rate = "100000/s"\nbatch_messages = 10'),
    "delays": Load("three minutes, each delayed", 500, 90_000, delay=0.5),
    "control": Load("three minutes, each delayed, no snapshot", 500, 90_000, delay=0.5, has_snapshot=False),
    "textbook": Load("an hour, textbook, no retries", 50, 180_000),
}


def main() -> None:
    parser = arguments("dead_rows")
    parser.add_argument("--only", action="append", choices=LOADS)
    parser.add_argument("--seconds", type=int, default=60, help="the length of each measurement")
    parser.add_argument("--share", type=float, default=1.0, help="the fraction of the jobs between them")
    options = parser.parse_args()
    report = Report("dead_rows", check=options.check)
    with new_cluster(18) as cluster, cluster.run(**SERVER):
        for name in options.only or LOADS:
            with new_database(cluster.url()) as url, tempfile.TemporaryDirectory() as folder:
                load = LOADS[name]._replace(jobs=int(LOADS[name].jobs * options.share))
                measure(report, url, Path(folder), load, options.seconds, is_ours=name != "textbook")
    report.finish()


def measure(report: Report, url: str, folder: Path, load: Load, seconds: int, *, is_ours: bool) -> None:
    relay, waits = Command(url, folder), folder / "waits"
    relay.configure(CONFIGURATION.format(keys=load.keys))
    relay("migrate")
    relay("apply")
    waits.touch()
    with ExitStack() as stack:
        conn = stack.enter_context(psycopg.connect(url, autocommit=True))
        write, done = stack.enter_context(ours(relay, conn, load, waits) if is_ours else theirs(url, conn))
        holder = stack.enter_context(psycopg.connect(url, autocommit=True))
        if load.has_snapshot:
            holder.execute("begin isolation level repeatable read; select count(*) from pg_class")
        for moment in ("at first", "at the end"):
            for _ in range(load.jobs // STEP if moment == "at the end" else 0):
                wanted = done() + STEP
                write(STEP)
                wait_until(lambda wanted=wanted: done() >= wanted - (STEP // 2 if load.delay else 0), timeout=120)
            steadily(write, load.rate, SETTLE_S)
            pages, jobs = conn.execute(PAGES).fetchone()[0], done()
            steadily(write, load.rate, seconds)
            pages, last = conn.execute(PAGES).fetchone()[0] - pages, done()
            report.add(f"{load.name}: {moment}", pages / (last - jobs), "pages a job")
            if late := [float(line) for line in waits.read_text().split()[jobs:last]]:
                report.add(f"{load.name}: {moment}, median wait", 1e3 * statistics.median(late), "ms")


def steadily(write: Callable[[int], None], rate: int, seconds: float) -> None:
    """Write single jobs at this rate a second."""
    started = time.monotonic()
    for number in range(int(rate * seconds)):
        time.sleep(max(0.0, started + number / rate - time.monotonic()))
        write(1)


Queue = tuple[Callable[[int], Any], Callable[[], int]]
"""A function that writes so many jobs, and one that returns how many have started."""


@contextmanager
def ours(relay: Command, conn: psycopg.Connection[Any], load: Load, waits: Path) -> Iterator[Queue]:
    def write(jobs: int) -> None:
        conn.execute(WRITE, {"delay": load.delay, "failing": load.failing, "jobs": jobs})

    variables = {"WAITS": str(waits), "PYTHONPATH": str(Path(__file__).with_name("handlers"))}
    with relay.start("run", RELAY_LOG_LEVEL="error", **variables) as process:
        try:
            yield write, lambda: waits.read_bytes().count(b"\n")
        finally:
            process.kill()


@contextmanager
def theirs(url: str, conn: psycopg.Connection[Any]) -> Iterator[Queue]:
    done = 0

    def claim_and_settle() -> float:
        nonlocal done
        if rows := textbook.claim(worker):
            textbook.settle(worker, rows)
        done += len(rows)
        return 0.02  # Once for each job, as a worker that is notified would ask.

    conn.execute(textbook.SCHEMA)
    with psycopg.connect(url, autocommit=True, prepare_threshold=None) as worker, in_background(claim_and_settle):
        yield lambda jobs: conn.execute(textbook.WRITE, [PAYLOAD_BYTES - 15, jobs]), lambda: done


if __name__ == "__main__":
    main()
