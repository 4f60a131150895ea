"""`relay adopt inventory` of a large table in which every job waits: none can be passed over as finished."""

from __future__ import annotations

import json
import time

from benchmarks.adopt.moving import adopted
from benchmarks.report import Report
from tests.drill.application import Application, Job, program_of
from tests.drill.natives import NATIVES
from tests.servers.postgres import new_database

FRESH = {
    **dict.fromkeys(("table", "delayed_job", "procrastinate", "river", "celery"), ("id",)),
    "bullmq": ("id", "seq"),
}
"""Columns in which the copies of a job differ."""
COLUMNS = "select attname::text from pg_attribute where attrelid = %s::regclass and attnum > 0 and not attisdropped"


def measure(report: Report, postgres: str, library: str, rows: int) -> None:
    table = NATIVES[library].table
    with program_of(library) as program, new_database(postgres) as url, adopted(url, library) as outbox:
        Application(library, url, program, 1).add([Job("job-000000")])
        columns = [name for (name,) in outbox.sql(f"{COLUMNS} order by attnum", table)]
        values = ", ".join("n" if name in FRESH[library] else f'j."{name}"' for name in columns)
        outbox.sql(
            "set session_replication_role = replica;"  # no triggers
            f"insert into {table} select {values} from (table {table} limit 1) j, generate_series(2, {rows}) n"
        )
        outbox.sql("vacuum analyze")
        outbox.sql("checkpoint")
        ((size,),) = outbox.sql("select pg_size_pretty(pg_table_size(%s))", table)
        began = time.perf_counter()
        done = outbox.run_relay("adopt", "inventory", "jobs", "--json", timeout=900)
        seconds = time.perf_counter() - began
        assert done.returncode == 0, done.stderr
        assert sum(count["due"] for count in json.loads(done.stdout)["counts"]) == rows
        report.add(f"{library}: inventory of {rows:,} rows", seconds, "s", versus=f"a table of {size}", at_most=10)
