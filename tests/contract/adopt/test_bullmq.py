"""BullMQ: its own migrations, and its own functions as the native worker. Real workers are in `tests/drill/`."""

from __future__ import annotations

import re
import subprocess
from typing import Any

import psycopg
import pytest

from relay.adopt.cutover.rollback import restore
from relay.adopt.libraries.bullmq import BullMq
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from relay.basics.statements import statement
from tests.contract.adopt.stand_in import Conn, Described, StandIn
from tests.servers.node import npm_package
from tests.servers.packages import run_quietly
from tests.servers.postgres import DEFAULT_VERSION, find_programs

VERSION = "6.9.0"
NOW = "(extract(epoch from now()) * 1000)::bigint"
DUMPS: list[bytes] = []
PROGRAM = """
const {Queue, FlowProducer, createPostgresBackend} = require("bullmq");
const options = {connection: {connectionString: process.env.DATABASE_URL, migrate: true}};
const named = (name) => new Queue(name, options, createPostgresBackend);
const queue = named("default");
queue.waitUntilReady().then(async () => { %s; process.exit(); });
"""


def with_bullmq(url: str, code: str = "") -> None:
    """Run JavaScript that has a `queue`."""
    npm_package("pg", "8")
    run_quietly("node", "-e", PROGRAM % code, DATABASE_URL=url, NODE_PATH=str(npm_package("bullmq", VERSION)))


class TestBullMq(StandIn, Described):
    library = BullMq
    volatile = frozenset({"id", "seq", "added_at_ms", "processed_at_ms", "finished_at_ms", "processed_by"})
    insert = f"""
        insert into bullmq.job (queue, id, seq, name, state, data, attempts_made, added_at_ms, process_at_ms)
        select %(queue)s, seq, seq, %(kind)s,
               (case when %(due_in)s::float8 is null then 'waiting' else 'delayed' end)::bullmq.job_state,
               '{{"n": 1.50}}', %(attempts)s, {NOW}, {NOW} + %(due_in)s::float8 * 1000
          from nextval('bullmq.job_seq') seq returning concat_ws(':', queue, seq, id)
    """
    take = f"""
        select concat_ws(':', queue, seq, id)
          from bullmq.move_to_active('default', 'token', 30000, {NOW}, null, null, null)
    """
    done = f"""
        select bullmq.move_to_completed(
          'default', split_part(%(id)s, ':', 3), 'token', 'null', {NOW}, false, null, null)
    """

    def create(self, url: str) -> None:
        """BullMQ makes its tables once. Later tests get a dump of them, which saves starting Node."""
        if DUMPS:
            with psycopg.connect(url, autocommit=True) as conn:
                conn.execute(DUMPS[0])
            return
        with_bullmq(url)
        argv = [find_programs(DEFAULT_VERSION) / "pg_dump", "--schema=bullmq", "--inserts", "--no-owner", url]
        DUMPS.append(re.sub(rb"(?m)^(\\|SET transaction_timeout).*", b"", subprocess.check_output(argv)))

    def poison(self, conn: Conn) -> str | None:
        (native_id,) = self.add(conn)
        conn.execute("update bullmq.job set data = %s where id = %s", ["[" * 600 + "]" * 600, native_id.split(":")[2]])
        return native_id

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        text = """
            select to_jsonb(j) - 'data' from bullmq.job j where id = %(id)s
            union all
            (select data - 'jobId' || jsonb_build_object('event', event)
               from bullmq.event where data ->> 'jobId' = %(id)s order by id)
        """
        return [row[0] for row in conn.execute(text, {"id": native_id.split(":", 2)[2]})]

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
