"""pg-boss: its own schema, and a stand-in for its fetch and its completion."""

from __future__ import annotations

import subprocess
from functools import cache

import psycopg
import pytest

from relay.adopt.libraries.pgboss import PgBoss
from tests.contract.adopt.stand_in import Conn, StandIn
from tests.servers.node import npm_package

pytestmark = pytest.mark.full

VERSION = "12.38.0"


@cache
def schema() -> str:
    """The SQL that pg-boss makes its schema with."""
    entry = npm_package("pg-boss", VERSION) / "pg-boss" / "dist" / "index.js"
    program = f"import('{entry}').then(boss => process.stdout.write(boss.getConstructionPlans('pgboss')))"
    return subprocess.run(["node", "-e", program], check=True, capture_output=True, text=True).stdout


class TestPgBoss(StandIn):
    library = PgBoss
    kinds = ("app.send", "app.other")
    volatile = frozenset(
        {"id", "created_on", "start_after", "started_on", "completed_on", "heartbeat_on", "keep_until"}
    )
    insert = """
        insert into pgboss.job (name, data, state, retry_count, started_on, start_after, created_on, policy)
        values (%(kind)s, '{"n": 1.50}',
                (case when %(attempts)s > 0 then 'retry' else 'created' end)::pgboss.job_state,
                greatest(%(attempts)s - 1, 0),
                case when %(attempts)s > 0 then now() end,
                now() + make_interval(secs => coalesce(%(due_in)s, 0)), clock_timestamp(), 'standard')
        returning id || '/' || name
    """
    take = """
        with next as (
          select id, name from pgboss.job j where state < 'active' and not blocked and start_after <= now()
           order by priority desc, created_on limit 1 for update of j skip locked)
        update pgboss.job j set state = 'active', started_on = now(), heartbeat_on = now(),
               retry_count = case when started_on is not null then retry_count + 1 else retry_count end
          from next where j.name = next.name and j.id = next.id returning j.id || '/' || j.name
    """
    done = """
        update pgboss.job set completed_on = now(), state = 'completed', output = null
         where id || '/' || name = %(id)s and state = 'active'
    """

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(schema().encode())
            for queue in (*self.kinds, "elsewhere"):
                conn.execute('select pgboss.create_queue(%s, \'{"policy": "standard"}\'::jsonb)', [queue])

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
        """A queue and a kind are one thing."""
        return super().add(conn, count, kind=queue or kind, attempts=attempts, due_in=due_in)

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            "insert into pgboss.job (name, data, policy) values"
            " ('app.send', (repeat('[', 600) || repeat(']', 600))::jsonb, 'standard') returning id || '/' || name",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = "select to_jsonb(j) - 'data' from pgboss.job j where id || '/' || name = %(id)s"
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]

    def test_counters_at_their_limit_stop_no_job(self, url: str, conn: Conn) -> None:
        endless, worn, other = self.add(conn, 3)
        change = "update pgboss.job set {} = 2147483647, started_on = now() where id || '/' || name = %s"
        conn.execute(change.format("retry_limit").encode(), [endless])
        conn.execute(change.format("retry_count").encode(), [worn])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [endless, other]

    def test_jobs_that_wait_for_each_other_are_left_to_pg_boss(self, url: str, conn: Conn) -> None:
        conn.execute(
            "insert into pgboss.job (name, policy, blocked, blocking) values ('app.send', 'singleton', false, false),"
            " ('app.send', 'standard', true, false), ('app.send', 'standard', false, true)"
        )
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.moved(conn) == []
