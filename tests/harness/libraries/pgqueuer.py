"""PgQueuer: its own schema, and its own statements as the native worker."""

from datetime import timedelta
from typing import Any, ClassVar
from uuid import uuid4

import psycopg
from pgqueuer.adapters.persistence.qb import DBSettings, QueryBuilderEnvironment, QueryQueueBuilder
from psycopg import RawCursor
from psycopg.rows import dict_row

from relay.adopt.libraries.pgqueuer import PgQueuer
from tests.harness.libraries.sides import LibrarySide

Conn = psycopg.Connection[Any]
ADD = """
with added as (
  insert into {prefix}pgqueuer (priority, entrypoint, payload, headers, attempts, status, execute_after)
  select 0, %s, convert_to('{{"number": 1.50}}', 'UTF8'), '{{"trace": "x"}}', %s, 'queued',
         now() + make_interval(secs => %s) from generate_series(1, %s)
  returning id, entrypoint, priority
)
insert into {prefix}pgqueuer_log (job_id, status, entrypoint, priority)
select id, 'queued', entrypoint, priority from added order by id returning job_id::text
"""


class PgQueuerSide(LibrarySide):
    library = PgQueuer
    prefix: ClassVar[str] = "app_"
    options: ClassVar = {"prefix": prefix}
    has_queues = False
    volatile = frozenset({"id", "created", "job_id"})

    @property
    def settings(self) -> DBSettings:
        return DBSettings(prefix=self.prefix)

    def _sql(self, text: str) -> bytes:
        return text.format(prefix=self.prefix).encode()

    def create(self, url: str) -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute(QueryBuilderEnvironment(self.settings).build_install_query().encode())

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
        values = (kind or self.kinds[0], attempts, -1 if due_in is None else due_in, count)
        return [row[0] for row in conn.execute(self._sql(ADD), values)]

    def poison(self, conn: Conn) -> str | None:
        """A payload is any bytes: whatever is no JSON travels as bytes."""
        return None

    def claim(self, conn: Conn) -> str | None:
        query = QueryQueueBuilder(self.settings).build_dequeue_query(
            batch_size=1,
            entrypoints=list(self.kinds),  # type: ignore[arg-type]
            concurrency_limits=[0, 0],
            queue_manager_id=uuid4(),  # type: ignore[arg-type]
            global_concurrency_limit=None,
            heartbeat_timeout=timedelta(seconds=30),
        )
        row = RawCursor(conn).execute(query.sql.encode(), list(query.args)).fetchone()
        return None if row is None else str(row[0])

    def complete(self, conn: Conn, native_id: str) -> None:
        done = QueryQueueBuilder(self.settings).build_log_job_query()
        owners = conn.execute(self._sql("select queue_manager_id from {prefix}pgqueuer where id = %s"), [native_id])
        RawCursor(conn).execute(done.encode(), [[int(native_id)], ["successful"], [None], list(owners.fetchone())])

    def rows(self, conn: Conn, native_id: str) -> list[dict[str, Any]]:
        with conn.cursor(row_factory=dict_row) as cursor:
            jobs = cursor.execute(
                self._sql("select * from {prefix}pgqueuer where id = %s"), [int(native_id)]
            ).fetchall()
            log = self._sql("select * from {prefix}pgqueuer_log where job_id = %s order by id")
            return jobs + cursor.execute(log, [int(native_id)]).fetchall()
