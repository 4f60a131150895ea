"""The adapter for Celery passes the contract, and handles what is special to that library."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from relay.adopt.cutover import throttle
from relay.adopt.testing.mover import SteppedMover
from relay.adopt.testing.native import Conn
from tests.contract.adopt.stand_in import Described
from tests.harness.facts import Facts
from tests.harness.libraries.celery import CelerySide
from tests.servers.base import wait_until


class Bomb:
    """Makes a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return Path.touch, (self.path,)


class TestCelery(CelerySide, Described):
    def test_row_that_is_visible_again_with_its_timestamp_is_counted(self, url: str, conn: Conn) -> None:
        fetched, _ = self.add(conn, 2)
        conn.execute('update kombu_message set "timestamp" = now() where id = %s', [fetched])
        self.check_skipped(url, conn, {"timestamp": 1}, ordinary=1)

    def test_only_json_moves_and_no_pickle_is_loaded(self, url: str, conn: Conn, tmp_path: Path) -> None:
        self.send(conn, args=[Bomb(tmp_path / "loaded")], serializer="pickle")
        (disguised,) = self.send(conn, args=[Bomb(tmp_path / "loaded")], serializer="pickle")
        self._replace(conn, disguised, "x-python-serialize", "json")
        self.send(conn, compression="zlib")
        self._replace(conn, self.send(conn)[0], '"task"', '"other"')
        self._replace(conn, self.send(conn)[0], '"body": "[^"]*', '"body": "?')
        self._replace(conn, self.send(conn)[0], '"body": "[^"]*', '"body": "W10=')
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.moved(conn) == []
        assert not (tmp_path / "loaded").exists()
        assert [one["reason"] for one in mover.shown()["staying"]] == [
            Facts("serializer ... pickle"),
            "its body is not valid UTF-8",
            "its body is compressed",
            Facts("protocol 2"),
            "its body is not base64",
            Facts("[args, kwargs, embed]"),
        ]

    def test_time_that_is_none_stops_no_task(self, url: str, conn: Conn) -> None:
        times = ("2020-02-31T00:00:00+00:00", "2020-13-01T00:00:00+00:00", "2020-01-01T00:00:00+99:00", "soon")
        ids = self.add(conn, len(times))
        for native_id, eta in zip(ids, times, strict=True):
            self._replace(conn, native_id, '"eta": null', f'"eta": "{eta}"')
        with self.mover(url) as mover:
            self.move_all(mover)
        assert self.ids(conn) == ids

    def test_arguments_are_not_taken_for_headers(self, url: str, conn: Conn) -> None:
        alike = {"task": "other", "eta": "2999-01-01T00:00:00+00:00", "retries": 7}
        self.send(conn, args=[json.dumps(alike)], kwargs=alike, headers={"mine": alike})
        with self.mover(url, kinds=["app.send"]) as mover:
            self.move_all(mover)
        (moved,) = self.moved(conn)
        assert (moved.attempts, json.loads(moved.payload or "")[1]) == (0, alike)

    @pytest.fixture
    def beside(self, url: str, conn: Conn, monkeypatch: pytest.MonkeyPatch) -> Iterator[SteppedMover]:
        """A relay of the queue "celery" that has seen a worker."""
        monkeypatch.setattr(throttle, "QUIET_S", 3600)
        self.add(conn)
        self.claim(conn)
        with self.mover(url, shared_rate=10**9, batch_messages=5, queues=["celery"]) as mover:
            wait_until(lambda: mover.round() and mover.shown()["shared_rate"])
            yield mover

    def test_task_that_stays_locked_stops_no_other(self, conn: Conn, beside: SteppedMover) -> None:
        first, *others = self.add(conn, 3)
        with conn.transaction():
            conn.execute("select from kombu_message where id = %s for update", [int(first)])
            self.move_all(beside)
            assert self.ids(conn) == others
            last_id = "select last_value from relay.outbox_id_seq"
            before = self._row(conn, last_id)
            for _ in range(3):
                beside.round()
            assert self._row(conn, last_id) == before, "it is not written and rolled back again and again"

    def test_task_that_cannot_be_finished_stays_and_stops_no_other(self, conn: Conn, beside: SteppedMover) -> None:
        ids = self.add(conn, 5)
        conn.execute("update kombu_message set version = 32767 where id = %s", [int(ids.pop(2))])
        self.move_all(beside)
        assert self.ids(conn) == ids
        assert [one["reason"] for one in beside.shown()["staying"]] == [Facts("finish ... 22003")]

    def _replace(self, conn: Conn, native_id: str, pattern: str, text: str) -> None:
        change = "update kombu_message set payload = regexp_replace(payload, %s, %s) where id = %s"
        conn.execute(change, [pattern, text, int(native_id)])
