"""Graphile Worker: its own migrations, its own function to add jobs, and its workers' statements."""

from __future__ import annotations

from contextlib import closing

import psycopg
import pytest

from relay.adopt.libraries.graphile_worker import GraphileWorker
from relay.adopt.moving import move
from relay.adopt.way_back import restore
from relay.adopt.writing import Course
from relay.statements import statement
from tests.contract.adopt.stand_in import Conn, StandIn
from tests.servers.node import npm_package

pytestmark = pytest.mark.full

VERSION = "0.18.0"


class TestGraphileWorker(StandIn):
    library = GraphileWorker
    volatile = frozenset({"id"})
    insert = """
        with added as (
          select id from graphile_worker.add_job(%(kind)s, '{"n": 1.50}'::json, null,
            now() + make_interval(secs => coalesce(%(due_in)s, 0)), 25))
        select id::text from added
    """
    take = """
        with j as (
          select jobs.job_queue_id, jobs.id from graphile_worker._private_jobs as jobs
           where jobs.is_available = true and run_at <= now()
             and (jobs.job_queue_id is null or jobs.job_queue_id in (
               select id from graphile_worker._private_job_queues as job_queues
                where job_queues.is_available = true for update skip locked))
           order by priority asc, run_at asc limit 1 for update skip locked),
        q as (
          update graphile_worker._private_job_queues as job_queues set locked_by = 'native', locked_at = now()
            from j where job_queues.id = j.job_queue_id)
        update graphile_worker._private_jobs as jobs
           set attempts = jobs.attempts + 1, locked_by = 'native', locked_at = now()
          from j where jobs.id = j.id returning jobs.id::text
    """
    done = """
        with j as (delete from graphile_worker._private_jobs where id = %(id)s::bigint returning *)
        update graphile_worker._private_job_queues as job_queues set locked_by = null, locked_at = null
          from j where job_queues.id = j.job_queue_id and job_queues.locked_by = 'native'
    """

    def create(self, url: str) -> None:
        migrations = sorted((npm_package("graphile-worker", VERSION) / "graphile-worker" / "sql").glob("*.sql"))
        assert migrations
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute("create schema graphile_worker")
            for migration in migrations:
                conn.execute(migration.read_text().replace(":GRAPHILE_WORKER_SCHEMA", "graphile_worker").encode())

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
        """Jobs without a queue, unless one is asked for; of one queue only one runs at a time."""
        ids = super().add(conn, count, kind=kind, queue=queue, attempts=attempts, due_in=due_in)
        conn.execute(
            "update graphile_worker._private_jobs set attempts = %s where id = any (%s::text[]::bigint[])",
            [attempts, ids],
        )
        if queue is not None:
            conn.execute(
                "with q as (insert into graphile_worker._private_job_queues (queue_name) values (%s)"
                " on conflict (queue_name) do update set queue_name = excluded.queue_name returning id)"
                " update graphile_worker._private_jobs set job_queue_id = q.id from q where _private_jobs.id = any"
                " (%s::text[]::bigint[])",
                [queue, ids],
            )
        return ids

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            "select id::text from graphile_worker.add_job('app.send', (repeat('[', 600) || repeat(']', 600))::json)",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = "select to_jsonb(j) - 'payload' from graphile_worker._private_jobs j where id = %(id)s::bigint"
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

    def test_jobs_of_a_queue_that_had_one_time_go_back_in_their_order(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 6, queue="serial")
        conn.execute("update graphile_worker._private_jobs set run_at = now()")
        adoption = self.adoption()
        with closing(psycopg.connect(url)) as relay:
            assert move(relay, adoption, 5, (), Course(may_return=True)).moved == 5
            relay.commit()
            places = [place for (place,) in conn.execute(statement("adopt/testing/places"))]
            for part in (places[:2], places[2:]):
                restore(relay, adoption.at, part)
            relay.commit()
        in_any_order_of_equals = "select id::text from graphile_worker._private_jobs j order by run_at, j.id desc"
        assert [native_id for (native_id,) in conn.execute(in_any_order_of_equals)] == ids
