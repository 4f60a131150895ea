"""Oban: a table with its columns, and stand-ins for its worker, its stager and its pruner."""

from __future__ import annotations

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from relay.adopt.cutover.rollback import restore
from relay.adopt.libraries.oban import Oban
from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from tests.contract.adopt.stand_in import Conn, Described, StandIn, commit_under, places
from tests.servers.base import wait_until

MADE = """
create type oban_job_state as enum (
  'available', 'suspended', 'scheduled', 'executing', 'retryable', 'completed', 'discarded', 'cancelled');
create table oban_jobs (
  id bigserial primary key, state oban_job_state not null default 'available', queue text not null default 'default',
  worker text not null, args jsonb not null default '{}', errors jsonb[] not null default '{}',
  attempt integer not null default 0, max_attempts integer not null default 20,
  inserted_at timestamp not null default timezone('UTC', now()),
  scheduled_at timestamp not null default timezone('UTC', now()),
  attempted_at timestamp, completed_at timestamp, attempted_by text[], discarded_at timestamp, priority integer not null
  default 0, tags text[] default '{}', meta jsonb default '{}', cancelled_at timestamp,
  constraint attempt_range check (attempt between 0 and max_attempts));
create index oban_jobs_fetching on oban_jobs (state, queue, priority, scheduled_at, id);
create unlogged table oban_peers (
  name text primary key, node text not null, started_at timestamp not null, expires_at timestamp not null)
"""
NOW = "timezone('UTC', now())"
# As in Oban, stager and pruner choose their jobs without a lock, and do not look at them again.
STAGE = f"""
update oban_jobs set state = 'available' where id = any (array(
  select id from oban_jobs where state in ('scheduled', 'retryable') and scheduled_at <= {NOW} limit 5000))
"""
PRUNE = "delete from oban_jobs where id = any (array(select id from oban_jobs where state = 'completed'))"


