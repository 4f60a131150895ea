"""The adapter for Procrastinate passes the contract, and handles what is special to that library."""

from __future__ import annotations

from typing import Any

import procrastinate
import psycopg

from tests.contract.adopt.stand_in import Described
from tests.harness.libraries.procrastinate import ProcrastinateSide


class TestProcrastinate(ProcrastinateSide, Described):
    def test_its_own_tasks_stay(self, url: str, conn: psycopg.Connection[Any]) -> None:
        # Each further App of a process gives them other names.
        own = {name for _ in range(2) for name in procrastinate.App(connector=procrastinate.PsycopgConnector()).tasks}
        for name in [*own, "app.send"]:
            self.add(conn, kind=name)
        assert own
        self.check_skipped(url, conn, {"Procrastinate itself": len(own)}, ordinary=1)
