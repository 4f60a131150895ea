"""The demo's cut-over from an application's job table to a Redis stream, while the existing workers keep running.

The demo first sets the rollout percentage by hand and rolls back. A ramp then changes the percentage automatically.
"""

import json
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, Final

import click
import psycopg
import structlog

from relay.adopt.cutover import steps
from relay.adopt.cutover.ramp.driver import Driver
from relay.adopt.cutover.ramp.state import Plan, Step
from relay.adopt.cutover.status import count_messages
from relay.adopt.cutover.steps import roll_back
from relay.adopt.cutover.verify import verify
from relay.basics.statements import statement
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.demo.processes import threads, wait_for
from relay.errors import RelayError
from relay.runtime.terminal import counted, print_table

JOBS: Final = 1000
"""The number of jobs added in each phase: first with a share of 50%, then with 100% and a rollback."""
RAMP_JOBS: Final = 40
"""The number of jobs added at a time during the ramp."""
SINK: Final = "letters"
WORKERS: Final = 2
WORK_INTERVAL_S: Final = 0.05
"""Seconds that a simulated native worker waits between two batches of five jobs."""
REDIS_PAUSE_MS: Final = 60_000
"""The longest time for which Redis is told to accept no writes, in milliseconds."""
TITLES: Final = ("JOBS", "BY EXISTING WORKERS", "BY THE STREAM", "TWICE", "LOST")


def play(database: Database, url: str, settings: Settings, stream: Any) -> None:
    """Run the demo's cut-over beside simulated native workers, roll it back, ramp, and count the jobs of each side.

    Args:
        database: the database with the job table, which a running relay has adopted.
        url: the connection string of that database, for the native workers.
        stream: a client of the Redis that has the stream.

    Raises:
        RelayError: a job was lost, or ran on both sides.
    """
    adoption = settings.adopt[SINK]
    native_jobs: list[int] = []  # Numbers of the jobs that native workers ran.
    paused = threading.Event()

    def work(stopping: threading.Event) -> None:
        with psycopg.connect(url, autocommit=True, application_name="letters") as conn:
            while not stopping.wait(WORK_INTERVAL_S):
                if not paused.is_set():
                    native_jobs.extend([number for (number,) in conn.execute(statement("demo/demo/run_jobs"))])

    def waiting() -> int:
        return count_messages(database, adoption).waiting

    with threads("an existing worker", WORKERS, work):
        steps.start(database, adoption)
        database.run(statement("demo/demo/add_jobs"), {"first": 1, "last": JOBS})
        click.echo(f"{JOBS:,} jobs are in a table with {WORKERS} existing workers; the rollout starts at 50 %")
        steps.set_share(database, adoption.name, 50, step="set")
        wait_for(lambda: len(native_jobs) + stream.xlen(SINK) == JOBS, "running the first jobs")
        click.echo(f"existing workers ran {len(native_jobs):,} jobs, and the stream received {stream.xlen(SINK):,}")
        paused.set()
        stream.client_pause(REDIS_PAUSE_MS, all=False)
        steps.set_share(database, adoption.name, 100, step="set")
        database.run(statement("demo/demo/add_jobs"), {"first": JOBS + 1, "last": 2 * JOBS})
        wait_for(lambda: waiting() >= JOBS // 2, "moving the other jobs")
        click.echo(f"{JOBS:,} more jobs arrive while Redis is paused, so {waiting():,} wait in the outbox")
        returned_jobs = roll_back(database, adoption, SINK, on_notice=click.echo, advance=lambda _: None).back
        stream.client_unpause()
        click.echo(f"rolled back: {counted(returned_jobs, 'job')} went back into the table, for the existing workers")
        paused.clear()
        wait_for(lambda: len(native_jobs) + stream.xlen(SINK) >= 2 * JOBS, "running the other jobs")
        click.echo("\nThird act: a ramp raises the rollout percentage as long as the consumer finishes its jobs.")
        jobs = _ramp(database, settings, stream, lambda: len(native_jobs) + stream.xlen(SINK))
        wait_for(lambda: len(native_jobs) + stream.xlen(SINK) >= jobs, "running the last jobs")
    wait_for(lambda: not waiting(), "settling the last jobs")
    report = verify(database, adoption.name, settings.sinks[SINK])
    click.echo(f"verified against the stream: {report.summary()}")
    if not report.clean:
        raise RelayError("it does not add up: the ledger and the stream differ")
    _add_up(jobs, native_jobs, [json.loads(fields[b"payload"])[0] for _, fields in stream.xrange(SINK)])


def _ramp(database: Database, settings: Settings, stream: Any, count_handled: Callable[[], int]) -> int:
    """Run a ramp that steps back when the consumer stops, then a ramp that succeeds. Return the total job count.

    `count_handled` returns the number of jobs that native workers have run or the stream has received.
    """
    jobs = 2 * JOBS
    state = ""
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())  # The narration replaces the ramp's log.
    stream.xgroup_create(SINK, "consumer", id="$")

    def consume() -> None:
        for _, entries in stream.xreadgroup("consumer", "one", {SINK: ">"}):
            stream.xack(SINK, "consumer", *(entry for entry, _ in entries))

    def run_round(driver: Driver, stop_at: int | None) -> bool:
        nonlocal jobs, state
        # Keep few jobs in flight, so that even on a slow machine only a stopped consumer can exceed `max_depth`.
        if jobs - count_handled() <= RAMP_JOBS:
            database.run(statement("demo/demo/add_jobs"), {"first": jobs + 1, "last": jobs + RAMP_JOBS})
            jobs += RAMP_JOBS
        share = steps.running_state(database, SINK).share
        if share != stop_at:
            consume()
        ramp = driver.round()
        if not ramp.is_active:
            state = ramp.state
            click.echo(ramp.summary())
            rows = [[f"{number:,}" for number in tally.document().values()] for tally in ramp.progress.tallies]
            print_table(("ROLLOUT", "MOVED", "FINISHED", "FAILED", "UNKNOWN"), rows)
        elif (new_share := ramp.progress.share) < share:
            click.echo(
                f"jobs stopped finishing at {share} %, so the ramp returns to {new_share} %; the consumer restarts"
            )
        elif new_share > share:
            text = f"{share} % was healthy, so the ramp advances to {new_share} %"
            if new_share == stop_at:
                text += "; the demo now stops the consumer"
            click.echo(text)
        return not ramp.is_active

    for shares, stop_at, expected in (((10, 50, 100), 50, "stepped_back"), ((50, 100), None, "done")):
        ramp_steps = [Step(share=share, seconds=0.5) for share in shares]
        plan = Plan(steps=ramp_steps, min_jobs=10, max_depth=3 * RAMP_JOBS, max_age=600)
        consume()
        command = f"relay cutover ramp {SINK} {plan.text()}"
        if stop_at is None:
            command += " --restart"
        click.echo(f"starting a ramp with a healthy consumer: {command}")
        with closing(Driver(database, settings.adopt[SINK], settings.sinks[SINK], plan, click.echo)) as driver:
            driver.begin()
            wait_for(partial(run_round, driver, stop_at), "the ramp")
        if state != expected:
            raise RelayError(f"expected the ramp to end as {expected}, got {state}")
    return jobs


def _add_up(jobs: int, native: list[int], sent: list[int]) -> None:
    copies = Counter(native + sent)
    twice = copies.total() - len(copies)
    lost = jobs - len(copies)
    print_table(TITLES, [[f"{number:,}" for number in (jobs, len(native), len(sent), twice, lost)]])
    if twice or lost:
        raise RelayError("it does not add up: a job of the table was lost, or ran twice")
