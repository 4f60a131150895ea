"""The adapter for BullMQ passes the contract, and handles what is special to that library."""

from __future__ import annotations

import psycopg
import pytest

from relay.adopt.cutover.rollback import restore
from relay.adopt.cutover.staying import read_left_out
from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing.native import Conn
from relay.basics.statements import statement
from tests.contract.adopt.stand_in import Described
from tests.harness.libraries.bullmq import BullMqSide, with_bullmq


class TestBullMq(BullMqSide, Described):
    def test_a_job_that_a_worker_claims_meanwhile_is_not_locked(self, url: str, conn: Conn) -> None:
        """Else the worker could not complete it before the relay's batch ends. The cursor keeps the older snapshot."""
        first, second = self.add(conn, 2)
        asked = {"limit": 5, "spare": 0, "staying": [], "share": 100, "scheduled": False, "queues": None, "kinds": None}
        with self.mover(url) as mover, psycopg.connect(url) as moving, moving.cursor("taken") as taken:
            taken.execute(mover.adoption.adapter.statement("take"), asked)
            assert self.claim(conn) == first
            assert [row[0] for row in taken] == [second]
            conn.execute("set lock_timeout = '1s'")
            self.complete(conn, first)

    def test_jobs_that_others_depend_on_and_limited_queues_stay(self, url: str, conn: Conn) -> None:
        code = """
            const children = [{name: "child", queueName: "default"}];
            const flows = new FlowProducer(options, createPostgresBackend);
            await flows.add({name: "parent", queueName: "default", children});
            await flows.add({name: "parent", queueName: "default", children});
            await queue.add("unique", {}, {deduplication: {id: "x"}});
            await queue.upsertJobScheduler("often", {every: 1000});
            for (const name of ["paused", "few", "slow", "free"]) await named(name).add(name, {});
            await named("paused").pause();
            await named("few").setGlobalConcurrency(1);
            await named("slow").setGlobalRateLimit(1, 1000)
        """
        with_bullmq(url, code)
        self.complete(conn, self.claim(conn) or "")
        assert self._row(conn, "select count(*) from bullmq.job where name = 'parent' and state = 'waiting'") == (1,)
        with self.mover(url, scheduled="now") as mover:
            self.move_all(mover)
        assert [one.kind for one in self.moved(conn)] == ["free"]
        with_bullmq(url, 'await named("paused").resume()')
        conn.execute("delete from relay.outbox")
        self.check_skipped(url, conn, {"flow": 3, "deduplication": 1, "scheduler": 1, "limit": 2}, ordinary=1)

    def test_excluded_kinds_do_not_fill_the_sample_of_staying_jobs(
        self, url: str, conn: Conn, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr("relay.adopt.cutover.staying.SAMPLE", 1)
        with_bullmq(url, 'await queue.add("other", {}); await queue.add("unique", {}, {deduplication: {id: "x"}})')
        adoption = self.adoption(kinds=["unique"])
        assert (problems(conn, adoption.adapter), len(read_left_out(conn, adoption))) == ([], 1)

    @pytest.mark.parametrize("remove", [False, True])
    def test_completed_jobs_are_removed_as_they_ask(
        self, url: str, conn: Conn, monkeypatch: pytest.MonkeyPatch, remove: bool
    ) -> None:
        code = """
            const rules = {all: true, none: false, one: 1, two: {count: 2, age: 3600}, odd: "x", silent: undefined};
            for (const [name, removeOnComplete] of Object.entries(rules))
              await named(name).addBulk([1, 2, 3].map((data) => ({name, data, opts: {removeOnComplete}})))
        """
        with_bullmq(url, code)
        monkeypatch.setattr(type(self), "options", {"remove_on_complete": remove})
        with self.mover(url) as mover:
            self.move_all(mover)
        assert mover.moved == 18
        kept = dict(conn.execute("select queue, count(*) from bullmq.job group by 1").fetchall())
        assert kept == {"none": 3, "one": 1, "two": 2, "odd": 3, **({} if remove else {"silent": 3})}

    def test_id_that_is_used_again_is_another_job(self, url: str, conn: Conn) -> None:
        add = 'await queue.add("report", {}, {jobId: "a:b:c", removeOnComplete: true})'
        with_bullmq(url, add)
        with conn.transaction():
            move(conn, self.adoption(), 10, (), MoveMode(may_return=True))
        with_bullmq(url, add)
        places = [place for (place,) in conn.execute(statement("adopt/testing/places"))]
        with pytest.raises(psycopg.IntegrityError), conn.transaction():
            restore(conn, self.adoption().adapter, places)
        with self.mover(url) as mover:
            self.move_all(mover)
        assert len({one.message_id for one in self.moved(conn)}) == 2
