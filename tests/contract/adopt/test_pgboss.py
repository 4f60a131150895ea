"""The adapter for pg-boss passes the contract, and handles what is special to that library."""

from __future__ import annotations

import json

import psycopg
import pytest

from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing.native import Conn
from relay.database.session import OPTIONS
from tests.contract.adopt.stand_in import Described
from tests.harness.libraries.pgboss import PgBossSide


class Base(PgBossSide, Described):
    def test_batch_does_not_read_a_long_queue_that_stays(self, url: str, conn: Conn) -> None:
        self.create_queue(conn, "__state__completed__a")
        self.create_queue(conn, "work", deadLetter="__state__completed__a")
        conn.execute("insert into pgboss.job (name) select '__state__completed__a' from generate_series(1, 3000)")
        self.add(conn, 3)
        adoption = self.adoption()
        with psycopg.connect(url, options=" ".join(OPTIONS)) as relay:
            assert problems(relay, adoption.adapter) == []
            assert move(relay, adoption, 100, ()).moved == 3
            read = "select sum(seq_tup_read + idx_tup_fetch) from pg_stat_xact_user_tables"
            assert self._row(relay, read)[0] < 1000


class WithQueues(Base):
    """pg-boss 10 and later."""

    def test_ticks_of_schedules_and_dead_letters_stay(self, url: str, conn: Conn) -> None:
        self.create_queue(conn, "__pgboss__send-it")
        self.create_queue(conn, "dead")
        self.create_queue(conn, "work", deadLetter="dead")
        self.add(conn, kind="__pgboss__send-it")
        dead, work = (self.add(conn, kind=name)[0] for name in ("dead", "work"))
        conn.execute("insert into pgboss.job (name, policy) values ('app.send', 'singleton')")
        self.check_skipped(url, conn, {"pg-boss itself": 1, "dead-letter": 1, "policy": 1}, ordinary=1)
        with self.mover(url, queues=["dead", "__pgboss__send-it"]) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [work, dead]


class TestPgBoss(WithQueues):
    def test_counters_at_their_limit_stop_no_job(self, url: str, conn: Conn) -> None:
        endless, worn, other = self.add(conn, 3)
        change = "update pgboss.job set {} = 2147483647, started_on = now() where id || '/' || name = %s"
        conn.execute(change.format("retry_limit").encode(), [endless])
        conn.execute(change.format("retry_count").encode(), [worn])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [endless, other]

    def test_jobs_that_wait_for_each_other_or_came_as_dead_letters_stay(self, url: str, conn: Conn) -> None:
        conn.execute(
            "insert into pgboss.job (name, blocked, blocking, source_name) values ('app.send', true, false, null),"
            " ('app.send', false, true, null), ('app.send', false, false, 'app.other')"
        )
        self.check_skipped(url, conn, {"waits for other jobs": 2, "dead-letter": 1}, ordinary=0)

    def test_group_is_the_key_and_the_trace_travels(self, url: str, conn: Conn) -> None:
        self.add(conn)
        conn.execute("""update pgboss.job set group_id = 'g', trace_context = '{"traceparent": "t"}'""")
        with self.mover(url) as mover:
            self.move_all(mover)
        assert [(one.key, json.loads(one.headers)["traceparent"]) for one in self.moved(conn)] == [("g", "t")]


@pytest.mark.long
class TestPgBoss9(Base):
    version = "9.0.3"
    insert = Base.insert.replace(
        "retry_count, started_on, start_after, created_on", "retrycount, startedon, startafter, createdon"
    )

    def create_queue(self, conn: Conn, name: str, **options: str) -> None:
        """A queue is only a name."""

    def test_jobs_whose_end_matters_to_pg_boss_stay(self, url: str, conn: Conn) -> None:
        conn.execute(
            "insert into pgboss.job (name, on_complete, singletonkey, singletonon) values"
            " ('__pgboss__cron', false, null, null), ('__state__completed__a', false, null, null),"
            " ('a', true, null, null), ('a', false, 'k', null),"
            " ('a', false, 'k', '2026-01-01'), ('a', false, '__pgboss__singleton_queue', null)"
        )
        self.check_skipped(url, conn, {"pg-boss itself": 1, "onComplete": 2, "singleton": 1}, ordinary=2)


@pytest.mark.long
class TestPgBoss10(WithQueues):
    version = "10.4.2"


@pytest.mark.long
class TestPgBoss11(WithQueues):
    version = "11.1.2"


@pytest.mark.long
class TestPgBoss1227(WithQueues):
    version = "12.27.0"


@pytest.mark.long
class TestPgBoss1240(WithQueues):
    version = "12.40.0"

    def test_paused_queue_waits(self, url: str, conn: Conn) -> None:
        paused, other = (self.add(conn, kind=kind)[0] for kind in self.kinds)
        conn.execute("update pgboss.queue set paused_on = now() where name = 'app.send'")
        with self.mover(url) as mover:
            self.move_all(mover)
            conn.execute("update pgboss.queue set paused_on = null")
            self.move_all(mover)
        assert self.ids(conn) == [other, paused]


@pytest.mark.parametrize("suite", [TestPgBoss9, TestPgBoss10, TestPgBoss1227])
def test_jobs_of_an_older_release_move_and_come_back(suite: type[Base], relay_database_url: str) -> None:
    suite().check_briefly(relay_database_url)
