"""Que: its tables as its migrations leave them, and a stand-in worker that follows its locker."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.types.string import TextLoader

from relay.adopt.libraries.que import Que
from relay.adopt.testing import LibraryContract
from tests.contract.adopt.active_jobs import KINDS, RubySide, job_data
from tests.harness.facts import Facts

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

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(CREATE)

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
        args = f"[{job_data(kind or KINDS[0], queue or 'default')}]"
        return [row[0] for row in conn.execute(ADD, [queue or "default", WRAPPER, args, attempts, due_in or 0, count])]

    def poison(self, conn: psycopg.Connection[Any]) -> str | None:
        args = '[{"job_class": "Shop::SendReceipt", "arguments": ' + "[" * 1000 + "]" * 1000 + "}]"
        (row,) = conn.execute(ADD, ["default", WRAPPER, args, 0, 0, 1])
        return str(row[0])

    def claim(self, conn: psycopg.Connection[Any]) -> str | None:
        """As lib/que/poller.rb locks one job after the other, and lib/que/worker.rb asks whether it is still there."""
        held = self.held.setdefault(conn.info.backend_pid, set())
        for (job_id,) in (row for most in (1, 20, 1000) for row in conn.execute(POLL, [list(held), most]).fetchall()):
            if conn.execute("select pg_try_advisory_lock(%s)", [job_id]).fetchone() == (True,):
                if conn.execute("select 1 from que_jobs where id = %s", [job_id]).fetchone():
                    held.add(job_id)
                    return str(job_id)
                conn.execute("select pg_advisory_unlock(%s)", [job_id])
        return None

    def complete(self, conn: psycopg.Connection[Any], native_id: str) -> None:
        conn.execute("delete from que_jobs where id = %s", [int(native_id)])
        conn.execute("select pg_advisory_unlock(%s)", [int(native_id)])
        self.held[conn.info.backend_pid].remove(int(native_id))

    def rows(self, conn: psycopg.Connection[Any], native_id: str) -> list[dict[str, Any]]:
        with conn.cursor(row_factory=dict_row) as cursor:
            cursor.adapters.register_loader("jsonb", TextLoader)
            return cursor.execute("select * from que_jobs where id = %s", [int(native_id)]).fetchall()


class TestQue(QueSide, LibraryContract):
    @pytest.mark.parametrize("plain", [False, True])
    def test_schedule_and_jobs_of_que_1_stay_with_a_reason(
        self, url: str, conn: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch, plain: bool
    ) -> None:
        monkeypatch.setattr(type(self), "options", {"plain": plain})
        schedule, old, own, usual = self.add(conn, 4)
        conn.execute("update que_jobs set job_class = 'Que::Scheduler::SchedulerJob' where id = %s", [int(schedule)])
        conn.execute("update que_jobs set job_schema_version = 1 where id = %s", [int(old)])
        conn.execute("update que_jobs set job_class = 'Charge' where id = %s", [int(own)])
        staying = {schedule: "que-scheduler", old: "another version", **({} if plain else {own: "plain = true"})}
        self.assert_only_these_move(url, conn, [own, usual] if plain else [usual], staying)

    def test_finished_and_expired_jobs_stay(self, url: str, conn: psycopg.Connection[Any]) -> None:
        finished, expired = self.add(conn, 2)
        conn.execute("update que_jobs set finished_at = now() where id = %s", [int(finished)])
        conn.execute("update que_jobs set expired_at = now() where id = %s", [int(expired)])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == []

    def test_jobs_of_its_own_classes_move_if_they_are_asked_for(
        self, url: str, conn: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        columns = "job_class, args, kwargs, job_schema_version"
        add = f"insert into que_jobs ({columns}) values (%s, %s, %s, 2) returning id::text"
        (plain,) = conn.execute(add, ["Charge", "[1, 2.50]", "{}"]).fetchone() or [""]
        conn.execute(add, ["Charge", "[1]", '{"currency": "EUR"}'])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == []
        monkeypatch.setattr(type(self), "options", {"plain": True})
        with self.mover(url) as mover:
            self.move_all(mover)
            assert [one["reason"] for one in mover.shown()["staying"]] == [Facts("keyword arguments")]
        (moved,) = self.moved(conn)
        assert (moved.native_id, moved.kind, moved.payload) == (plain, "Charge", "[1, 2.50]")

    def test_queues_are_taken_by_priority(self, url: str, conn: psycopg.Connection[Any]) -> None:
        ids = [self.add(conn, queue=queue)[0] for queue in ("a", "b", "c", "a", "b")]
        for priority, native_id in zip((5, 4, 3, 2, 1), ids, strict=True):
            conn.execute("update que_jobs set priority = %s where id = %s", [priority, int(native_id)])
        with self.mover(url, batch_messages=2, queues=["a", "b"]) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [ids[4], ids[3], ids[1], ids[0]]

    def test_first_jobs_that_others_hold_hide_none(self, url: str, conn: psycopg.Connection[Any]) -> None:
        ids = self.add(conn, 40)
        held = [self.claim(conn) for _ in range(30)]
        with self.mover(url, batch_messages=5) as mover:
            self.move_all(mover)
        assert held == ids[:30]
        assert self.ids(conn) == ids[30:]


class TestQue1(QueSide):
    """The tables of 1.0 to 1.2."""

    version = "4"
    older = "drop kwargs, drop job_schema_version"

    def create(self, url: str) -> None:
        super().create(url)
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(f"alter table que_jobs {self.older}; comment on table que_jobs is '{self.version}'".encode())


class TestQue1WithJobVersions(TestQue1):
    """The tables of 1.3 and 1.4."""

    version = "5"
    older = "drop kwargs, alter job_schema_version set default 1"


@pytest.mark.long
class TestQue1InFull(TestQue1, LibraryContract):
    pass
