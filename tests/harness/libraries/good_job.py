"""GoodJob: its tables as its migration makes them, and a stand-in process for two of its lock strategies."""

from typing import Any
from uuid import UUID, uuid4

from relay.adopt.libraries.good_job import GoodJob
from relay.adopt.testing.native import Conn
from tests.harness.libraries.active_job import RubySide, job_data, retried, select_rows

CREATE = """
create table good_jobs (
  id uuid primary key default gen_random_uuid(), queue_name text, priority integer, serialized_params jsonb,
  scheduled_at timestamp(6), performed_at timestamp(6), finished_at timestamp(6), error text,
  created_at timestamp(6) not null, updated_at timestamp(6) not null, active_job_id uuid, concurrency_key text,
  cron_key text, retried_good_job_id uuid, cron_at timestamp(6), batch_id uuid, batch_callback_id uuid,
  is_discrete boolean, executions_count integer, job_class text, error_event smallint, labels text[],
  locked_by_id uuid, locked_at timestamp(6), lock_type smallint
);
create index index_good_job_jobs_for_candidate_lookup on good_jobs (priority asc nulls last, created_at)
  where finished_at is null;
create unique index index_good_jobs_on_cron_key_and_cron_at_cond on good_jobs (cron_key, cron_at)
  where cron_key is not null;
create table good_job_executions (
  id uuid primary key default gen_random_uuid(), created_at timestamp(6) not null, updated_at timestamp(6) not null,
  active_job_id uuid not null, job_class text, queue_name text, serialized_params jsonb, scheduled_at timestamp(6),
  finished_at timestamp(6), error text, error_event smallint, error_backtrace text[], process_id uuid, duration interval
);
create table good_job_processes (
  id uuid primary key default gen_random_uuid(), created_at timestamp(6) not null, updated_at timestamp(6) not null,
  state jsonb, lock_type smallint
);
create table good_job_settings (
  id uuid primary key default gen_random_uuid(), created_at timestamp(6) not null, updated_at timestamp(6) not null,
  key text unique, value jsonb
);
"""
"""As lib/generators/good_job/templates/install/migrations/create_good_jobs.rb.erb of good_job 4.19."""
ADD = """
insert into good_jobs (id, active_job_id, job_class, queue_name, priority, serialized_params, executions_count,
                       scheduled_at, created_at, updated_at)
select %(id)s, %(id)s, %(kind)s, %(queue)s, 0, %(data)s::jsonb, nullif(%(attempts)s, 0),
       t.now + make_interval(secs => %(due_in)s), t.now, t.now
  from (select clock_timestamp() at time zone 'UTC' as now) t
"""
DUE = "finished_at is null and scheduled_at <= clock_timestamp() at time zone 'UTC'"
ORDER = "priority asc nulls last, created_at asc"
LOCK = "('x' || substr(md5('good_jobs' || '-' || %s::text), 1, 16))::bit(64)::bigint"
BEGIN = """
update good_jobs set performed_at = t.now, executions_count = coalesce(executions_count, 0) + 1, locked_by_id = %(me)s,
                     locked_at = t.now, lock_type = coalesce(lock_type, 0)
  from (select clock_timestamp() at time zone 'UTC' as now) t where id = %(id)s
"""
REGISTER = "insert into good_job_processes select %s, t, t from timezone('UTC', now()) t on conflict do nothing"
EXECUTION = """
insert into good_job_executions (job_class, queue_name, serialized_params, scheduled_at, created_at, updated_at,
                                 process_id, active_job_id)
select job_class, queue_name, serialized_params, scheduled_at, performed_at, performed_at, locked_by_id, id
  from good_jobs where id = %(id)s
"""
END = """
with executions as (
  update good_job_executions
     set finished_at = clock_timestamp() at time zone 'UTC', duration = '1 s', updated_at = clock_timestamp()
   where active_job_id = %(id)s and finished_at is null
)
update good_jobs set finished_at = clock_timestamp() at time zone 'UTC', locked_by_id = null, locked_at = null,
                     lock_type = null, error = null, error_event = null where id = %(id)s
"""
ENQUEUE_AGAIN = """
update good_jobs set serialized_params = %(data)s::jsonb, performed_at = null, created_at = t.now,
                     scheduled_at = t.now + make_interval(secs => %(wait)s)
  from (select clock_timestamp() at time zone 'UTC' as now) t where id = %(id)s
"""
END_RETRIED = """
with executions as (
  update good_job_executions
     set finished_at = clock_timestamp() at time zone 'UTC', duration = '1 s', error = 'failed', error_event = 3
   where active_job_id = %(id)s and finished_at is null
)
update good_jobs set locked_by_id = null, locked_at = null, lock_type = null, error = 'failed', error_event = 3
 where id = %(id)s
"""
"""The `error_event` 3 means "retried"."""
MARK_RECURRING = "update good_jobs set cron_key = 'tick', cron_at = to_timestamp(%s) at time zone 'UTC' where id = %s"


