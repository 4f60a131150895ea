"""The adapter for GoodJob passes the contract, and handles what is special to that library."""

from __future__ import annotations

from typing import Any
from uuid import uuid4

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.sql import SQL
from psycopg.types.string import TextLoader

from relay.adopt.testing import LibraryContract
from tests.contract.adopt.active_jobs import RubyChecks, WithTimeZones
from tests.harness.libraries.active_job import KINDS, job_data
from tests.harness.libraries.good_job import DUE, END, LOCK, ORDER, REGISTER, GoodJobSide

EXPIRE = "update good_job_processes set updated_at = updated_at - interval '301 s'"
SKIP_LOCKED = f"""
update good_jobs set lock_type = 1, locked_at = now(), locked_by_id = %s
 where id = (select id from good_jobs where locked_by_id is null and {DUE}
              order by {ORDER} limit 1 for no key update skip locked)
returning id
"""


class TestGoodJob(GoodJobSide, RubyChecks, LibraryContract):
    def test_jobs_that_need_good_job_stay_with_a_reason(self, url: str, conn: psycopg.Connection[Any]) -> None:
        staying = {}
        for change, reason, due_in in [
            *[("concurrency_key = 'Shop::SendReceipt'", "concurrency key", None)] * 5,
            ("batch_id = gen_random_uuid()", "in a batch", 86_400),
            ("batch_callback_id = gen_random_uuid()", "callback", None),
            ("scheduled_at = null", "no scheduled_at", None),
        ]:
            (native_id,) = self.add(conn, due_in=due_in)
            conn.execute(SQL(f"update good_jobs set {change} where id = %s"), [native_id])
            staying[native_id] = reason
        self.assert_only_these_move(url, conn, self.add(conn, 2), staying)

    def test_job_of_a_live_process_stays_when_postgresql_has_lost_its_lock(
        self, url: str, conn: psycopg.Connection[Any]
    ) -> None:
        running, free = self.add(conn, 2)
        assert GoodJobSide.claim(self, conn) == running
        conn.execute("select pg_advisory_unlock_all()")
        with self.mover(url) as mover:
            self.move_all(mover)
            assert self.ids(conn) == [free]
            conn.execute(EXPIRE)
            self.move_all(mover)
        assert self.ids(conn) == [free, running]

    def test_job_that_has_begun_stays_when_its_process_has_cleared_its_own_name(
        self, url: str, conn: psycopg.Connection[Any]
    ) -> None:
        """As a process of 3.99 does when it connects again. Its row comes back with a later heartbeat."""
        running, free = self.add(conn, 2)
        assert GoodJobSide.claim(self, conn) == running
        conn.execute("select pg_advisory_unlock_all()")
        conn.execute("update good_jobs set locked_by_id = null, locked_at = null; delete from good_job_processes")
        with self.mover(url) as mover:
            self.move_all(mover)
            conn.execute(REGISTER, [self.me])
            conn.execute("update good_jobs set performed_at = performed_at - interval '1 hour'")
            self.move_all(mover)
            assert self.ids(conn) == [free]
            conn.execute(EXPIRE)
            self.move_all(mover)
        assert self.ids(conn) == [free, running]

    def test_jobs_of_batches_with_a_concurrency_key_or_paused_stay(
        self, url: str, conn: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        limited, batched, callback, paused, labelled, free = self.add(conn, 6)
        for setting, native_id in [
            ("concurrency_key = 'user/1', labels = '{a}'", limited),
            ("batch_id = gen_random_uuid()", batched),
            ("batch_callback_id = gen_random_uuid()", callback),
            ("queue_name = 'paused'", paused),
            ("labels = '{quiet,other}'", labelled),
            ("labels = '{other}'", free),
        ]:
            conn.execute(SQL(f"update good_jobs set {setting} where id = %s"), [native_id])
        conn.execute(
            "insert into good_job_settings (key, value, created_at, updated_at)"
            """ values ('pauses', '{"queues": ["paused"], "labels": ["quiet"]}', now(), now())"""
        )
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [free]
        monkeypatch.setattr(type(self), "options", {"concurrency": "ignore"})
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [free, limited]
        assert '"good_job_concurrency_key": "user/1"' in str(self.moved(conn)[1].payload)
        conn.execute("delete from good_job_settings")
        with self.mover(url) as mover:
            self.move_all(mover)
        assert sorted(self.ids(conn)) == sorted([free, limited, paused, labelled])

    def test_records_that_are_not_preserved_are_deleted_but_for_those_of_cron(
        self, url: str, conn: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        usual, cron = self.add(conn, 2, attempts=1)
        conn.execute("update good_jobs set cron_key = 'hourly', cron_at = scheduled_at where id = %s", [cron])
        monkeypatch.setattr(type(self), "options", {"preserve_job_records": False})
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [usual, cron]
        assert self.rows(conn, usual) == []
        (kept,) = self.rows(conn, cron)
        assert kept["finished_at"] is not None

    def test_job_whose_process_died_is_taken(self, url: str, conn: psycopg.Connection[Any]) -> None:
        """Its lock went with its session; what it wrote stays."""
        (native_id,) = self.add(conn)
        with psycopg.connect(url, autocommit=True) as other:
            assert TestGoodJob.claim(self, other) == native_id
            other.execute("select pg_advisory_unlock_all()")  # the server ends a session some time after its client
        conn.execute(EXPIRE)
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [native_id]

    @pytest.mark.parametrize("lock", [LOCK, "hashtext('good_jobs' || '-' || %s::text)::bigint"])
    def test_lock_of_either_hash_function_counts(self, url: str, conn: psycopg.Connection[Any], lock: str) -> None:
        held, free = self.add(conn, 2)
        conn.execute(SQL(f"select pg_advisory_lock({lock})"), [held])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [free]


class TestGoodJobSkipLocked(TestGoodJob):
    """Processes with the lock strategy `skiplocked`: no advisory lock says that a job runs."""

    def claim(self, conn: psycopg.Connection[Any]) -> str | None:
        row = conn.execute(SKIP_LOCKED, [self.me]).fetchone()
        if row is None:
            return None
        self._begin(conn, row[0])
        return str(row[0])

    def complete(self, conn: psycopg.Connection[Any], native_id: str) -> None:
        conn.execute(END, {"id": native_id})


class TestGoodJobWithTimeZones(WithTimeZones, GoodJobSide):
    pass


@pytest.mark.long
class TestGoodJobWithTimeZonesInFull(WithTimeZones, GoodJobSide, LibraryContract):
    pass


class GoodJob3Side(GoodJobSide, RubyChecks):
    """The tables of 3.0: each attempt is a row, with an id of its own, and the lock is that of `active_job_id`."""

    version = "before 3.30"
    options = {"smaller_number_is_higher_priority": False}  # noqa: RUF012

    def create(self, url: str) -> None:
        super().create(url)
        newer = "batch_id batch_callback_id is_discrete executions_count job_class error_event labels locked_by_id"
        drops = ", ".join(f"drop {column}" for column in [*newer.split(), "locked_at", "lock_type"])
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(f"alter table good_jobs {drops}; drop table good_job_executions, good_job_settings".encode())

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
        add = """
            insert into good_jobs (active_job_id, queue_name, priority, serialized_params, scheduled_at, created_at,
                                   updated_at)
            select gen_random_uuid(), %s, 0, %s, t + make_interval(secs => %s), t, t
              from timezone('UTC', clock_timestamp()) t returning id::text
        """
        values = [queue or "default", job_data(kind or KINDS[0], queue or "default", executions=attempts), due_in]
        return [row[0] for _ in range(count) for row in conn.execute(add, values)]

    def claim(self, conn: psycopg.Connection[Any]) -> str | None:
        held = self.held.setdefault(conn.info.backend_pid, set())
        first = """
            select id, active_job_id from good_jobs
             where finished_at is null and coalesce(scheduled_at <= clock_timestamp() at time zone 'UTC', true)
             order by priority desc nulls last, created_at
        """
        begin = "update good_jobs set performed_at = now() at time zone 'UTC' where id = %s and finished_at is null"
        for row_id, job_id in conn.execute(first).fetchall():
            if row_id in held or conn.execute(f"select pg_try_advisory_lock({LOCK})", [job_id]).fetchone() != (True,):
                continue
            if conn.execute(begin, [row_id]).rowcount:
                held.add(row_id)
                return str(row_id)
            conn.execute(f"select pg_advisory_unlock({LOCK})", [job_id])
        return None

    def complete(self, conn: psycopg.Connection[Any], native_id: str) -> None:
        end = "update good_jobs set finished_at = now() at time zone 'UTC' where id = %s returning active_job_id"
        conn.execute(f"select pg_advisory_unlock({LOCK})", conn.execute(end, [native_id]).fetchone())

    def rows(self, conn: psycopg.Connection[Any], native_id: str) -> list[dict[str, Any]]:
        with conn.cursor(row_factory=dict_row) as cursor:
            cursor.adapters.register_loader("jsonb", TextLoader)
            return cursor.execute("select * from good_jobs where id = %s", [native_id]).fetchall()


class TestGoodJob3(GoodJob3Side):
    def test_lock_of_the_active_job_id_counts_and_larger_priorities_come_first(
        self, url: str, conn: psycopg.Connection[Any]
    ) -> None:
        held, usual, urgent = self.add(conn, 3)
        assert self.claim(conn) == held
        conn.execute("update good_jobs set priority = 10 where id = %s", [urgent])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [urgent, usual]

    def test_earlier_attempts_are_no_failed_jobs_and_are_deleted_with_the_job(
        self, url: str, conn: psycopg.Connection[Any], monkeypatch: pytest.MonkeyPatch
    ) -> None:
        earlier, retry = self.add(conn, 2)
        conn.execute("update good_jobs set active_job_id = %s", [uuid4()])
        failed = "update good_jobs set finished_at = now(), error = 'failed', retried_good_job_id = %s where id = %s"
        conn.execute(failed, [retry, earlier])
        assert [(row["due"], row["failed"]) for row in self.read(conn, "inventory")] == [(1, 0)]
        monkeypatch.setattr(type(self), "options", {"preserve_job_records": False})
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [retry]
        assert self.rows(conn, earlier) == self.rows(conn, retry) == []


@pytest.mark.long
class TestGoodJob3InFull(GoodJob3Side, LibraryContract):
    pass
