"""Graphile Worker: its own migrations and functions, and the statements that its workers and its clean-up send."""

from __future__ import annotations

import json
import subprocess
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any, ClassVar

import psycopg
import pytest
from psycopg import RawCursor

from relay.adopt.cutover.rollback import restore
from relay.adopt.libraries.graphile_worker import GraphileWorker
from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from relay.config.adoptions import AdoptionSettings
from tests.contract.adopt.stand_in import Conn, Described, StandIn, places
from tests.servers.node import npm_package

VERSION = "0.18.0"
WORKER = "native worker"
# Runs its functions with a client that only notes what it is sent.
PROGRAM = """
const options = {escapedWorkerSchema: "graphile_worker", resolvedPreset: {worker: {}}};
const sent = async (file, name, run) => {
  const texts = [];
  const query = async (given) => (texts.push(given.text ?? given), {rows: [{id: 1, identifier: "a"}]});
  const withClient = (work) => work({query});
  withClient.withRetries = withClient;
  await run((await import(`${process.argv[1]}/dist/${file}.js`))[name], withClient);
  return texts;
};
(async () => console.log(JSON.stringify({
  get: (await sent("sql/getJobs", "batchGetJobs", (get, pg) => get(options, pg, {a: 1}, "", null, 1))).slice(-1),
  complete: await sent("sql/completeJobs", "batchCompleteJobs", (end, pg) => end(options, pg, "", [{job_queue_id: 1}])),
  cleanup: await sent("cleanup", "cleanup", (clean, withPgClient) => clean({...options, withPgClient}, {})),
})))();
"""


def installed(version: str) -> Path:
    name = "graphile-worker" if version == VERSION else f"graphile-worker-{version}"
    return npm_package(name, version if version == VERSION else f"npm:graphile-worker@{version}") / name


@cache
def statements() -> dict[str, list[str]]:
    argv = ["node", "-e", PROGRAM, str(installed(VERSION))]
    return dict(json.loads(subprocess.run(argv, check=True, stdout=subprocess.PIPE).stdout))


