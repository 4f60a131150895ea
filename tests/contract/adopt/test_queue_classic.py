"""The adapter for Queue Classic passes the contract, and handles what is special to that library."""

from __future__ import annotations

import pytest

from relay.adopt.libraries.queue_classic import QueueClassic, QueueClassicOptions
from relay.adopt.library import Place
from relay.adopt.testing import LibraryContract
from relay.adopt.testing.native import Conn
from sinks.base import BadOption
from tests.contract.adopt.active_jobs import RubyChecks
from tests.harness.libraries.active_job import KINDS, job_data
from tests.harness.libraries.queue_classic import WRAPPER, QueueClassicSide


class TestQueueClassic(QueueClassicSide, RubyChecks, LibraryContract):
    def test_calls_and_jobs_of_dead_workers_stay_with_a_reason(self, url: str, conn: Conn) -> None:
        locked, timeless, usual = self.add(conn, 3)
        conn.execute("update queue_classic_jobs set locked_at = now(), locked_by = 0 where id = %s", [int(locked)])
        conn.execute("update queue_classic_jobs set scheduled_at = null where id = %s", [int(timeless)])
        call = self.call(conn, "Mailer.deliver", "[1]")
        staying = {locked: "its worker died", timeless: "no scheduled_at", call: "calls a method"}
        self.assert_only_these_move(url, conn, [usual], staying)

    def test_calls_move_if_they_are_asked_for(self, url: str, conn: Conn, monkeypatch: pytest.MonkeyPatch) -> None:
        self.call(conn, "Mailer.deliver", "[1, 2.50]")
        self.add(conn)
        monkeypatch.setattr(type(self), "options", {"plain": True})
        with self.mover(url) as mover:
            self.move_all(mover)
        call, job = self.moved(conn)
        assert (call.kind, call.payload, job.kind) == ("Mailer.deliver", "[1, 2.50]", KINDS[0])


def test_calls_are_refused_for_sidekiq() -> None:
    with pytest.raises(BadOption, match="a sink other than Sidekiq"):
        QueueClassic(Place(sink_type="sidekiq"), QueueClassicOptions(plain=True))


class TestQueueClassic3(QueueClassicSide, RubyChecks):
    version = "3.1"
    args = "json"

    def test_null_character_stops_no_other_job(self, url: str, conn: Conn) -> None:
        unreadable = self.call(conn, WRAPPER, f"[{job_data(KINDS[0])}]".replace("Order", r"\u0000"))
        self.assert_only_these_move(url, conn, self.add(conn), {unreadable: "null character"})
