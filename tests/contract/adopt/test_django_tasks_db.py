"""The adapter for django-tasks-db passes the contract, and handles what is special to that library."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.rows import dict_row

from relay.adopt.cutover.rollback import restore
from relay.adopt.libraries.django_tasks_db import DjangoTasksDb
from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from tests.contract.adopt.stand_in import Described, places
from tests.harness.libraries.django_tasks_db import TABLE, library_process, name_of
from tests.servers.base import wait_until
from tests.servers.postgres import DEFAULT_VERSION, new_database

__all__ = ["library_process"]  # fixtures


class Tasks(Described):
    __test__ = False
    library = DjangoTasksDb
    kinds = ("shop.tasks.wait", "shop.tasks.fail")
    volatile = frozenset({"id", "enqueued_at", "started_at", "finished_at", "worker_ids"})

    @pytest.fixture
    def url(self, library_process, postgres_server):
        self.call, template = library_process
        with new_database(postgres_server(DEFAULT_VERSION), name_of(template)) as url:
            yield url

    def create(self, url):
        """The template has the table."""

    def add(self, conn, count=1, *, kind=None, queue=None, attempts=0, due_in=None):
        return self.call(conn.info.dbname, "add", count, kind or self.kinds[0], queue, attempts, due_in)

    def poison(self, conn):
        (task_id,) = self.add(conn)
        conn.execute(f"update {TABLE} set args_kwargs = '[]' where id = %s", [task_id])
        return task_id

    def claim(self, conn):
        return self.call(conn.info.dbname, "claim")

    def complete(self, conn, native_id):
        self.call(conn.info.dbname, "complete", native_id)

    def rows(self, conn, native_id):
        with conn.cursor(row_factory=dict_row) as cursor:
            return cursor.execute(f"select * from {TABLE} where id = %s", [native_id]).fetchall()


def test_library_is_known_and_its_tasks_move_and_come_back(library_process, postgres_server):
    tasks = Tasks()
    tasks.call, template = library_process
    with new_database(postgres_server(DEFAULT_VERSION), name_of(template)) as url:
        tasks.check_briefly(url)


@pytest.mark.long
class TestDjangoTasksDb(Tasks):
    __test__ = True

    def test_tasks_move_in_the_order_of_its_worker(self, url, conn):
        ids = [*self.add(conn, 3), *self.add(conn, due_in=-60)]
        conn.execute(f"update {TABLE} set priority = 5 where id = %s", [ids[2]])
        # Without USE_TZ, "now" is midnight in the project's time zone.
        conn.execute(f"update {TABLE} set run_after = '9999-01-01 00:00-12' where id = %s", [ids[0]])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [ids[2], ids[3], ids[1], ids[0]]
        assert {one.due_in for one in self.moved(conn)} == {None}

    def test_table_of_an_earlier_version_is_refused(self, conn):
        conn.execute(f"alter table {TABLE} alter status type varchar(9)")
        problem, _ = problems(conn, self.adoption().adapter)
        assert f"{TABLE}.status" in problem

    def test_rollback_beside_its_clean_up(self, url, conn):
        """The command runs in the library's process, so this waits for any session that the relay blocks."""
        ids, adoption = self.add(conn), self.adoption()
        blocked = "select from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
        with ThreadPoolExecutor(1) as pool, psycopg.connect(url) as relay:
            assert problems(relay, adoption.adapter) == []
            assert move(relay, adoption, 10, (), MoveMode(may_return=True)).moved == 1
            relay.commit()
            assert restore(relay, adoption.adapter, places(conn)) == 1
            pruned = pool.submit(self.call, conn.info.dbname, "prune")
            wait_until(lambda: conn.execute(blocked).fetchall())
        pruned.result()
        assert [self.claim(conn)] == ids
