"""Commands and relays beside the backlog of an outage: 3,000,000 due messages, or 2,000,000 scheduled ones.

The commands run in this process, so their times leave out the start of Python. The drains go to a sink that discards.
"""

import io
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

from benchmarks.relays import run_relay
from benchmarks.report import Report, arguments
from benchmarks.stage import PAYLOAD_BYTES, Stage, stage
from relay import cli
from tests.servers.base import wait_until

DUE, SCHEDULED = 3_000_000, 2_000_000
SHARDS = 64
ROUNDS = 5
TIMED, TIMED_A_SECOND = 80, 4
CONFIGURATION = f"""
[sinks.events]
type = "memory"
keep = false
order = "key"
shards = {SHARDS}
history = "{{history}}"
[[routes]]
kind = "*"
sink = "events"
"""
# Without the trigger and with the indexes built afterwards, writing takes a fraction of the time.
FILL = f"""
insert into relay.outbox (sink, shard, kind, key, payload, run_at)
select 'events', relay.shard_of((n %% 100000)::text, null, {SHARDS}), 'event', n %% 100000,
       json_build_array(n, repeat('x', {PAYLOAD_BYTES - 15})),
       case when %(scheduled)s then now() + interval '1 day' * (1 + 30 * random()) end
  from (select generate_series(1, %(messages)s)) series (n)
"""
INDEXES = """
select indexrelid::regclass::text, pg_get_indexdef(indexrelid) from pg_index where indrelid = 'relay.outbox'::regclass
"""
WRITE_TIMED = """
insert into relay.outbox (kind, key, payload, run_at)
select 'timed', n, to_json(at), at
  from generate_series(1, %s) n, lateral (select now() + make_interval(secs => 2 + n::float8 / %s)) due (at)
"""
LATENESS = """
select extract(epoch from delivered_at - (payload #>> '{}')::timestamptz)::float8
  from relay.history where kind = 'timed'
"""


def main() -> None:
    parser = arguments("backlog")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the numbers of messages")
    parser.add_argument("--only-commands", action="store_true", help="leave out the lateness and the drains")
    options = parser.parse_args()
    report = Report("backlog", check=options.check)
    due, scheduled = round(DUE * options.scale), round(SCHEDULED * options.scale)
    for messages, state, measure_relay in ((scheduled, "scheduled", measure_lateness), (due, "due", measure_drain)):
        with backlog(messages, scheduled=state == "scheduled") as (here, folder):
            measure_commands(report, here, folder, f"{messages:,} {state}")
            if not options.only_commands:
                measure_relay(report, here, folder, f"{messages:,} {state}")
    if not options.only_commands:
        with backlog(due // 10) as (here, folder):
            measure_drain(report, here, folder, f"{due // 10:,} due")
    report.finish()


@contextmanager
def backlog(messages: int, *, scheduled: bool = False) -> Iterator[tuple[Stage, Path]]:
    """A server whose only sink has these messages, analyzed and vacuumed; and the folder of its relay.toml."""
    # The history records when a scheduled message was delivered.
    configuration = CONFIGURATION.format(history="1d") if scheduled else CONFIGURATION.replace("history =", "#")
    with (
        tempfile.TemporaryDirectory() as name,
        stage(18, configuration, Path(name), wal_level="minimal", max_wal_senders=0) as here,
    ):
        command(here, Path(name), "apply", "--yes")
        with here.conn.transaction():
            here.conn.execute("truncate relay.outbox; set local session_replication_role = replica")
            indexes = here.conn.execute(INDEXES).fetchall()
            here.conn.execute(f"drop index {', '.join(index for index, _ in indexes)}".encode())
            here.conn.execute(FILL.encode(), {"messages": messages, "scheduled": scheduled})
            for _, definition in indexes:
                here.conn.execute(definition)
        here.conn.execute("vacuum analyze relay.outbox")
        yield here, Path(name)


def command(here: Stage, folder: Path, *words: str) -> None:
    with (
        patch.dict(os.environ, RELAY_DATABASE_URL=here.url),
        redirect_stdout(io.StringIO()),
        redirect_stderr(io.StringIO()) as errors,
    ):
        try:
            cli.main(["--config", str(folder / "relay.toml"), *words])
        except SystemExit as ended:
            if ended.code:
                raise RuntimeError(errors.getvalue()) from None


def measure_commands(report: Report, here: Stage, folder: Path, shape: str) -> None:
    count = partial(here.conn.execute, "select count(*) from relay.outbox")
    before = temporary_files(here)
    for line, bar in (("status", 2), ("messages list", 2), ("messages list --key none", None)):
        pairs = [(seconds(partial(command, here, folder, *line.split())), seconds(count)) for _ in range(ROUNDS)]
        ours, theirs = map(statistics.median, zip(*pairs, strict=True))
        versus = f"{ours:.2f} s against {theirs:.2f} s"
        report.add(f"{shape}: relay {line}", ours / theirs, "times count(*)", versus=versus, at_most=bar)
    report.add(f"{shape}: temporary files of these commands", temporary_files(here) - before, "files", at_most=0)


def temporary_files(here: Stage) -> int:
    """Those of the database so far. A session reports them when it ends, at the latest."""
    others = "select from pg_stat_activity where datname = current_database() and application_name like 'relay %'"
    wait_until(lambda: not here.conn.execute(others).rowcount)
    ((files,),) = here.conn.execute("select temp_files from pg_stat_database where datname = current_database()")
    return int(files)


def measure_lateness(report: Report, here: Stage, folder: Path, shape: str) -> None:
    with run_relay(here, folder):
        wait_until(lambda: here.conn.execute("select from relay.live_relays").rowcount)
        here.conn.execute(WRITE_TIMED, [TIMED, TIMED_A_SECOND])
        wait_until(lambda: here.conn.execute(LATENESS).rowcount == TIMED, timeout=120, interval=1.0)
    late = [one for (one,) in here.conn.execute(LATENESS)]
    versus = f"median {statistics.median(late):.3f} s"
    report.add(f"{shape}: lateness, highest of {TIMED}", max(late), "s", versus=versus, at_most=1)


def measure_drain(report: Report, here: Stage, folder: Path, shape: str) -> None:
    argv = [sys.executable, "-m", "relay", "--config", str(folder / "relay.toml"), "run", "--drain"]
    started, peak_kib = time.perf_counter(), 0
    with subprocess.Popen(argv, env=os.environ | {"RELAY_DATABASE_URL": here.url}, stderr=subprocess.DEVNULL) as relay:
        while relay.poll() is None:
            with suppress(IndexError):  # A process that has just ended has no such line.
                peak_kib = int(Path(f"/proc/{relay.pid}/status").read_text().split("VmHWM:")[1].split()[0])
            time.sleep(0.1)
    took = time.perf_counter() - started
    if relay.returncode or here.conn.execute("select from relay.outbox limit 1").rowcount:
        raise RuntimeError(f"the drain left messages, or failed: exit code {relay.returncode}")
    report.add(f"{shape}: drain", took, "s")
    report.add(f"{shape}: the relay's peak memory", peak_kib * 1024 / 1e6, "MB")


def seconds(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started


if __name__ == "__main__":
    main()
