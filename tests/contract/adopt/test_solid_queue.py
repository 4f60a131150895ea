"""The adapter for Solid Queue passes the contract, and handles what is special to that library."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest

from relay.adopt.cutover.rollback import restore
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing import LibraryContract
from relay.basics.statements import statement
from tests.contract.adopt.active_jobs import RubyChecks, WithTimeZones
from tests.harness.libraries.solid_queue import SolidQueueSide


class TestSolidQueue(SolidQueueSide, RubyChecks, LibraryContract):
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