class GoodJobSide(RubySide):
    """Processes with the lock strategy `advisory`."""

    library = GoodJob
    version = "3.30 or later"
    volatile = frozenset(
        {"id", "active_job_id", "serialized_params", "created_at", "updated_at", "scheduled_at", "performed_at"}
        | {"finished_at", "process_id", "duration"}
    )
    me = uuid4()
    made = CREATE

    def enqueue(self, conn: Conn, count: int, kind: str, queue: str, attempts: int, due_in: float) -> list[str]:
        ids = [str(uuid4()) for _ in range(count)]
        for job_id in ids:
            data = job_data(kind, queue, executions=attempts, job_id=job_id)
            values = {"id": job_id, "kind": kind, "queue": queue, "data": data, "attempts": attempts}
            conn.execute(ADD, {**values, "due_in": due_in})
        return ids

    def poison(self, conn: Conn) -> str | None:
        (native_id,) = self.add(conn)
        deep = "[" * 1000 + "]" * 1000
        conn.execute(
            "update good_jobs set serialized_params = jsonb_build_object('arguments', %s::jsonb) where id = %s",
            [deep, native_id],
        )
        return native_id

    def claim(self, conn: Conn) -> str | None:
        """As `perform_with_advisory_lock`: it asks after the lock whether the job is still to be run."""
        held = self.held.setdefault(conn.info.backend_pid, set())
        first = f"select id from good_jobs where {DUE} order by {ORDER} limit %s"
        for (job_id,) in (row for most in (1, 20, 1000) for row in conn.execute(first, [most]).fetchall()):
            if job_id in held or conn.execute(f"select pg_try_advisory_lock({LOCK})", [job_id]).fetchone() != (True,):
                continue
            if conn.execute("select 1 from good_jobs where id = %s and finished_at is null", [job_id]).fetchone():
                held.add(job_id)
                self._begin(conn, job_id)
                return str(job_id)
            conn.execute(f"select pg_advisory_unlock({LOCK})", [job_id])
        return None

    def _begin(self, conn: Conn, job_id: Any) -> None:
        conn.execute(REGISTER, [self.me])
        with conn.transaction():
            conn.execute(BEGIN, {"me": self.me, "id": job_id})
            conn.execute(EXECUTION, {"id": job_id})

    def complete(self, conn: Conn, native_id: str) -> None:
        conn.execute(END, {"id": native_id})
        conn.execute(f"select pg_advisory_unlock({LOCK})", [native_id])

    def data(self, conn: Conn, native_id: str) -> str:
        ((data,),) = conn.execute("select serialized_params::text from good_jobs where id = %s", [native_id])
        return data

    def retry(self, conn: Conn, native_id: str, wait: float) -> None:
        """Fail a claimed job whose class has `retry_on`. The adapter reuses the row while the worker still holds it."""
        conn.execute(ENQUEUE_AGAIN, {"id": native_id, "data": retried(self.data(conn, native_id)), "wait": wait})
        conn.execute(END_RETRIED, {"id": native_id})
        conn.execute(f"select pg_advisory_unlock({LOCK})", [native_id])
        self.held[conn.info.backend_pid].remove(UUID(native_id))

    def mark_recurring(self, conn: Conn, native_id: str, at: float) -> None:
        """Make a new job the run of a recurring job at this time. Raises `UniqueViolation` if there is one already."""
        conn.execute(MARK_RECURRING, [at, native_id])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        jobs = select_rows(conn, "select * from good_jobs where id = %s", native_id)
        return jobs + select_rows(conn, "select * from good_job_executions where active_job_id = %s", native_id)
