"""Solid Queue: its tables as its schema makes them, and a stand-in worker that claims as its workers do."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.sql import SQL, Identifier

from relay.adopt.cutover.rollback import restore
from relay.adopt.libraries.solid_queue import SolidQueue
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing import LibraryContract
from relay.basics.statements import statement
from tests.contract.adopt.active_jobs import KINDS, RubySide, WithTimeZones, job_data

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


class SolidQueueSide(RubySide):
    library = SolidQueue
    version = "1, without batches"
    volatile = frozenset({"id", "scheduled_at", "finished_at", "created_at", "updated_at", "arguments"})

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
        kind, queue = kind or KINDS[0], queue or "default"
        arguments = job_data(kind, queue, executions=attempts)
        values = {"queue": queue, "kind": kind, "arguments": arguments, "due_in": due_in or 0, "count": count}
        return [row[0] for row in conn.execute(ADD, values)]

    def poison(self, conn: psycopg.Connection[Any]) -> str | None:
        values = {"queue": "default", "kind": KINDS[0], "arguments": '{"job_class', "due_in": 0, "count": 1}
        (row,) = conn.execute(ADD, values)
        return str(row[0])

    def claim(self, conn: psycopg.Connection[Any]) -> str | None:
        conn.execute(DISPATCH)
        row = conn.execute(CLAIM).fetchone()
        return row and row[0]

    def complete(self, conn: psycopg.Connection[Any], native_id: str) -> None:
        with conn.transaction():
            conn.execute(FINISH, [int(native_id)])
            conn.execute("delete from solid_queue_claimed_executions where job_id = %s", [int(native_id)])

    def rows(self, conn: psycopg.Connection[Any], native_id: str) -> list[dict[str, Any]]:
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


class TestSolidQueue(SolidQueueSide, LibraryContract):
    def test_jobs_of_batches_and_with_limits_stay_with_a_reason(self, url: str, conn: psycopg.Connection[Any]) -> None:
        conn.execute("alter table solid_queue_jobs add batch_id bigint")
        batched = [*self.add(conn), *self.add(conn, due_in=3600)]
        limited, blocked, failed = self.add(conn, 3)
        conn.execute("update solid_queue_jobs set batch_id = 1 where id < %s", [int(limited)])
        conn.execute("update solid_queue_jobs set concurrency_key = 'a' where id >= %s", [int(limited)])
        conn.execute("delete from solid_queue_ready_executions where job_id >= %s", [int(blocked)])
        conn.execute(
            "insert into solid_queue_blocked_executions values (1, %s, 'default', 0, 'a', now(), now())", [int(blocked)]
        )
        conn.execute("insert into solid_queue_failed_executions values (1, %s, 'error', now())", [int(failed)])
        staying = {**dict.fromkeys(batched, "batch"), **dict.fromkeys((limited, blocked), "concurrency key")}
        self.assert_only_these_move(url, conn, self.add(conn, 2), staying)

    def test_the_share_is_kept_beside_an_idle_worker(self, url, conn):
        self._check_head_start(url, conn, share=50, jobs=600, fewest=270, most=330)

    def test_a_head_start_begins_at_the_commit_and_needs_the_dispatcher_that_ends_it(self, url, conn):
        def ready():
            return [str(job) for (job,) in conn.execute("select job_id from solid_queue_ready_executions")]

        def register(kind):
            now = "now() at time zone 'UTC'"
            columns = "kind, name, pid, last_heartbeat_at, created_at"
            conn.execute(f"insert into solid_queue_processes ({columns}) values (%s, 'a', 1, {now}, {now})", [kind])

        self.give_head_start(url, conn, 100)
        register("Worker")
        assert self.add(conn) == [self.claim(conn)]
        register("Dispatcher")
        with conn.transaction():
            ids = self.add(conn)
            assert ready() == ids, "by this, perform_all_later finds the jobs that it has enqueued"
        assert self.claim(conn) is None
        conn.execute("update solid_queue_scheduled_executions set scheduled_at = scheduled_at - interval '1 day'")
        assert [self.claim(conn)] == ids, "it gets no second head start"

    def test_a_head_start_fails_no_commit_and_defers_nothing_without_a_relay(self, url, conn):
        conn.execute("create table notes (job bigint references solid_queue_jobs initially deferred)")
        self.give_head_start(url, conn, 100)
        with conn.transaction():
            kept, deleted = self.add(conn, 2)
            conn.execute("insert into notes values (%s)", [kept])
            conn.execute("delete from solid_queue_jobs where id = %s", [deleted])
        waiting = "select job_id::text, finished_at from solid_queue_scheduled_executions, solid_queue_jobs j"
        assert conn.execute(f"{waiting} where j.id = job_id").fetchall() == [(kept, None)]
        conn.execute("delete from relay.head_starts")
        with conn.transaction():
            self.add(conn)
            # PostgreSQL refuses this while a trigger waits for the commit.
            conn.execute("alter table solid_queue_jobs add later text")

    def test_job_goes_back_after_the_clean_up_has_deleted_its_row(
        self, url: str, conn: psycopg.Connection[Any]
    ) -> None:
        (native_id,) = self.add(conn)
        adoption = self.checked(conn)
        with conn.transaction():
            move(conn, adoption, 10, (), MoveMode(may_return=True))
        assert conn.execute("delete from solid_queue_jobs where finished_at is not null").rowcount == 1
        with conn.transaction():
            restore(conn, adoption.adapter, [place for (place,) in conn.execute(statement("adopt/testing/places"))])
        assert self.claim(conn) == native_id

    def test_scheduled_job_that_is_due_needs_no_dispatcher(self, url: str, conn: psycopg.Connection[Any]) -> None:
        (native_id,) = self.add(conn, due_in=60)
        conn.execute("update solid_queue_scheduled_executions set scheduled_at = scheduled_at - interval '1 hour'")
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [native_id]
        assert [row.get("state") for row in self.rows(conn, native_id)] == [None]

    def test_paused_queues_and_jobs_with_a_concurrency_key_stay(self, url: str, conn: psycopg.Connection[Any]) -> None:
        (limited,) = self.add(conn)
        conn.execute("update solid_queue_jobs set concurrency_key = 'SendReceipt/1' where id = %s", [int(limited)])
        (paused,) = self.add(conn, queue="paused")
        self.add(conn, queue="paused", due_in=-1)
        conn.execute("insert into solid_queue_pauses (queue_name, created_at) values ('paused', now())")
        (free,) = self.add(conn)
        with self.mover(url) as mover:
            self.move_all(mover)
            assert self.ids(conn) == [free]
            conn.execute("delete from solid_queue_pauses")
            self.move_all(mover)
        assert paused in self.ids(conn)
        assert limited not in self.ids(conn)

    def test_finished_jobs_are_deleted_where_they_are_not_preserved(
        self, url: str, conn: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        ids = [*self.add(conn), *self.add(conn, due_in=3600)]
        monkeypatch.setattr(type(self), "options", {"preserve_finished_jobs": False})
        with self.mover(url, scheduled="now") as mover:
            self.move_all(mover)
        assert self.ids(conn) == ids
        assert [self.rows(conn, native_id) for native_id in ids] == [[], []]


class TestSolidQueueWithTimeZones(WithTimeZones, SolidQueueSide):
    pass


@pytest.mark.long
class TestSolidQueueWithTimeZonesInFull(WithTimeZones, SolidQueueSide, LibraryContract):
    pass
