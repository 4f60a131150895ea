"""An application's own jobs table, and its worker."""

from typing import ClassVar

from relay.adopt.libraries.table import Table
from relay.adopt.testing.native import Conn
from tests.harness.libraries.sides import StandIn

PLAIN = """
create table jobs (
  id bigserial primary key, type text not null, payload text not null, queue text not null, run_at timestamptz,
  attempts int not null default 0, locked_by text
)
"""


class PlainTableSide(StandIn):
    """A worker notes itself in a column, and deletes what it ran."""

    library = Table
    table = "jobs"
    options: ClassVar = {
        "kind": "type",
        "queue": "queue",
        "run_at": "run_at",
        "attempts": "attempts",
        "empty": ["locked_by"],
        "order": ["id"],
        "done": "delete",
    }
    made = PLAIN
    insert = """
        insert into jobs (type, payload, queue, attempts, run_at)
        values (%(kind)s, '{"a": 1.0}', %(queue)s, %(attempts)s, now() + make_interval(secs => %(due_in)s))
        returning id::text
    """
    take = """
        update jobs set locked_by = 'me' where id = (
          select id from jobs where locked_by is null and (run_at is null or run_at <= now())
           order by id limit 1 for update skip locked) returning id::text
    """
    done = "delete from jobs where id = %(id)s::bigint"
    select = "select * from jobs where id = %(id)s::bigint"

    def poison(self, conn: Conn) -> str | None:
        row = self._row(
            conn, "insert into jobs (type, payload, queue) values ('app.send', '{', 'q') returning id::text"
        )
        return None if row is None else str(row[0])
