"""Tests beyond the contract, for the Ruby libraries."""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from psycopg.rows import dict_row
from psycopg.sql import SQL, Identifier

from relay.adopt.cutover.rollback import restore
from relay.adopt.cutover.staying import read_left_out
from relay.adopt.libraries.table_checks import problems
from relay.adopt.library import SKIPPED
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.table_transfer import move
from relay.adopt.testing.native import LATER_S, Conn
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from tests.harness.libraries.active_job import KINDS, RubySide


class RubyChecks(RubySide):
    """Checks of a Ruby library. The one test here is the quick one for each version of its tables."""

    def read(self, conn: Conn, name: str, **asked: Any) -> list[dict[str, Any]]:
        """What one of the library's statements answers."""
        at = self.adoption().adapter
        assert problems(conn, at) == []
        values = {**at.values(), "queues": None, "kinds": None, "limit": 100, "copying": False, **asked}
        return conn.cursor(row_factory=dict_row).execute(at.statement(name), values).fetchall()

    def waiting(self, conn: Conn) -> list[int]:
        counts = self.read(conn, "inventory")
        return [sum(row[name] for row in counts) for name in ("due", "scheduled")]

    def assert_only_these_move(self, url: str, conn: Conn, ordinary: list[str], staying: dict[str, str]) -> None:
        """`staying` has words of the reason, by id."""
        skipped = self.read(conn, "skipped")
        assert all(tuple(row) == SKIPPED and staying[row["example"]] in row["reason"] for row in skipped)
        counted = Counter(staying[row["example"]] for row in skipped for _ in range(row["jobs"]))
        assert counted == Counter(staying.values())
        assert self.read(conn, "skipped", queues=["none"]) == self.read(conn, "skipped", kinds=["None"]) == []
        assert sum(self.waiting(conn)) == len(ordinary)
        for copying in (False, True):
            assert sorted(row["id"] for row in self.read(conn, "sample", copying=copying)) == sorted(ordinary)
        adoption = self.adoption()
        assert problems(conn, adoption.adapter) == []
        assert read_left_out(conn, adoption).keys() <= staying.keys()
        before = [self.rows(conn, native_id) for native_id in staying]
        with self.mover(url, scheduled="now", otherwise="raw") as mover:
            self.move_all(mover)
        assert sorted(self.ids(conn)) == sorted(ordinary)
        assert [self.rows(conn, native_id) for native_id in staying] == before

    def test_privileges_are_enough_to_count_move_and_go_back(self, url: str, conn: Conn) -> None:
        due, later = [*self.add(conn, 2), *self.add(conn, attempts=2)], self.add(conn, due_in=LATER_S)
        adoption = self.adoption(scheduled="now")
        role = Identifier(f"adopter_{uuid4().hex}")
        # Nothing is committed, as a role would outlive the database.
        with closing(psycopg.connect(url)) as relay:
            assert problems(relay, adoption.adapter) == []
            relay.execute(SQL("create role {} in role relay_worker").format(role))
            for table, rights in adoption.adapter.privileges().items():
                relay.execute(SQL(f"grant {rights} on {{}} to {{}}").format(Identifier(*table), role))
            relay.execute(SQL("grant usage on all sequences in schema public to {}").format(role))
            relay.execute(SQL("set local role {}").format(role))
            relay.execute("set local time zone 'America/Lima'")
            assert self.waiting(relay) == [3, 1]
            assert self.read(relay, "skipped") == self.read(relay, "workers") == []
            assert all(0 <= (row["age"] or 0) < 600 for row in self.read(relay, "sample"))
            if self.version:
                assert [list(row.values()) for row in self.read(relay, "version")] == [[self.version]]
            assert move(relay, adoption, 100, (), MoveMode(may_return=True)).moved == 4
            assert [(one.native_id, one.kind, one.attempts, bool(one.due_in)) for one in self.moved(relay)] == [
                (native_id, KINDS[0], 2 * (native_id == due[2]), native_id in later) for native_id in due + later
            ]
            assert self.waiting(relay) == [0, 0]
            places = [place for (place,) in relay.execute(statement("adopt/testing/places"))]
            assert restore(relay, adoption.adapter, places) == 4
            assert move(relay, self.checked(relay), 100, ()).moved == 3
            assert move(relay, adoption, 100, ()).moved == 1

    def checked(self, conn: Conn) -> AdoptionSettings:
        adoption = self.adoption()
        assert problems(conn, adoption.adapter) == []
        return adoption


class WithTimeZones(RubyChecks):
    """Tables that Rails made with `datetime_type = :timestamptz`. The key `time_zone` must mean nothing for them."""

    options = {"time_zone": "Asia/Tokyo"}  # noqa: RUF012

    @pytest.fixture(autouse=True)
    def _zones(self, conn: Conn) -> None:
        times = """select table_name, column_name from information_schema.columns
                    where table_schema = 'public' and data_type = 'timestamp without time zone'"""
        for table, column in conn.execute(times).fetchall():
            conn.execute(
                SQL("alter table {} alter {} type timestamptz(6)").format(Identifier(table), Identifier(column))
            )
