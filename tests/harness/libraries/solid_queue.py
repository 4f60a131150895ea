"""Solid Queue: its tables as its schema makes them, and a stand-in worker that claims as its workers do."""

from typing import Any

from psycopg.rows import dict_row
from psycopg.sql import SQL, Identifier

from relay.adopt.libraries.solid_queue import SolidQueue
from relay.adopt.testing.native import Conn
from tests.harness.libraries.active_job import KINDS, RubySide, job_data, retried

CREATE = """
create table solid_queue_jobs (
  id bigserial primary key, queue_name character varying not null, class_name character varying not null,
  arguments text, priority integer not null default 0, active_job_id character varying, scheduled_at timestamp(6),
  finished_at timestamp(6), concurrency_key character varying, created_at timestamp(6) not null,
  updated_at timestamp(6) not null
);
create table solid_queue_ready_executions (
  id bigserial primary key, job_id bigint not null unique references solid_queue_jobs on delete cascade,
  queue_name character varying not null, priority integer not null default 0, created_at timestamp(6) not null
);
create index index_solid_queue_poll_all on solid_queue_ready_executions (priority, job_id);
create index index_solid_queue_poll_by_queue on solid_queue_ready_executions (queue_name, priority, job_id);
create table solid_queue_scheduled_executions (
  id bigserial primary key, job_id bigint not null unique references solid_queue_jobs on delete cascade,
  queue_name character varying not null, priority integer not null default 0, scheduled_at timestamp(6) not null,
  created_at timestamp(6) not null
);
create index index_solid_queue_dispatch_all on solid_queue_scheduled_executions (scheduled_at, priority, job_id);
create table solid_queue_claimed_executions (
  id bigserial primary key, job_id bigint not null unique references solid_queue_jobs on delete cascade,
  process_id bigint, created_at timestamp(6) not null
);
create table solid_queue_blocked_executions (
  id bigserial primary key, job_id bigint not null unique references solid_queue_jobs on delete cascade,
  queue_name character varying not null, priority integer not null default 0,
  concurrency_key character varying not null, expires_at timestamp(6) not null, created_at timestamp(6) not null
);
create table solid_queue_failed_executions (
  id bigserial primary key, job_id bigint not null unique references solid_queue_jobs on delete cascade,
  error text, created_at timestamp(6) not null
);
create table solid_queue_recurring_executions (
  id bigserial primary key, job_id bigint not null unique references solid_queue_jobs on delete cascade,
  task_key character varying not null, run_at timestamp(6) not null, created_at timestamp(6) not null,
  unique (task_key, run_at)
);
create table solid_queue_pauses (
  id bigserial primary key, queue_name character varying not null unique, created_at timestamp(6) not null
);
create table solid_queue_processes (
  id bigserial primary key, kind character varying not null, last_heartbeat_at timestamp(6) not null,
  supervisor_id bigint, pid integer not null, hostname character varying, metadata text,
  created_at timestamp(6) not null, name character varying not null
);
"""
"""As lib/generators/solid_queue/install/templates/db/queue_schema.rb of solid_queue 1.5."""
ADD = """
with t as (select clock_timestamp() at time zone 'UTC' as now),
jobs as (
  insert into solid_queue_jobs (queue_name, class_name, arguments, scheduled_at, created_at, updated_at)
  select %(queue)s, %(kind)s, %(arguments)s, t.now + make_interval(secs => %(due_in)s), t.now, t.now
    from t, generate_series(1, %(count)s) returning *
), ready as (
  insert into solid_queue_ready_executions (job_id, queue_name, priority, created_at)
  select id, queue_name, priority, created_at from jobs where scheduled_at <= created_at
), scheduled as (
  insert into solid_queue_scheduled_executions (job_id, queue_name, priority, scheduled_at, created_at)
  select id, queue_name, priority, scheduled_at, created_at from jobs where scheduled_at > created_at
)
select id::text from jobs
"""
DISPATCH = """
with due as (
  delete from solid_queue_scheduled_executions
   where id in (select id from solid_queue_scheduled_executions where scheduled_at <= now() at time zone 'UTC'
                 order by scheduled_at, priority, job_id for update skip locked)
  returning job_id, queue_name, priority
)
insert into solid_queue_ready_executions (job_id, queue_name, priority, created_at)
select job_id, queue_name, priority, now() at time zone 'UTC' from due
"""
CLAIM = """
with ready as (
  delete from solid_queue_ready_executions
   where id in (select id from solid_queue_ready_executions
                 where queue_name not in (select queue_name from solid_queue_pauses)
                 order by priority, job_id limit 1 for update skip locked)
  returning job_id
)
insert into solid_queue_claimed_executions (job_id, process_id, created_at)
select job_id, 1, now() at time zone 'UTC' from ready returning job_id::text
"""
FINISH = (
    "update solid_queue_jobs set finished_at = t.now, updated_at = t.now"
    " from (select now() at time zone 'UTC' as now) t where id = %s"
)

