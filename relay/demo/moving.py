"""The second act: jobs of an application's own table, whose workers are alive, move to a stream by share, and back."""

from __future__ import annotations

import json
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

import click
import psycopg
import redis

from relay.config.adoptions import AdoptionSettings
from relay.config.settings import Settings
from relay.cutover import steps
from relay.cutover.rollback import roll_back
from relay.cutover.standing import count_messages
from relay.cutover.verify import verify
from relay.database.connection import Database
from relay.demo.processes import wait_for
from relay.errors import RelayError
from relay.statements import statement
from relay.tables import counted, print_table

JOBS: Final = 1000
"""In each of the two parts."""
SINK: Final = "letters"
WORKERS: Final = 2
WORK_S: Final = 0.05
"""For five jobs."""
HANGS_MS: Final = 60_000
"""So long at most the broker takes nothing."""
TITLES: Final = ("JOBS", "BY NATIVE WORKERS", "BY THE STREAM", "TWICE", "LOST")


class NativeWorkers:
    """The application's own: each takes jobs of the table until it is told to stop."""

    def __init__(self, url: str) -> None:
        self.ran: list[int] = []
        """Numbers of the jobs that they ran."""
        self.on_duty = threading.Event()
        self.stopping = threading.Event()
        self._url = url

    def run(self) -> None:
        with psycopg.connect(self._url, autocommit=True, application_name="letters") as conn:
            while not self.stopping.wait(WORK_S):
                if self.on_duty.is_set():
                    self.ran += [number for (number,) in conn.execute(statement("demo/run_jobs"))]


def play(database: Database, url: str, settings: Settings, client: redis.Redis) -> None:
    """Play it, and print what became of the jobs.

    Args:
        database: with the table; a relay moves its jobs.
        client: of the Redis that has the stream.

    Raises:
        RelayError: a job was lost, or ran on both sides.
    """
    stream: Any = client
    adoption = settings.adopt[SINK]
    with _working(url) as workers:
        steps.start(database, adoption)
        database.run(statement("demo/add_jobs"), {"first": 1, "last": JOBS})
        click.echo(f"{JOBS:,} jobs in a table, {WORKERS} native workers; relays may take half of them")
        steps.set_share(database, adoption.name, 50, step="set")
        wait_for(lambda: len(workers.ran) + stream.xlen(SINK) == JOBS, "running the first jobs")
        click.echo(f"native workers ran {len(workers.ran):,}, the stream has {stream.xlen(SINK):,}")
        workers.on_duty.clear()
        stream.client_pause(HANGS_MS, all=False)
        steps.set_share(database, adoption.name, 100, step="set")
        database.run(statement("demo/add_jobs"), {"first": JOBS + 1, "last": 2 * JOBS})
        wait_for(lambda: _waiting(database, adoption) >= JOBS // 2, "moving the other jobs")
        click.echo(
            f"{JOBS:,} more jobs; Redis takes nothing now, so {_waiting(database, adoption):,} wait in the relay"
        )
        back = roll_back(database, adoption, SINK, say=click.echo, advance=lambda _: None).back
        stream.client_unpause()
        click.echo(f"rolled back: {counted(back, 'job')} went back into the table, for the native workers")
        workers.on_duty.set()
        wait_for(lambda: len(workers.ran) + stream.xlen(SINK) >= 2 * JOBS, "running the other jobs")
    wait_for(lambda: not _waiting(database, adoption), "settling the last jobs")
    report = verify(database, adoption.name, settings.sinks[SINK])
    click.echo(f"verified against the stream: {report.summary()}")
    if not report.clean:
        raise RelayError("it does not add up: the ledger and the stream differ")
    _add_up(workers.ran, [json.loads(fields[b"payload"])[0] for _, fields in stream.xrange(SINK)])


@contextmanager
def _working(url: str) -> Iterator[NativeWorkers]:
    with ThreadPoolExecutor(WORKERS, "native") as pool:
        workers = NativeWorkers(url)
        workers.on_duty.set()
        runs = [pool.submit(workers.run) for _ in range(WORKERS)]
        try:
            yield workers
        finally:
            workers.stopping.set()
        for run in runs:
            run.result()


def _waiting(database: Database, adoption: AdoptionSettings) -> int:
    return count_messages(database, adoption).waiting


def _add_up(native: list[int], sent: list[int]) -> None:
    copies = Counter(native + sent)
    twice, lost = copies.total() - len(copies), 2 * JOBS - len(copies)
    print_table(TITLES, [[f"{number:,}" for number in (2 * JOBS, len(native), len(sent), twice, lost)]])
    if twice or lost:
        raise RelayError("it does not add up: a job of the table was lost, or ran twice")
