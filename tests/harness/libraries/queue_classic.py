"""Queue Classic: its table as its setup makes it, and a stand-in worker that locks as its workers do."""

from typing import Any

from relay.adopt.libraries.queue_classic import QueueClassic
from relay.adopt.testing.native import Conn
from tests.harness.libraries.active_job import RubySide, job_data, select_rows

CREATE = """
create table queue_classic_jobs (
  id bigserial primary key, created_at timestamptz default now(), scheduled_at timestamptz default now(),
  q_name text not null, method text not null, args {} not null, locked_by integer, locked_at timestamptz
);
create index on queue_classic_jobs (scheduled_at, id) where locked_at is null;
"""
"""The columns of queue_classic 4.0, without its checks and its trigger, which only notifies."""
WRAPPER = "ActiveJob::QueueAdapters::QueueClassicAdapter::JobWrapper.perform"
ADD = """
insert into queue_classic_jobs (q_name, method, args, scheduled_at)
select %s, %s, %s, now() + make_interval(secs => %s) from generate_series(1, %s) returning id::text
"""
CLAIM = """
update queue_classic_jobs set locked_by = pg_backend_pid(), locked_at = now()
 where id = (select id from queue_classic_jobs where scheduled_at <= now() and locked_at is null
              order by scheduled_at, id limit 1 for no key update skip locked)
returning id::text
"""


class QueueClassicSide(RubySide):
    library = QueueClassic
    version = "3.2 or 4"
    args = "jsonb"

    @property
    def made(self) -> str:
        return CREATE.format(self.args)

    def enqueue(self, conn: Conn, count: int, kind: str, queue: str, attempts: int, due_in: float) -> list[str]:
        args = f"[{job_data(kind, queue, executions=attempts)}]"
        return [row[0] for row in conn.execute(ADD, [queue, WRAPPER, args, due_in, count])]

    def call(self, conn: Conn, method: str, args: str) -> str:
        (row,) = conn.execute(ADD, ["default", method, args, 0, 1])
        return str(row[0])

    def poison(self, conn: Conn) -> str | None:
        return self.call(conn, WRAPPER, '[{"job_class": "Shop::SendReceipt"}]')

    def claim(self, conn: Conn) -> str | None:
        row = conn.execute(CLAIM).fetchone()
        return row and row[0]

    def complete(self, conn: Conn, native_id: str) -> None:
        conn.execute("delete from queue_classic_jobs where id = %s", [int(native_id)])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        return select_rows(conn, "select * from queue_classic_jobs where id = %s", int(native_id))
