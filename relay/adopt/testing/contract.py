"""The tests of the contract suite. Subclass `LibraryContract`, and implement the abstract methods of `NativeSide`:
create the library's tables, add jobs, and claim and complete one as a native worker does.

.. code-block:: python

    class TestMine(LibraryContract):
        library = Mine

        @pytest.fixture
        def url(self, my_database): return my_database
"""

import threading
import time
from collections.abc import Sequence
from contextlib import closing
from typing import Any

import psycopg

from relay.adopt.cutover.throttle import FIRST_VERSION_WITH_STATS_FLUSH, POLL_INTERVAL_S
from relay.adopt.libraries.table_checks import problems
from relay.adopt.polling.reading import take
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing.cutover import CutoverContract
from relay.adopt.testing.native import LATER_S, Conn


class LibraryContract(CutoverContract):
    """The tests that every library adapter must pass."""

    def test_every_job_becomes_one_message_in_the_order_of_the_library(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 30)
        with self.mover(url, batch_messages=7) as mover:
            self.move_all(mover)
            assert mover.moved == 30
        moved = self.moved(conn)
        assert [message.native_id for message in moved] == ids
        assert len({message.message_id for message in moved}) == 30
        assert {message.kind for message in moved} == {self.kinds[0]}
        assert self.claim(conn) is None

    def test_job_is_left_as_the_library_leaves_it_after_a_success(self, url: str, conn: Conn) -> None:
        (completed_id,) = self.add(conn)
        assert self.claim(conn) == completed_id
        self.complete(conn, completed_id)
        (moved_id,) = self.add(conn)
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [moved_id]
        assert self._comparable_rows(conn, moved_id) == self._comparable_rows(conn, completed_id)

    def _comparable_rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        rows = self.rows(conn, native_id)
        return [{name: value for name, value in row.items() if name not in self.volatile} for row in rows]

    def test_job_stays_where_the_transaction_ends_without_commit(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 5)
        before = [self.rows(conn, native_id) for native_id in ids]
        with closing(psycopg.connect(url)) as relay_conn:
            adoption = self.adoption()
            assert problems(relay_conn, adoption.adapter) == []
            assert move(relay_conn, adoption, 10, ()).moved == 5
            assert self.claim(conn) is None, "whoever claims now takes nothing that is being moved"
            relay_conn.rollback()  # Closing the connection would roll back too, but only after a delay.
        assert self.moved(conn) == []
        assert [self.rows(conn, native_id) for native_id in ids] == before
        assert self.claim(conn) == ids[0]

    def test_job_that_a_native_worker_holds_is_not_taken(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 3)
        claimed_id = self.claim(conn)
        assert claimed_id == ids[0]
        with self.mover(url) as mover:
            self.move_all(mover)
            assert self.ids(conn) == ids[1:]
            self.complete(conn, claimed_id)
            self.move_all(mover)
        assert self.ids(conn) == ids[1:]

    def test_jobs_behind_those_that_a_frozen_relay_holds_are_taken(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 12)
        with self.mover(url, batch_messages=1) as mover, closing(psycopg.connect(url)) as frozen_conn:
            mover.round()
            assert (
                len(list(take(frozen_conn, mover.adoption, {"limit": 10, "spare": 0, "staying": [], "share": 100})))
                == 10
            )
            mover.round()
        assert self.ids(conn) == [ids[0], ids[-1]]

    def test_native_workers_and_relays_share_the_jobs_and_run_none_twice(self, url: str, conn: Conn) -> None:
        ids = set(self.add(conn, 120))
        completed_ids: list[str] = []
        failures: list[BaseException] = []

        def work() -> None:
            try:
                with psycopg.connect(url, autocommit=True) as worker_conn:
                    while (native_id := self.claim(worker_conn)) is not None:
                        completed_ids.append(native_id)
                        self.complete(worker_conn, native_id)
            except BaseException as error:  # noqa: BLE001 - reported in the test's own thread
                failures.append(error)

        def relay() -> None:
            try:
                with self.mover(url, batch_messages=3) as mover:
                    self.move_all(mover)
            except BaseException as error:  # noqa: BLE001 - as above
                failures.append(error)

        threads = [threading.Thread(target=run) for run in (work, relay, work, relay)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert failures == []
        with self.mover(url) as mover:
            self.move_all(mover)
        assert sorted([*completed_ids, *self.ids(conn)]) == sorted(ids)

    def test_relay_notices_a_native_worker(self, url: str, conn: Conn) -> None:
        """The relay detects the worker by its updates or deletes in the main table."""
        self.add(conn)
        with psycopg.connect(url, autocommit=True) as worker:
            self.complete(worker, self.claim(worker) or "")
        deadline = time.monotonic() + 60
        with self.mover(url, shared_rate=100) as mover:
            while conn.info.server_version >= FIRST_VERSION_WITH_STATS_FLUSH and mover.shown()["shared_rate"] is None:
                assert time.monotonic() < deadline
                time.sleep(min(mover.round(), POLL_INTERVAL_S))

    def test_scheduled_job_stays_until_it_is_due(self, url: str, conn: Conn) -> None:
        (scheduled_id,) = self.add(conn, due_in=LATER_S)
        (due_id,) = self.add(conn)
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [due_id]
        with self.mover(url, scheduled="now") as mover:
            self.move_all(mover)
        first, second = self.moved(conn)
        assert (first.native_id, first.due_in) == (due_id, None)
        assert second.native_id == scheduled_id
        assert LATER_S - 60 < (second.due_in or 0) <= LATER_S

    def test_attempts_are_carried_over(self, url: str, conn: Conn) -> None:
        (retried_id,) = self.add(conn, attempts=2)
        with self.mover(url) as mover:
            self.move_all(mover)
        (message,) = self.moved(conn)
        assert (message.native_id, message.attempts) == (retried_id, 2)
        assert message.max_attempts is not None
        assert message.max_attempts > 2

    def test_job_that_cannot_be_read_stays_and_stops_no_other(self, url: str, conn: Conn) -> None:
        before = self.add(conn, 2)
        poison = self.poison(conn)
        after = self.add(conn, 2)
        poison_rows = [] if poison is None else self.rows(conn, poison)
        with self.mover(url) as mover:
            self.move_all(mover)
        assert sorted(self.ids(conn)) == sorted([*before, *after])
        if poison is not None:
            assert self.rows(conn, poison) == poison_rows
            assert sum(group["jobs"] for group in mover.shown()["staying"]) == 1

    def test_only_the_kinds_and_queues_that_are_asked_for_are_taken(self, url: str, conn: Conn) -> None:
        first, second = self.kinds
        (matching_id,) = self.add(conn, kind=first)
        (other_kind_id,) = self.add(conn, kind=second)
        with self.mover(url, kinds=[f"{first[:-1]}?"]) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [matching_id]
        if self.has_queues:
            (other_queue_id,) = self.add(conn, queue="elsewhere")
            with self.mover(url, queues=["elsewhere"]) as mover:
                self.move_all(mover)
            assert self.ids(conn) == [matching_id, other_queue_id]
        with self.mover(url, kinds=[second[:2] + "*"]) as mover:
            self.move_all(mover)
        assert self.ids(conn)[-1] == other_kind_id

    def test_no_more_is_taken_than_may_wait(self, url: str, conn: Conn) -> None:
        ids = self.add(conn, 12)
        with self.mover(url, ahead=5, batch_messages=3) as mover:
            self.move_all(mover)
        assert self.ids(conn) == ids[:5]

    def test_table_is_checked_before_the_first_job_moves(self, url: str, conn: Conn) -> None:
        with self.mover(url, schema="nowhere") as mover:
            assert mover.round() > 0
        assert "expected a table nowhere." in str(mover.trouble)

    def test_inventory_counts_what_is_there(self, url: str, conn: Conn) -> None:
        self.add(conn, 3)
        self.add(conn, 2, due_in=LATER_S)
        self.add(conn, 1, kind=self.kinds[1], attempts=1)
        claimed_id = self.claim(conn)
        assert claimed_id is not None
        counts = self._statement(conn, "inventory")
        totals = [sum(row[name] for row in counts) for name in ("due", "scheduled", "retrying", "failed", "running")]
        assert totals == [3, 2, 1, 0, int(self.shows_running)]
        assert {row["kind"] for row in counts} == set(self.kinds)
        assert len([row for row in counts if row["furthest"] is not None]) == 1
        assert len(self._statement(conn, "sample")) == 5

    def _statement(self, conn: Conn, name: str) -> Sequence[dict[str, Any]]:
        adapter = self.adoption().adapter
        assert problems(conn, adapter) == []
        params = {**adapter.values(), "queues": None, "kinds": None, "limit": 100, "copying": False}
        with conn.cursor(row_factory=psycopg.rows.dict_row) as cursor:
            return cursor.execute(adapter.statement(name), params).fetchall()
