"""PGMQ: the tables of `pgmq.create`, and a stand-in for `pgmq.read`, `pgmq.delete` and `pgmq.archive`."""

from __future__ import annotations

from typing import ClassVar

from relay.adopt.libraries.pgmq import Pgmq
from tests.contract.adopt.stand_in import Conn, StandIn

MADE = """
create schema pgmq;
create table pgmq.q_work (
  msg_id bigint primary key generated always as identity, read_ct int not null default 0,
  enqueued_at timestamptz not null default now(), vt timestamptz not null, message jsonb, headers jsonb);
create index on pgmq.q_work (vt);
create table pgmq.a_work (
  msg_id bigint primary key, read_ct int not null default 0, enqueued_at timestamptz not null default now(),
  archived_at timestamptz not null default now(), vt timestamptz not null, message jsonb, headers jsonb)
"""


class Base(StandIn):
    library = Pgmq
    has_queues = False
    volatile = frozenset({"msg_id", "read_ct", "enqueued_at", "archived_at", "vt"})
    made = MADE
    insert = """
        insert into pgmq.q_work (message, headers, read_ct, vt)
        values (jsonb_build_object('type', %(kind)s::text), '{"trace": 1}', %(attempts)s,
                clock_timestamp() + make_interval(secs => coalesce(%(due_in)s, 0))) returning msg_id::text
    """
    take = """
        with cte as (select msg_id from pgmq.q_work where vt <= clock_timestamp()
                      order by msg_id limit 1 for update skip locked)
        update pgmq.q_work m set vt = clock_timestamp() + interval '1 h', read_ct = read_ct + 1
          from cte where m.msg_id = cte.msg_id returning m.msg_id::text
    """

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn,
            "insert into pgmq.q_work (message, vt) values"
            " ((repeat('[', 600) || repeat(']', 600))::jsonb, now()) returning msg_id::text",
        )
        return None if row is None else str(row[0])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, object]]:
        text = """
            select to_jsonb(t) - 'message' from (
              select 'queue' as place, msg_id, read_ct, vt from pgmq.q_work
              union all select 'archive', msg_id, 0, vt from pgmq.a_work) t where msg_id = %(id)s::bigint
        """
        return [row[0] for row in conn.execute(text.encode(), {"id": native_id})]


class TestPgmqDeletes(Base):
    options: ClassVar = {"queue": "Work", "kind_field": "type"}
    done = "delete from pgmq.q_work where msg_id = %(id)s::bigint"


class TestPgmqArchives(Base):
    options: ClassVar = {"queue": "work", "kind_field": "type", "archive": True}
    done = """
        with archived as (delete from pgmq.q_work where msg_id = %(id)s::bigint returning *)
        insert into pgmq.a_work (msg_id, vt, read_ct, enqueued_at, message, headers)
        select msg_id, vt, read_ct, enqueued_at, message, headers from archived
    """
