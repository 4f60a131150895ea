"""Procrastinate's tables beside the relay's, and its own workers as processes."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import procrastinate
import psycopg

from tests.servers.base import Server, run_server

SCHEMA = Path(procrastinate.__file__).with_name("sql") / "schema.sql"

WORKER = """
import asyncio, sys, procrastinate, psycopg
url = sys.argv[1]
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=url))

@app.task(name="app.send")
def send(number):
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("insert into ran (number) values (%s)", [number])

async def main():
    async with app.open_async():
        await app.run_worker_async(concurrency=2, fetch_job_polling_interval=0.1)

asyncio.run(main())
"""


def create(url: str) -> None:
    """The tables, and one in which workers note what they ran."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(SCHEMA.read_bytes())
        conn.execute("create table ran (number bigint not null)")


def defer(url: str, count: int, *, first: int = 1) -> None:
    """Jobs of the task `app.send`, as an application defers them: numbers from `first` on."""
    app = procrastinate.App(connector=procrastinate.SyncPsycopgConnector(conninfo=url))
    with app.open():
        task = app.configure_task("app.send", queue="default")
        for number in range(first, first + count):
            task.defer(number=number)


@contextmanager
def worker(url: str, folder: Path) -> Iterator[Server]:
    """Run a Procrastinate worker in its own process, and wait until it has registered in the database."""

    def is_registered() -> bool:
        with psycopg.connect(url, autocommit=True) as conn:
            return bool(conn.execute("select 1 from procrastinate_workers").fetchone())

    script = folder / "worker.py"
    script.write_text(WORKER, encoding="utf-8")
    with run_server([sys.executable, str(script), url], ready=is_registered, name="procrastinate") as server:
        yield server


def ran(url: str) -> list[int]:
    """Numbers of the jobs that native workers ran."""
    with psycopg.connect(url, autocommit=True) as conn:
        return [number for (number,) in conn.execute("select number from ran")]