class TestOban(StandIn, Described):
    """Its times have no zone, and are UTC whatever the session's zone is."""

    library = Oban
    volatile = frozenset({"id", "attempted_at", "attempted_by", "inserted_at", "completed_at", "scheduled_at"})
    made = MADE
    insert = """
        insert into oban_jobs (worker, queue, args, attempt, state, scheduled_at)
        values (%(kind)s, %(queue)s, '{"n": 1.50}', %(attempts)s,
                (case when %(due_in)s::float8 is not null then 'scheduled' when %(attempts)s > 0 then 'retryable'
                      else 'available' end)::oban_job_state,
                timezone('UTC', now() + make_interval(secs => coalesce(%(due_in)s, 0)))) returning id::text
    """
    take = f"""
        update oban_jobs set (state, attempt, attempted_by, attempted_at) = ('executing', attempt + 1, '{{n}}', {NOW})
         where attempt < max_attempts and id = (
           select id from oban_jobs where (state, queue) = ('available', 'default')
            order by priority, scheduled_at, id limit 1 for update skip locked)
        returning id::text
    """
    done = f"update oban_jobs set state = 'completed', completed_at = {NOW} where id = %(id)s::bigint"

    def claim(self, conn: Conn) -> str | None:
        """Oban's leader stages once a second. Here a worker does, when nothing is available."""
        if (native_id := super().claim(conn)) is not None:
            return native_id
        with conn.transaction():
            if self._row(conn, "select pg_try_advisory_xact_lock(hashtext('leader'))")[0]:
                conn.execute(STAGE)
        return super().claim(conn)

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            "insert into oban_jobs (worker, args)"
            " values ('app.send', (repeat('[', 600) || repeat(']', 600))::jsonb) returning id::text",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = "select to_jsonb(j) - 'args' from oban_jobs j where id = %(id)s::bigint"
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]

    def test_stager_that_waits_for_a_move_brings_no_job_back(self, url: str, conn: Conn) -> None:
        ids = [*self.add(conn, due_in=-1), *self.add(conn, attempts=1)]
        with psycopg.connect(url) as relay:
            assert move(relay, self.adoption(), 10, ()).moved == 2
            commit_under(relay, url, lambda stager: stager.execute(STAGE))
        assert (self.ids(conn), self.claim(conn)) == (ids, None)

    def test_the_share_is_kept_beside_an_idle_worker(self, url: str, conn: Conn) -> None:
        self._check_head_start(url, conn, share=50, jobs=600, fewest=270, most=330)

    def test_job_with_a_head_start_is_completed_and_no_stager_brings_it_back(self, url: str, conn: Conn) -> None:
        """Oban looks for the duplicates of a unique job among the completed ones. The stager's clock is ahead."""
        adoption = self.adoption(**self.give_head_start(url, conn, 100))
        ids = self.add(conn, 2)
        with psycopg.connect(url) as relay:
            assert problems(relay, adoption.adapter) == []
            assert move(relay, adoption, 10, (), MoveMode(may_return=True)).reserved == 2
            commit_under(relay, url, lambda stager: stager.execute(STAGE.replace(NOW, "'infinity'")))
            assert conn.execute("select state::text, attempt from oban_jobs").fetchall() == [("completed", 1)] * 2
            assert restore(relay, adoption.adapter, places(conn)) == 2
        conn.execute("update oban_jobs set scheduled_at = scheduled_at - interval '1 day'")
        assert [self.claim(conn), self.claim(conn)] == ids, "without a relay, Oban runs them when their time has come"

    def test_pruner_that_waits_for_a_rollback_deletes_no_job(self, url: str, conn: Conn) -> None:
        # As Oban Pro adds it.
        conn.execute("alter table oban_jobs add uniq_key text generated always as (meta ->> 'uniq_key') stored")
        self.check_rollback_beside(url, conn, lambda pruner: pruner.execute(PRUNE))

    @pytest.mark.long
    @pytest.mark.timeout(600)
    def test_no_scheduled_job_of_many_runs_on_both_sides(self, url: str, conn: Conn) -> None:
        conn.execute(
            "insert into oban_jobs (worker, state, scheduled_at)"
            f" select 'app.send', 'scheduled', {NOW} + n * interval '1 ms' from generate_series(1, 12000) n"
        )
        stop, native = threading.Event(), []

        def work() -> None:
            with psycopg.connect(url, autocommit=True) as own:
                while not stop.wait(0.02):
                    own.execute(STAGE)
                    if (native_id := self.claim(own)) is not None:
                        native.append(native_id)
                        self.complete(own, native_id)

        def is_drained() -> bool:
            self.move_all(mover)
            return self._row(conn, "select id from oban_jobs where state <> 'completed' limit 1") is None

        with ThreadPoolExecutor(1) as pool, self.mover(url, ahead=50_000) as mover:
            worker = pool.submit(work)
            try:
                wait_until(is_drained, timeout=500)
            finally:
                stop.set()
            worker.result()
        assert sorted(map(int, [*native, *self.ids(conn)])) == list(range(1, 12_001))
        assert mover.moved > 0

    def test_jobs_that_need_oban_or_oban_pro_stay(self, url: str, conn: Conn) -> None:
        keys = ("workflow_id", "batch_id", "chain", "chunk", "encrypted", "decorated", "recorded", "on_hold")
        ordinary = [{"cron": True}, {"structured": True, "encrypted": False, "on_hold": False}, None]
        for meta in [*({key: True} for key in keys), {"chain_id": 1}, *ordinary]:
            conn.execute("insert into oban_jobs (worker, meta) values ('a', %s)", [meta and json.dumps(meta)])
        conn.execute(
            "insert into oban_jobs (worker, state, attempt) values ('a', 'suspended', 0), ('a', 'scheduled', 20)"
        )
        reasons = {"workflow": 4, "may mark": 1, "arguments": 2, "result": 1, "holds it back": 2, "no attempt": 1}
        self.check_skipped(url, conn, reasons, ordinary=3)

    def test_priority_tags_and_meta_travel_unless_they_are_the_default(self, url: str, conn: Conn) -> None:
        self.add(conn)
        conn.execute("""insert into oban_jobs (worker, priority, tags, meta) values ('a', 2, '{x}', '{"user": 7}')""")
        with self.mover(url) as mover:
            self.move_all(mover)
        plain, rich = (json.loads(one.headers) for one in self.moved(conn))
        assert {name: rich[name] for name in rich.keys() - plain} == {"priority": 2, "tags": ["x"], "meta": {"user": 7}}
        assert conn.execute("select priority from relay.outbox order by id").fetchall() == [(None,), ("low",)]
