"""pg-boss: the installed release writes the SQL of its schema, its fetch and its completion."""

from __future__ import annotations

import json
import subprocess
from functools import cache
from typing import Any, ClassVar

import psycopg
import pytest
from psycopg import RawCursor

from relay.adopt.libraries.pgboss import PgBoss
from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.table_transfer import move
from relay.database.session import OPTIONS
from tests.contract.adopt.stand_in import Conn, Described, StandIn
from tests.servers.node import npm_package

VERSION = "12.38.0"
QUEUES = ("app.send", "app.other", "elsewhere")
PROGRAM = """
const [folder, major, ...queues] = process.argv.slice(1);
const load = async (name) => major < 12 ? require(`${folder}/src/${name}.js`) : import(`${folder}/dist/${name}.js`);
Promise.all([load("index"), load("plans")]).then(([boss, plans]) => {
  const fetch = (name) => {
    if (major == 9) return [plans.fetchNextJob("pgboss")(false, false), [name, 1]];
    if (major == 10) return [plans.fetchNextJob("pgboss")(), [name, 1]];
    const query = plans.fetchNextJob({schema: "pgboss", table: "job", name, policy: "standard", limit: 1});
    return [query.text ?? query, query.values ?? []];
  };
  const [schema, complete] = [boss.getConstructionPlans("pgboss"), plans.completeJobs("pgboss", "job")];
  console.log(JSON.stringify({schema, complete, fetch: queues.map(fetch)}));
});
"""


@cache
def plans(version: str) -> dict[str, Any]:
    name = "pg-boss" if version == VERSION else f"pg-boss-{version}"
    folder = npm_package(name, version if version == VERSION else f"npm:pg-boss@{version}") / name
    argv = ["node", "-e", PROGRAM, str(folder), version.partition(".")[0], *QUEUES]
    return dict(json.loads(subprocess.run(argv, check=True, stdout=subprocess.PIPE).stdout))


class Base(StandIn, Described):
    library = PgBoss
    version: ClassVar[str]
    kinds = ("app.send", "app.other")
    volatile = frozenset(
        spelled
        for name in ("id", "created_on", "start_after", "started_on", "completed_on", "heartbeat_on", "keep_until")
        for spelled in (name, name.replace("_", ""))
    )
    insert = """
        insert into pgboss.job (name, data, state, retry_count, started_on, start_after, created_on)
        values (%(kind)s, '{"n": 1.50}',
                (case when %(attempts)s > 0 then 'retry' else 'created' end)::pgboss.job_state,
                greatest(%(attempts)s - 1, 0),
                case when %(attempts)s > 0 then now() end,
                now() + make_interval(secs => coalesce(%(due_in)s, 0)), clock_timestamp())
        returning id || '/' || name
    """

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(plans(self.version)["schema"].encode())
            for queue in QUEUES:
                self.create_queue(conn, queue)

    def create_queue(self, conn: Conn, name: str, **options: str) -> None:
        conn.execute("select pgboss.create_queue(%s, %s)", [name, json.dumps({"policy": "standard", **options})])

    def add(self, conn: Conn, count: int = 1, *, kind: str | None = None, **given: Any) -> list[str]:
        """A queue and a kind are one thing."""
        queue = given.pop("queue", None)
        return super().add(conn, count, kind=queue if queue in QUEUES else kind, **given)

    def claim(self, conn: Conn) -> str | None:
        for text, values in plans(self.version)["fetch"]:
            if row := RawCursor(conn).execute(text.encode(), values).fetchone():
                return f"{row[0]}/{row[1]}"
        return None

    def complete(self, conn: Conn, native_id: str) -> None:
        job, _, queue = native_id.partition("/")
        values = [[job], None] if self.version.startswith("9.") else [queue, [job], None]
        RawCursor(conn).execute(plans(self.version)["complete"].encode(), values)

    def poison(self, conn: Conn) -> str | None:
        (native_id,) = self.add(conn)
        conn.execute("update pgboss.job set data = %s where id = %s", ["[" * 600 + "]" * 600, native_id[:36]])
        return native_id

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = "select to_jsonb(j) - 'data' from pgboss.job j where id || '/' || name = %(id)s"
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]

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
    version = VERSION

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
