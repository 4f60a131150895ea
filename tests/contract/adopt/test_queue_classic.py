"""Queue Classic: its table as its setup makes it, and a stand-in worker that locks as its workers do."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader

from relay.adopt.libraries.queue_classic import QueueClassic, QueueClassicOptions
from relay.adopt.library import Place
from relay.adopt.testing import LibraryContract
from relay.adopt.testing.native import Conn
from sinks.base import BadOption
from tests.contract.adopt.active_jobs import KINDS, RubySide, job_data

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

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(CREATE.format(self.args).encode())

    def add(
        self,
        conn: Conn,
        count: int = 1,
        *,
        kind: str | None = None,
        queue: str | None = None,
        attempts: int = 0,
        due_in: float | None = None,
    ) -> list[str]:
        args = f"[{job_data(kind or KINDS[0], queue or 'default', executions=attempts)}]"
        return [row[0] for row in conn.execute(ADD, [queue or "default", WRAPPER, args, due_in or 0, count])]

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
        with conn.cursor(row_factory=dict_row) as cursor:
            cursor.adapters.register_loader(self.args, TextLoader)
            return cursor.execute("select * from queue_classic_jobs where id = %s", [int(native_id)]).fetchall()


class TestQueueClassic(QueueClassicSide, LibraryContract):
    def test_calls_and_jobs_of_dead_workers_stay_with_a_reason(self, url: str, conn: Conn) -> None:
        locked, timeless, usual = self.add(conn, 3)
        conn.execute("update queue_classic_jobs set locked_at = now(), locked_by = 0 where id = %s", [int(locked)])
        conn.execute("update queue_classic_jobs set scheduled_at = null where id = %s", [int(timeless)])
        call = self.call(conn, "Mailer.deliver", "[1]")
        staying = {locked: "its worker died", timeless: "no scheduled_at", call: "calls a method"}
        self.assert_only_these_move(url, conn, [usual], staying)

    def test_calls_move_if_they_are_asked_for(self, url: str, conn: Conn, monkeypatch: pytest.MonkeyPatch) -> None:
        self.call(conn, "Mailer.deliver", "[1, 2.50]")
        self.add(conn)
        monkeypatch.setattr(type(self), "options", {"plain": True})
        with self.mover(url) as mover:
            self.move_all(mover)
        call, job = self.moved(conn)
        assert (call.kind, call.payload, job.kind) == ("Mailer.deliver", "[1, 2.50]", KINDS[0])


def test_calls_are_refused_for_sidekiq() -> None:
    with pytest.raises(BadOption, match="a sink other than Sidekiq"):
        QueueClassic(Place(sink_type="sidekiq"), QueueClassicOptions(plain=True))


class TestQueueClassic3(QueueClassicSide):
    version = "3.1"
    args = "json"

    def test_null_character_stops_no_other_job(self, url: str, conn: Conn) -> None:
        unreadable = self.call(conn, WRAPPER, f"[{job_data(KINDS[0])}]".replace("Order", r"\u0000"))
        self.assert_only_these_move(url, conn, self.add(conn), {unreadable: "null character"})
