"""`relay adopt inventory` of a large table in which every job waits: none can be passed over as finished."""

from __future__ import annotations

import json
import time

from benchmarks.adopt.backlog import fill
from benchmarks.adopt.moving import adopted
from benchmarks.report import Report
from tests.drill.application import Application, program_of
from tests.drill.natives import NATIVES
from tests.servers.postgres import new_database

LIBRARIES = ("table", "delayed_job", "procrastinate", "river", "celery", "bullmq")


def measure(report: Report, postgres: str, library: str, rows: int) -> None:
    table = NATIVES[library].table
    with program_of(library) as program, new_database(postgres) as url, adopted(url, library) as outbox:
        fill(Application(library, url, program, 1), rows)
        outbox.sql("checkpoint")
        ((size,),) = outbox.sql("select pg_size_pretty(pg_table_size(%s))", table)
        began = time.perf_counter()
        done = outbox.run_relay("adopt", "inventory", "jobs", "--json", timeout=900)
        seconds = time.perf_counter() - began
        assert done.returncode == 0, done.stderr
        assert sum(count["due"] for count in json.loads(done.stdout)["counts"]) == rows
        report.add(f"{library}: inventory of {rows:,} rows", seconds, "s", versus=f"a table of {size}", at_most=10)
