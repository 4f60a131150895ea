"""A backlog for any library: the library writes one job, and SQL copies it, which is much faster."""

from __future__ import annotations

import psycopg

from tests.drill.application import Application, Job
from tests.drill.natives import NATIVES

COLUMNS = """
    select attname::text, atttypid::regtype::text from pg_attribute
     where attrelid = %s::regclass and attnum > 0 and not attisdropped and attgenerated = '' order by attnum
"""
IDS = ("id", "seq", "msg_id", "job_id")


def fill(application: Application, jobs: int) -> None:
    """Each job has its own id and its own times, in the order of the ids."""
    application.add([Job("job-000000")])
    tables = [NATIVES[application.library].table]
    tables += ["solid_queue_ready_executions"] if application.library == "solid_queue" else []
    with psycopg.connect(application.url, autocommit=True) as conn:
        conn.execute("set session_replication_role = replica")  # no triggers
        for table in tables:
            columns = conn.execute(COLUMNS, [table]).fetchall()
            names = ", ".join(f'"{name}"' for name, _ in columns)
            values = ", ".join(_value(name, type_name, jobs) for name, type_name in columns)
            conn.execute(
                f"""create temp table one as table {table}; delete from {table};
                insert into {table} ({names}) overriding system value
                select {values} from one j, generate_series(1, {jobs}) n; drop table one""".encode()
            )
        conn.execute("vacuum analyze")


def _value(name: str, type_name: str, jobs: int) -> str:
    if name in IDS:
        return "gen_random_uuid()" if type_name == "uuid" else "n"
    return f'j."{name}"' + (f" - ({jobs} - n) * interval '1 ms'" if type_name.startswith("timestamp") else "")
