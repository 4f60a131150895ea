"""Procrastinate: its own schema, its own functions as the native worker."""

from pathlib import Path
from typing import Any

import procrastinate
import psycopg
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader

from relay.adopt.libraries.procrastinate import Procrastinate
from tests.harness.libraries.sides import LibrarySide

SCHEMA = Path(procrastinate.__file__).with_name("sql") / "schema.sql"
ADD = """
insert into procrastinate_jobs (queue_name, task_name, args, attempts, scheduled_at)
select %s, %s, '{"number": 1.50}', %s, now() + make_interval(secs => %s) from generate_series(1, %s) returning id::text
"""


class ProcrastinateSide(LibrarySide):
    library = Procrastinate
    volatile = frozenset({"id", "worker_id"})

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(SCHEMA.read_bytes())
            conn.execute("insert into procrastinate_workers default values")

    def add(
        self,
        conn: psycopg.Connection[Any],
        count: int = 1,
        *,
        kind: str | None = None,
        queue: str | None = None,
        attempts: int = 0,
        due_in: float | None = None,
    ) -> list[str]:
        values = (queue or "default", kind or self.kinds[0], attempts, due_in, count)
        return [row[0] for row in conn.execute(ADD, values)]

    def poison(self, conn: psycopg.Connection[Any]) -> str | None:
        """jsonb is always JSON: what cannot be read is nested too deeply."""
        row = conn.execute(
            "insert into procrastinate_jobs (queue_name, task_name, args)"
            " values ('default', 'app.send', (repeat('[', 1000) || repeat(']', 1000))::jsonb) returning id::text"
        ).fetchone()
        return row and row[0]

    def claim(self, conn: psycopg.Connection[Any]) -> str | None:
        row = conn.execute("select id::text from procrastinate_fetch_job_v2(null, 1)").fetchone()
        return row and row[0]

    def complete(self, conn: psycopg.Connection[Any], native_id: str) -> None:
        conn.execute("select procrastinate_finish_job_v1(%s, 'succeeded', false)", [int(native_id)])

    def rows(self, conn: psycopg.Connection[Any], native_id: str) -> list[dict[str, Any]]:
        with conn.cursor(row_factory=dict_row) as cursor:
            cursor.adapters.register_loader("jsonb", TextLoader)
            jobs = cursor.execute("select * from procrastinate_jobs where id = %s", [int(native_id)]).fetchall()
            events = "select type from procrastinate_events where job_id = %s order by id"
            return jobs + cursor.execute(events, [int(native_id)]).fetchall()
