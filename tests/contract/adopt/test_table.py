"""A jobs table of one's own: one that loses its finished jobs, one with odd names that keeps them, and one in SQL."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, ClassVar

import psycopg
import pytest

from relay.adopt.libraries.table import Table
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing import LibraryContract
from relay.adopt.testing.native import Conn
from relay.basics.statements import statement
from tests.harness.libraries.sides import StandIn
from tests.harness.libraries.table import PlainTableSide
from tests.servers.base import wait_until

ODD = """
create type "job state" as enum ('new', 'again', 'busy', 'done', 'bad');
create schema "Tenant-1";
create table "Tenant-1"."Order %% jobs" (
  "group" uuid primary key default gen_random_uuid(), n bigserial, "from" varchar(80) not null, "select" jsonb not null,
  "user" varchar(20), "state" "job state" not null default 'new', tries smallint not null default 0,
  due timestamp not null default (now() at time zone 'Europe/Berlin'), ended timestamp
)
"""


class TestPlainTable(PlainTableSide, LibraryContract):
    def test_relays_take_turns_where_the_sink_keeps_order(self, url: str, conn: Conn) -> None:
        """Else the second would move the jobs behind those that the first has locked, and may never commit."""
        conn.execute("insert into relay.sinks (name, shards) values ('ordered', 4)")
        ids = self.add(conn, 4)
        with self.mover(url, sink="ordered") as second:
            with conn.transaction(force_rollback=True):
                conn.execute(statement("adopt/polling/transfer/lock_order"), {"adoption": "jobs", "sink": "ordered"})
                move(conn, second.adoption, 2, ())
                self.move_all(second)
                assert (second.moved, second.idle) == (0, False)
            self.move_all(second)
        assert self.ids(conn) == ids

    def test_inventory_counts_what_is_there(self, url: str, conn: Conn) -> None:
        pytest.skip("nothing in this table says which jobs run: a column that is not null may mean anything")


class TestOddTable(StandIn, LibraryContract):
    """States, names that must be quoted, a time without a zone, jobs that stay when they are done."""

    library = Table
    schema = "Tenant-1"
    table = "Order % jobs"
    options: ClassVar = {
        "id": "group",
        "kind": "from",
        "body": "select",
        "queue": "user",
        "run_at": "due",
        "attempts": "tries",
        "state": "state",
        "waiting": ["new", "again"],
        "running": ["busy"],
        "failed": ["bad"],
        "time_zone": "Europe/Berlin",
        "order": ["n"],
        "done": {"state": "done", "ended": "now()"},
    }
    volatile = frozenset({"group", "n", "due", "ended"})
    made = ODD
    insert = """
        insert into "Tenant-1"."Order %% jobs" ("from", "select", "user", tries, state, due)
        values (%(kind)s, '{"a": 1.0}', %(queue)s, %(attempts)s,
                (case when %(attempts)s > 0 then 'again' else 'new' end)::"job state",
                (now() + make_interval(secs => coalesce(%(due_in)s, 0))) at time zone 'Europe/Berlin')
        returning "group"::text
    """
    take = """
        update "Tenant-1"."Order %% jobs" set state = 'busy' where "group" = (
          select "group" from "Tenant-1"."Order %% jobs"
           where state in ('new', 'again') and due <= now() at time zone 'Europe/Berlin'
           order by n limit 1 for update skip locked) returning "group"::text
    """
    done = """
        update "Tenant-1"."Order %% jobs" set state = 'done', ended = now() at time zone 'Europe/Berlin'
         where "group" = %(id)s::uuid
    """

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            """insert into "Tenant-1"."Order %% jobs" ("from", "select")
               values ('app.send', (repeat('[', 600) || repeat(']', 600))::jsonb) returning "group"::text""",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        text = """select to_jsonb(t) - 'select' from "Tenant-1"."Order %% jobs" t where "group" = %(id)s::uuid"""
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]


class TestTableWithKeys(TestOddTable):
    options: ClassVar = {**TestOddTable.options, "key": "account"}
    made = f"""{ODD}; alter table "Tenant-1"."Order %% jobs" add account integer"""

    def test_no_job_passes_one_of_its_key_that_a_worker_has(self, url: str, conn: Conn) -> None:
        running, locked, free, behind_running, behind_locked, behind_free = self.add(conn, 6)
        conn.execute('update "Tenant-1"."Order % jobs" set account = n % 3')
        assert self.claim(conn) == running
        with self.mover(url, batch_messages=1) as mover:
            with conn.transaction(force_rollback=True):
                assert self.claim(conn) == locked
                self.move_all(mover)
            assert self.ids(conn) == [free, behind_free]
            self.complete(conn, running)
            self.move_all(mover)
        assert self.ids(conn)[2:] == [locked, behind_running, behind_locked]


class TestTableInSql(StandIn, LibraryContract):
    """A key of two columns, a due time in milliseconds, and the kind and the attempts inside the payload."""

    library = Table
    table = "jobs"
    options: ClassVar = {
        "id": ["tenant", "n"],
        "kind": {"sql": "payload ->> 'task'"},
        "queue": "queue",
        "run_at": {"sql": "to_timestamp(due / 1000.0)"},
        "attempts": {"sql": "(payload ->> 'tries')::int"},
        "where": "not picked",
        "running": {"sql": "picked"},
        "order": ["n"],
        "done": "delete",
    }
    made = """
        create table jobs (tenant text default 'a "b", %%c', n bigserial, queue text, payload jsonb, due bigint,
                           picked boolean not null default false, primary key (tenant, n))
    """
    insert = """
        insert into jobs (queue, payload, due)
        values (%(queue)s, jsonb_build_object('task', %(kind)s::text, 'tries', %(attempts)s::int),
                floor((extract(epoch from now()) + coalesce(%(due_in)s, 0)) * 1000))
        returning json_build_array(tenant, n)::text
    """
    take = """
        update jobs set picked = true where n = (
          select n from jobs where not picked and due <= extract(epoch from now()) * 1000
           order by n limit 1 for update skip locked) returning json_build_array(tenant, n)::text
    """
    done = "delete from jobs where n = (%(id)s::json ->> 1)::bigint"
    select = "select * from jobs where n = (%(id)s::json ->> 1)::bigint"

    def poison(self, conn: Conn) -> str | None:
        return None  # tests/integration/adopt/own_table has the rows for which an expression fails.


@pytest.mark.long
class TestReservingTable(TestTableInSql):
    options: ClassVar = {**TestTableInSql.options, "head_start_by": "reservation"}

    @pytest.fixture
    def url(self, relay_database_url: str) -> Iterator[str]:
        with psycopg.connect(relay_database_url, autocommit=True) as self._relay:
            yield relay_database_url

    def give_head_start(self, url: str, conn: Conn, share: int) -> dict[str, Any] | None:
        """The trigger reserves jobs only while a relay's session lasts."""
        keys = super().give_head_start(url, conn, share)
        hold = statement("adopt/cutover/reservations/hold_lock")
        wait_until(lambda: self._relay.execute(hold, {"adoption": "jobs"}).fetchone() == (True,))
        return keys
