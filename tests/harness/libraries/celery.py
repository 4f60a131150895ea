"""Celery on a table: Celery itself writes the tasks, and kombu makes the tables and fetches from them."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import celery
from sqlalchemy import NullPool
from sqlalchemy.exc import OperationalError

from relay.adopt.libraries.celery import Celery
from relay.adopt.testing.native import Conn
from tests.harness.libraries.sides import StandIn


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


class CelerySide(StandIn):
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
