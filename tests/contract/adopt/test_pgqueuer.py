"""The adapter for PgQueuer passes the contract, and handles what is special to that library."""

from __future__ import annotations

from itertools import cycle
from typing import ClassVar

from tests.contract.adopt.stand_in import Described
from tests.harness.libraries.pgqueuer import Conn, PgQueuerSide


class TestPgQueuer(PgQueuerSide, Described):
    discovered: ClassVar = [{"prefix": PgQueuerSide.prefix}]

    def test_payload_that_is_no_json_travels_as_bytes(self, url: str, conn: Conn) -> None:
        conn.execute(
            self._sql(
                "insert into {prefix}pgqueuer (priority, entrypoint, payload, status)"
                " values (1, 'a', '\\x00ff', 'queued'), (0, 'a', null, 'queued')"
            )
        )
        with self.mover(url) as mover:
            self.move_all(mover)
        assert [(one.payload, one.body) for one in self.moved(conn)] == [(None, b"\x00\xff"), (None, b"")]

    def test_job_without_headers_moves(self, url: str, conn: Conn) -> None:
        """`Queries.enqueue` writes JSON's null for them, not SQL's."""
        ids = self.add(conn)
        conn.execute(self._sql("update {prefix}pgqueuer set headers = 'null'"))
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == ids

    def test_a_cancelled_job_that_waits_for_a_retry_stays(self, url: str, conn: Conn) -> None:
        cancelled, other = self.add(conn, 2)
        conn.execute("update app_pgqueuer set cancel_requested = now() where id = %s", [cancelled])
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == [other]

    def test_jobs_move_in_the_order_in_which_a_worker_takes_them(self, url: str, conn: Conn) -> None:
        for kind, due_in in zip(cycle(self.kinds), (-10, -40, -30, -20)):
            self.add(conn, kind=kind, due_in=due_in)
        conn.execute("update app_pgqueuer set priority = 1 where id = (select max(id) from app_pgqueuer)")
        with conn.transaction(force_rollback=True):
            claimed = [self.claim(conn) for _ in range(4)]
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == claimed

    def test_a_table_of_version_1_moves_by_id(self, url: str, conn: Conn) -> None:
        conn.execute("alter table app_pgqueuer drop column cancel_requested")
        ids = self.add(conn, due_in=-10) + self.add(conn, due_in=-20)
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == ids
