"""Celery on a table: Celery itself writes the tasks, and kombu makes the tables and fetches from them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import celery
import pytest
from sqlalchemy import NullPool
from sqlalchemy.exc import OperationalError

from relay.adopt.cutover import throttle
from relay.adopt.libraries.celery import Celery
from relay.adopt.testing.mover import SteppedMover
from tests.contract.adopt.stand_in import Conn, Described, StandIn
from tests.harness.facts import Facts
from tests.servers.base import wait_until


def broker_of(url: str) -> str:
    """A database, as Celery names it."""
    return url.replace("postgresql://", "sqla+postgresql+psycopg://")


@contextmanager
def producer(url: str) -> Iterator[tuple[Any, Any]]:
    """An application whose broker is this database, and its connection. Tables are made if they are missing."""
    options = {"poolclass": NullPool, "connect_args": {"options": "-c lock_timeout=1s"}}
    with (
        celery.Celery(broker=broker_of(url), set_as_current=False) as app,
        app.connection_for_write(transport_options=options) as connection,
    ):
        session = connection.default_channel.session
        # kombu closes neither its session nor a pool.
        with session.bind.connect() as session.bind, session:
            session.bind.name = "postgresql"
            yield app, connection


class Bomb:
    """Makes a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[Any, ...]:
        return Path.touch, (self.path,)


class TestCelery(StandIn, Described):
    library = Celery
    shows_running = False
    volatile = frozenset({"id", "timestamp", "payload"})
    select = 'select *, "timestamp" is null as fresh from kombu_message where id = %(id)s::int'

    def create(self, url: str) -> None:
        self.database = url
        with producer(url) as (_, connection):
            connection.default_channel.queue_declare("celery")

    def send(self, conn: Conn, kind: str = "app.send", count: int = 1, **options: Any) -> list[str]:
        with producer(self.database) as (app, connection):
            return [self._id(conn, app.send_task(kind, connection=connection, **options).id) for _ in range(count)]

    def test_row_that_is_visible_again_with_its_timestamp_is_counted(self, url: str, conn: Conn) -> None:
        fetched, _ = self.add(conn, 2)
        conn.execute('update kombu_message set "timestamp" = now() where id = %s', [fetched])
        self.check_skipped(url, conn, {"timestamp": 1}, ordinary=1)

    def _id(self, conn: Conn, task_id: str) -> str:
        return str(self._row(conn, "select id from kombu_message where strpos(payload, %(id)s) > 0", id=task_id)[0])

    def add(
        self,
        conn: Conn,
        count: int = 1,
        *,
        kind: str | None = None,
        queue: str | None = None,
        attempts: int = 0,
        due_in: float | None = None,
    ) -> list[str]:
        return self.send(conn, kind or self.kinds[0], count, args=[1], queue=queue, retries=attempts, countdown=due_in)

    def poison(self, conn: Conn) -> str | None:
        (native_id,) = self.add(conn)
        conn.execute("update kombu_message set payload = left(payload, -9) where id = %s", [int(native_id)])
        return native_id

    def claim(self, conn: Conn) -> str | None:
        """A worker also fetches what is not due, to run it later. And it waits for locked rows: here, not for long."""
        with producer(self.database) as (_, connection):
            try:
                while message := connection.default_channel.basic_get("celery", no_ack=True):
                    if message.headers["eta"] is None:
                        return self._id(conn, message.headers["id"])
            except OperationalError as error:
                if "lock timeout" not in str(error):
                    raise
        return None

    def complete(self, conn: Conn, native_id: str) -> None:
        """An acknowledgement writes nothing."""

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
        assert [one["reason"] for one in beside.shown()["staying"]] == [Facts("finish ... smallint ... 22003")]

    def _replace(self, conn: Conn, native_id: str, pattern: str, text: str) -> None:
        change = "update kombu_message set payload = regexp_replace(payload, %s, %s) where id = %s"
        conn.execute(change, [pattern, text, int(native_id)])
