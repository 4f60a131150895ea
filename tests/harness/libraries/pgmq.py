"""PGMQ: its own schema, which its Python client brings, and its own functions as the consumer."""

import json
from importlib.metadata import distribution
from typing import Any, ClassVar

import psycopg

from relay.adopt.libraries.pgmq import Pgmq
from relay.adopt.testing.native import Conn
from tests.harness.libraries.sides import StandIn


class PgmqSide(StandIn):
    library = Pgmq
    has_queues = False
    volatile = frozenset({"msg_id", "read_ct", "enqueued_at", "archived_at", "vt"})
    insert = """
        select pgmq.send('work', jsonb_build_object('type', %(kind)s::text), '{"trace": 1}'::jsonb,
                         clock_timestamp() + make_interval(secs => coalesce(%(due_in)s, 0)))::text
    """
    take = "select msg_id from pgmq.read('work', 3600, 1)"

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(distribution("pgmq").locate_file("pgmq/sql/pgmq.sql").read_text().encode())
            conn.execute("select pgmq.create('work'), pgmq.enable_notify_insert('work')")

    def add(self, conn: Conn, count: int = 1, *, attempts: int = 0, **given: Any) -> list[str]:
        ids = super().add(conn, count, **given)
        if attempts:
            conn.execute("update pgmq.q_work set read_ct = %s where msg_id = any (%s::bigint[])", [attempts, ids])
        return ids

    def send(self, conn: Conn, message: str = "{}", group: str | None = None, delay: int = 0) -> str:
        headers = group and json.dumps({"x-pgmq-group": group})
        text = "select pgmq.send('work', %(message)s::jsonb, %(headers)s::jsonb, %(delay)s::integer)"
        return str(self._row(conn, text, message=message, headers=headers, delay=delay)[0])

    def poison(self, conn: Conn) -> str | None:
        return self.send(conn, "[" * 600 + "]" * 600)

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = """
            select to_jsonb(t) - 'message' from (
              select 'queue' as place, msg_id, read_ct, vt from pgmq.q_work
              union all select 'archive', msg_id, 0, vt from pgmq.a_work) t where msg_id = %(id)s::bigint
        """
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]


class DeletingPgmqSide(PgmqSide):
    options: ClassVar = {"queue": "Work", "kind_field": "type"}
    done = "select pgmq.delete('work', %(id)s::bigint)"


class ArchivingPgmqSide(PgmqSide):
    options: ClassVar = {"queue": "work", "kind_field": "type", "archive": True}
    done = "select pgmq.archive('work', %(id)s::bigint)"
