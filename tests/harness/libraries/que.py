"""Que: its tables as its migrations leave them, and a stand-in worker that follows its locker."""

from typing import Any

from relay.adopt.libraries.que import Que
from relay.adopt.testing.native import Conn
from tests.harness.libraries.active_job import RubySide, job_data, select_rows

CREATE = """
create table que_jobs (
  priority smallint not null default 100, run_at timestamptz not null default now(), id bigserial primary key,
  job_class text not null, error_count integer not null default 0, last_error_message text,
  queue text not null default 'default', last_error_backtrace text, finished_at timestamptz, expired_at timestamptz,
  args jsonb not null default '[]', data jsonb not null default '{}', job_schema_version integer default 2,
  kwargs jsonb not null default '{}'
);
create index que_poll_idx on que_jobs (job_schema_version, queue, priority, run_at, id)
  where finished_at is null and expired_at is null;
create unlogged table que_lockers (
  pid integer primary key, worker_count integer not null, worker_priorities integer[] not null,
  ruby_pid integer not null, ruby_hostname text not null, queues text[] not null, listening boolean not null,
  job_schema_version integer default 1
);
comment on table que_jobs is '7';
"""
"""As lib/que/migrations/1 to 7 of que 2.4 leave the tables, without their triggers. The default of
`job_schema_version` lets one insert serve all versions."""
ADD = """
insert into que_jobs (queue, job_class, args, error_count, run_at)
select %s, %s, %s, %s, now() + make_interval(secs => %s) from generate_series(1, %s) returning id::text
"""
WRAPPER = "ActiveJob::QueueAdapters::QueAdapter::JobWrapper"
POLL = """
select id from que_jobs
 where run_at <= now() and finished_at is null and expired_at is null and id <> all (%s)
   and queue = 'default' order by priority, run_at, id limit %s
"""


class QueSide(RubySide):
    library = Que
    version = "7"
    made = CREATE

    def enqueue(self, conn: Conn, count: int, kind: str, queue: str, attempts: int, due_in: float) -> list[str]:
        args = f"[{job_data(kind, queue)}]"
        return [row[0] for row in conn.execute(ADD, [queue, WRAPPER, args, attempts, due_in, count])]

    def poison(self, conn: Conn) -> str | None:
        args = '[{"job_class": "Shop::SendReceipt", "arguments": ' + "[" * 1000 + "]" * 1000 + "}]"
        (row,) = conn.execute(ADD, ["default", WRAPPER, args, 0, 0, 1])
        return str(row[0])

    def claim(self, conn: Conn) -> str | None:
        """As lib/que/poller.rb locks one job after the other, and lib/que/worker.rb asks whether it is still there."""
        held = self.held.setdefault(conn.info.backend_pid, set())
        for (job_id,) in (row for most in (1, 20, 1000) for row in conn.execute(POLL, [list(held), most]).fetchall()):
            if conn.execute("select pg_try_advisory_lock(%s)", [job_id]).fetchone() == (True,):
                if conn.execute("select 1 from que_jobs where id = %s", [job_id]).fetchone():
                    held.add(job_id)
                    return str(job_id)
                conn.execute("select pg_advisory_unlock(%s)", [job_id])
        return None

    def complete(self, conn: Conn, native_id: str) -> None:
        conn.execute("delete from que_jobs where id = %s", [int(native_id)])
        conn.execute("select pg_advisory_unlock(%s)", [int(native_id)])
        self.held[conn.info.backend_pid].remove(int(native_id))

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        return select_rows(conn, "select * from que_jobs where id = %s", int(native_id))