MARK_RECURRING = """
insert into solid_queue_recurring_executions (task_key, run_at, job_id, created_at)
values ('tick', to_timestamp(%s) at time zone 'UTC', %s, now() at time zone 'UTC')
"""


class SolidQueueSide(RubySide):
    library = SolidQueue
    version = "1, without batches"
    volatile = frozenset({"id", "scheduled_at", "finished_at", "created_at", "updated_at", "arguments"})
    made = CREATE

    def enqueue(self, conn: Conn, count: int, kind: str, queue: str, attempts: int, due_in: float) -> list[str]:
        arguments = job_data(kind, queue, executions=attempts)
        values = {"queue": queue, "kind": kind, "arguments": arguments, "due_in": due_in, "count": count}
        return [row[0] for row in conn.execute(ADD, values)]

    def poison(self, conn: Conn) -> str | None:
        values = {"queue": "default", "kind": KINDS[0], "arguments": '{"job_class', "due_in": 0, "count": 1}
        (row,) = conn.execute(ADD, values)
        return str(row[0])

    def claim(self, conn: Conn) -> str | None:
        conn.execute(DISPATCH)
        row = conn.execute(CLAIM).fetchone()
        return row and row[0]

    def complete(self, conn: Conn, native_id: str) -> None:
        with conn.transaction():
            conn.execute(FINISH, [int(native_id)])
            conn.execute("delete from solid_queue_claimed_executions where job_id = %s", [int(native_id)])

    def data(self, conn: Conn, native_id: str) -> str:
        ((data,),) = conn.execute("select arguments from solid_queue_jobs where id = %s", [int(native_id)])
        return data

    def retry(self, conn: Conn, native_id: str, wait: float) -> None:
        """Fail a claimed job whose class has `retry_on`. The adapter inserts a new row, and the old one is finished.

        Solid Queue commits the two steps separately, so its own crash can fork a job. That is left out here.
        """
        ((queue, kind, data),) = conn.execute(
            "select queue_name, class_name, arguments from solid_queue_jobs where id = %s", [int(native_id)]
        )
        with conn.transaction():
            conn.execute(ADD, {"queue": queue, "kind": kind, "arguments": retried(data), "due_in": wait, "count": 1})
            self.complete(conn, native_id)

    def mark_recurring(self, conn: Conn, native_id: str, at: float) -> None:
        """Make a new job the run of a recurring job at this time. Raises `UniqueViolation` if there is one already."""
        conn.execute(MARK_RECURRING, [at, int(native_id)])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        found: list[dict[str, Any]] = []
        with conn.cursor(row_factory=dict_row) as cursor:
            found += cursor.execute(
                "select *, finished_at is null as live from solid_queue_jobs where id = %s", [int(native_id)]
            )
            for state in ("ready", "scheduled", "claimed", "blocked", "failed"):
                table = Identifier(f"solid_queue_{state}_executions")
                # An execution is made anew whenever a job comes back: its id and its age say nothing of the job.
                query = SQL("select job_id, to_jsonb(e) - 'id' - 'created_at' as execution from {} e where job_id = %s")
                found += [{**row, "state": state} for row in cursor.execute(query.format(table), [int(native_id)])]
        return found
