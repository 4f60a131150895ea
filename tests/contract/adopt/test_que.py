"""The adapter for Que passes the contract, and handles what is special to that library."""

from __future__ import annotations

from typing import Any

import psycopg
import pytest

from relay.adopt.testing import LibraryContract
from tests.contract.adopt.active_jobs import RubyChecks
from tests.harness.facts import Facts
from tests.harness.libraries.que import QueSide


class TestQue(QueSide, RubyChecks, LibraryContract):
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


class TestQue1(QueSide, RubyChecks):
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
