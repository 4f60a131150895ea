"""Delayed Job: a table as its generator makes it, and its statements as the native worker.

Real workers are in `tests/e2e/test_delayed_job_to_sidekiq.py`.
"""

from typing import Any

from relay.adopt.libraries.delayed_job import WRAPPER, DelayedJob
from relay.adopt.testing.native import Conn
from tests.harness.libraries.active_job import RubySide, job_data, select_rows

CREATE = """
create table delayed_jobs (
  id bigserial primary key, priority integer not null default 0, attempts integer not null default 0,
  handler text not null, last_error text, run_at timestamp(6), locked_at timestamp(6), failed_at timestamp(6),
  locked_by character varying, queue character varying, created_at timestamp(6), updated_at timestamp(6)
);
create index delayed_jobs_priority on delayed_jobs (priority, run_at);
"""
"""As lib/generators/delayed_job/templates/migration.rb of delayed_job_active_record 4.1, with Rails 7."""
ADD = """
insert into delayed_jobs (queue, handler, attempts, run_at, created_at, updated_at)
select %s, %s, %s, t.now + make_interval(secs => %s) + (n - 1000) * interval '1 us', t.now, t.now
  from (select clock_timestamp() at time zone 'UTC' as now) t, generate_series(1, %s) n returning id::text
"""
READY = """
(run_at <= now() at time zone 'UTC' and (locked_at is null or locked_at < now() at time zone 'UTC' - interval '4 h')
 or locked_by = %(me)s) and failed_at is null
"""
RESERVE = f"""
update delayed_jobs set locked_at = now() at time zone 'UTC', locked_by = %(me)s
 where id in (select id from delayed_jobs where {READY} order by priority, run_at limit 1 for update skip locked)
returning id::text
"""
"""As `reserve_with_scope_using_optimized_postgres`."""


class DelayedJobSide(RubySide):
    library = DelayedJob
    made = CREATE

    def enqueue(self, conn: Conn, count: int, kind: str, queue: str, attempts: int, due_in: float) -> list[str]:
        # A document of YAML may hold JSON.
        handler = f"--- !ruby/object:{WRAPPER}\njob_data:\n  job_class: {kind}\n  " + "\n  ".join(
            job_data("", queue)[1:-1].replace('"job_class": "", ', "").split(", ")
        )
        return [row[0] for row in conn.execute(ADD, [queue, handler, attempts, due_in, count])]

    def poison(self, conn: Conn) -> str | None:
        handler = "--- !ruby/object:Delayed::PerformableMethod\nobject: !ruby/object:Order\n  id: 1\nargs: []\n"
        (row,) = conn.execute(ADD, ["default", handler, 0, 0, 1])
        return str(row[0])

    def claim(self, conn: Conn) -> str | None:
        row = conn.execute(RESERVE, {"me": f"pid:{conn.info.backend_pid} {id(self)}"}).fetchone()
        return row and row[0]

    def complete(self, conn: Conn, native_id: str) -> None:
        conn.execute("delete from delayed_jobs where id = %s", [int(native_id)])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        return select_rows(conn, "select * from delayed_jobs where id = %s", int(native_id))