class Base(StandIn, Described):
    library = GraphileWorker
    version: ClassVar[str]
    prefix: ClassVar[str] = "graphile_worker."
    """Of its tables."""
    volatile = frozenset({"id"})

    def create(self, url: str) -> None:
        migrations = sorted((installed(self.version) / "sql").glob("*.sql"))
        assert migrations
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute("create schema graphile_worker")
            conn.execute(f"create table graphile_worker.migrations as select {len(migrations)} as id".encode())
            for migration in migrations:
                conn.execute(migration.read_text().replace(":GRAPHILE_WORKER_SCHEMA", "graphile_worker").encode())

    def add(self, conn: Conn, count: int = 1, *, attempts: int = 0, **given: Any) -> list[str]:
        """Jobs without a queue, unless one is asked for; of one queue only one runs at a time."""
        text = """
            select id::text from graphile_worker.add_job(%(kind)s, %(payload)s, %(queue)s,
              now() + make_interval(secs => coalesce(%(due_in)s, 0)), flags => %(flags)s)
        """
        values = {"payload": '{"n": 1.50}', "queue": None, "due_in": None, "flags": None, **given}
        ids = [self._row(conn, text, **{**values, "kind": given.get("kind") or self.kinds[0]})[0] for _ in range(count)]
        if attempts:
            change = f"update {self.prefix}jobs set attempts = %s where id = any (%s::bigint[])"
            conn.execute(change.encode(), [attempts, ids])
        return ids

    def poison(self, conn: Conn) -> str | None:
        return self.add(conn, payload="[" * 600 + "]" * 600)[0]

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = f"select to_jsonb(j) - 'payload' from {self.prefix}jobs j where id = %(id)s::bigint"
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]

    def test_queue_with_a_job_that_runs_is_left_alone(self, url: str, conn: Conn) -> None:
        first, second = (self.add(conn, queue="serial")[0] for _ in range(2))
        assert self.claim(conn) == first
        with self.mover(url) as mover:
            self.move_all(mover)
            assert self.moved(conn) == []
            self.complete(conn, first)
            third = self.add(conn, queue="serial")[0]
            self.move_all(mover)
        assert [(one.native_id, one.key) for one in self.moved(conn)] == [(second, "serial"), (third, "serial")]

    def test_job_with_a_flag_stays_unless_the_flag_is_allowed(
        self, url: str, conn: Conn, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        (allowed,) = self.add(conn, flags=["mail"], due_in=-1)
        self.add(conn, flags=["mail", "slow"])
        (plain,) = self.add(conn, flags=[])
        self.check_skipped(url, conn, {"flag": 2}, ordinary=1)
        monkeypatch.setattr(type(self), "options", {"allowed_flags": ["mail"]})
        with self.mover(url) as mover:
            self.move_all(mover)
        moved = [(one.native_id, json.loads(one.headers).get("flags")) for one in self.moved(conn)]
        assert moved == [(plain, None), (allowed, ["mail"])]


class WithTasks(Base):
    """0.14 and later. Only the names of their tables differ, so the newest release's statements serve all."""

    def _send(self, conn: Conn, name: str, *values: Any, nth: int = 0) -> Any:
        text = statements()[name][nth].replace("graphile_worker._private_", self.prefix)
        return RawCursor(conn, row_factory=psycopg.rows.dict_row).execute(text.encode(), values)

    def claim(self, conn: Conn) -> str | None:
        (tasks,) = self._row(conn, f"select array(select id from {self.prefix}tasks)")
        job = self._send(conn, "get", WORKER, tasks).fetchone()
        return job and str(job["id"])

    def complete(self, conn: Conn, native_id: str) -> None:
        self._send(conn, "complete", [int(native_id)], WORKER)

    def test_jobs_of_a_queue_that_had_one_time_go_back_in_their_order(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 6, queue="serial")
        conn.execute(f"update {self.prefix}jobs set run_at = now()".encode())
        adoption = self.adoption()
        with closing(psycopg.connect(url)) as relay:
            assert move(relay, adoption, 5, (), MoveMode(may_return=True)).moved == 5
            relay.commit()
            moved = places(conn)
            for part in (moved[:2], moved[2:]):
                restore(relay, adoption.adapter, part)
            relay.commit()
        in_any_order_of_equals = f"select id::text from {self.prefix}jobs j order by run_at, j.id desc"
        assert [native_id for (native_id,) in conn.execute(in_any_order_of_equals.encode())] == ids

    def test_jobs_go_back_after_the_clean_up_has_removed_their_tasks_and_queues(self, url: str, conn: Conn) -> None:
        jobs = [("a", "x"), ("a", "x"), ("a", None), ("b", "y"), ("b", "x")]
        ids = [self.add(conn, kind=kind, queue=queue)[0] for kind, queue in jobs]
        task_of_a = f"select id from {self.prefix}tasks where identifier = 'a'"
        known_to_workers, adoption = self._row(conn, task_of_a), self.adoption()
        with conn.transaction():
            assert move(conn, adoption, 10, (), MoveMode(may_return=True)).moved == 5
        self._send(conn, "cleanup", [])
        self._send(conn, "cleanup", nth=1)
        assert self._row(conn, task_of_a) is None
        ids += self.add(conn, kind="b", queue="y")  # they exist again, with other ids
        with conn.transaction():
            assert restore(conn, adoption.adapter, places(conn)) == 5
        back = [(row["id"], (row["kind"], row["queue"])) for row in self._statement(conn, "sample")]
        assert back == list(zip(ids, [*jobs, ("b", "y")], strict=True))
        assert self._row(conn, task_of_a) == known_to_workers
        for native_id in ids:
            assert self.claim(conn) == native_id
            self.complete(conn, native_id)

    def test_job_without_its_task_or_queue_is_counted(self, url: str, conn: Conn) -> None:
        self.add(conn, kind="gone")
        self.add(conn, queue="gone")
        conn.execute(f"delete from {self.prefix}tasks where identifier = 'gone'".encode())
        conn.execute(f"delete from {self.prefix}job_queues".encode())
        self.check_skipped(url, conn, {"is missing": 2}, ordinary=0)


class TestGraphileWorker(WithTasks):
    version = VERSION
    prefix = "graphile_worker._private_"


class Older(Base):
    """Its tables have other names, which the library knows once it has seen them."""

    def create(self, url: str) -> None:
        super().create(url)
        self.database = url

    def adoption(self, **keys: Any) -> AdoptionSettings:
        adoption = super().adoption(**keys)
        with psycopg.connect(self.database) as conn:
            problems(conn, adoption.adapter)
        return adoption


@pytest.mark.long
class TestGraphileWorker15(Older, WithTasks):
    version = "0.15.1"


@pytest.mark.long
class TestGraphileWorker13(Older):
    version = "0.13.0"
    take = f"select id from graphile_worker.get_job('{WORKER}') where id is not null"
    done = f"select graphile_worker.complete_job('{WORKER}', %(id)s::bigint)"


@pytest.mark.parametrize("suite", [TestGraphileWorker13, TestGraphileWorker15])
def test_jobs_of_an_older_release_move_and_come_back(suite: type[Base], relay_database_url: str) -> None:
    suite().check_briefly(relay_database_url)
