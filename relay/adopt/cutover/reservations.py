"""The head start of a table whose jobs cannot be delayed, because it has no due time with microseconds.

When a new job of the share commits, a trigger finishes it as a move would, and saves its row in `relay.reserved_jobs`.
So no native worker ever sees the job, and the application's transaction sees nothing unusual. A relay then makes the
message from the saved row.

A reserved job that does not move returns to its table, as in a rollback. Relays return the jobs that they skip, or have
no capacity for. While no relay is ready, the trigger reserves nothing, and returns the reserved jobs at the next write
to the table.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier
from psycopg.types.json import Jsonb

from relay.adopt.cutover import rollback
from relay.adopt.cutover.saved_rows import Shape, read_shapes
from relay.adopt.libraries.custom_table.fragments import AND, COMMA, literal, literal_array
from relay.adopt.libraries.table import Table
from relay.adopt.library import identifier
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.limits import SinkLimits
from relay.adopt.polling.rows import saved_columns
from relay.adopt.polling.table_transfer import move
from relay.adopt.polling.transfer import Batch, FinishRefused
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.bisection import bisect_batch
from relay.database.failures import is_row_error
from relay.errors import ActionRequired

MAX_RETURNED_JOBS: Final = 1000
"""The maximum number of jobs that one transaction of a relay returns to their table."""


def trigger_source(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> str:
    """Return the body of the trigger function that reserves and returns jobs. Call `table_checks.problems` first."""
    table = Table.of(adoption.adapter).for_new_rows()
    names = table.names()
    columns = saved_columns(conn, table)
    fragments = {
        f"{alias}_is_new": AND.join(
            _sql("is_new", alias=SQL(alias), column=identifier(column)) for column in table.identity()
        )
        for alias in ("t", "j")
    }
    fragments["source"] = _sql("source", table=literal(Identifier(*table.table).as_string(conn)))
    wake = table.statement("wake", among_ids=table.sql.among_ids(_sql("returned_id")))
    body = _sql(
        "body", **fragments, jobs=names["jobs"], waiting=names["waiting"], lock=_sql("lock_key"),
        sample=table.statement("sample", jobs=_sql("new_row", jobs=names["jobs"], **fragments)),
        finish=table.statement(table.finishing()[0], among_ids=fragments["t_is_new"]),
        names=COMMA.join(column.label for column in columns), texts=COMMA.join(column.text() for column in columns),
        restore=rollback.restore_statement(table, columns, _sql("own_gone", **fragments)),
        wake=_sql("wake", wake=wake) if table.has("wake") else SQL(""), enter_zone=table.sql.enter_zone(),
    )  # fmt: skip
    # The table's own triggers name other tables without their schema.
    search_path = f"pg_catalog,{Identifier(table.table[0]).as_string(conn)},pg_temp"
    values = {"adoption": adoption.name, "seconds": adoption.head_start, "columns": len(columns), "limit": 1}
    return psycopg.ClientCursor(conn).mogrify(
        body, {**table.values(), **adoption.filters, **values, "search_path": search_path}
    )


class _ReservedRows(Table):
    """An adapter that reads reserved jobs instead of their table, so that `table_transfer.move` can move them."""

    def __init__(
        self, conn: psycopg.Connection[Any], table: Table, ctids: Sequence[str], native: Composable, *, any_key: bool
    ) -> None:
        vars(self).update(vars(table))
        self.key_columns = ()
        self._ctids = literal_array(ctids)
        self._any_key = any_key
        columns = (
            SQL("{} as {}").format(column.value(), identifier(column.name)) for column in saved_columns(conn, table)
        )
        jobs = identifier(*table.table)
        self._rows = _sql("rows", columns=COMMA.join(columns), jobs=jobs, places=self._ctids, native=native)

    @property
    def has_system_columns(self) -> bool:
        return False

    def write_position(self) -> list[Composable]:
        return [_sql("write_position")]

    def names(self) -> Mapping[str, Composable]:
        names = {**super().names(), "jobs": self._rows}
        if self._any_key:
            names["has_keys"] = SQL("false")
        return names

    def statement(self, name: str, **instead: Composable) -> Composed:
        if name == "forget":
            return _sql(name, places=self._ctids)
        return super().statement("take_reserved" if name == "take" else name, **instead)

    def has(self, name: str) -> bool:
        return name != "unfinished" and super().has(name)

    def finishing(self) -> Sequence[str]:
        return ("forget",)

    def finishing_transaction(self) -> Composable:
        return _sql("finished_by")


class Reservations:
    """Moves or returns the reserved jobs of one adoption. Each method works in the open transaction of `conn`.

    Args:
        limits: the sink's limits, or None for no check. A job that exceeds them returns to its table.
        renamed: the new name of each saved column that cannot be matched automatically, or "" if it was dropped.
    """

    def __init__(
        self, adoption: AdoptionSettings, limits: SinkLimits | None = None, renamed: Mapping[str, str] | None = None
    ) -> None:
        self.returned = rollback.RolledBack()
        """The number of jobs restored so far, and the reasons for the refusals in the last attempt."""
        self._renamed = renamed
        self._adoption = adoption
        self._limits = limits

    def move(self, conn: psycopg.Connection[Any], mode: MoveMode, limit: int) -> Batch | None:
        """Move up to `limit` of the oldest reserved jobs, and restore any that cannot move or are outside the share.

        The result is None if no job is reserved.
        """
        if not (ctids := self._lock(conn, limit, 0.0)):
            return None
        shapes = self._shapes(conn, ctids)
        # Jobs that were saved with outdated columns return to the table, which fills in the defaults of new columns.
        # They return first, so that no later job with the same key overtakes them.
        outdated_ctids = {ctid for shape in shapes if not shape.is_current for ctid in shape.ctids}
        self._return_to_table(conn, list(outdated_ctids), mode)
        batch = self._move(conn, [shape for shape in shapes if shape.is_current], mode, any_key=False)
        self._return_to_table(conn, [ctid for ctid in ctids if ctid not in outdated_ctids], mode)
        return batch

    def return_late(self, conn: psycopg.Connection[Any], mode: MoveMode) -> int:
        """Restore the jobs whose head start is over, or any jobs at a share of 0.

        Returns the number of jobs that are no longer reserved.
        """
        ctids = self._lock(conn, MAX_RETURNED_JOBS, self._adoption.head_start if mode.share else 0.0)
        self.returned.refused.clear()
        return len(ctids) - self._return_to_table(conn, ctids, mode)

    def _lock(self, conn: psycopg.Connection[Any], limit: int, age_s: float) -> list[str]:
        if not self._adoption.adapter.records_hidden_jobs:
            return []
        schema, table = self._adoption.adapter.table
        params = {
            "adoption": self._adoption.name,
            "schema": schema,
            "table": table,
            "bytes": self._adoption.batch_bytes,
        }
        return [ctid for (ctid,) in conn.execute(_sql("lock"), {**params, "limit": limit, "seconds": age_s})]

    def _shapes(self, conn: psycopg.Connection[Any], ctids: list[str]) -> list[Shape]:
        """Group the jobs at `ctids` by their columns. Rows that are not JSON objects are left out."""

        def read(part: list[str]) -> list[Shape]:
            with conn.transaction():
                return read_shapes(conn, self._adoption.adapter, part, rollback.RESERVED)

        return [shape for part in bisect_batch(ctids, read, is_row_error).results for shape in part]

    def _move(self, conn: psycopg.Connection[Any], shapes: list[Shape], mode: MoveMode, *, any_key: bool) -> Batch:
        def work(shape: Shape, part: list[str]) -> Batch:
            rows = _ReservedRows(conn, Table.of(self._adoption.adapter), part, shape.native(), any_key=any_key)
            with conn.transaction():
                batch = move(conn, self._adoption.model_copy(update={"at": rows}), len(part), (), mode, self._limits)
                conn.execute(statement("adopt/polling/transfer/leave_schema"))
            return batch

        batches = [
            batch
            for shape in shapes
            for batch in bisect_batch(shape.ctids, partial(work, shape), _is_caused_by_job).results
        ]
        moved = sum(batch.moved for batch in batches)
        skipped = [job for batch in batches for job in batch.skipped]
        return Batch(moved, reserved=moved, skipped=skipped, is_partial=True)

    def _return_to_table(self, conn: psycopg.Connection[Any], ctids: list[str], mode: MoveMode) -> int:
        """Restore the jobs at `ctids` that are still reserved. Return how many could be neither restored nor moved."""
        if not (reserved_ctids := self._still_reserved(conn, ctids)):
            return 0
        conn.execute(statement("adopt/cutover/rollback/begin"), prepare=False)
        shapes = self._shapes(conn, reserved_ctids)
        unclear_ctids = [ctid for shape in shapes if shape.unclear for ctid in shape.ctids]
        if self._renamed and unclear_ctids:
            renamed_rows = conn.execute(_sql("rename"), {"places": unclear_ctids, "names": Jsonb(dict(self._renamed))})
            reserved_ctids = self._still_reserved(conn, [*reserved_ctids, *(ctid for (ctid,) in renamed_rows)])
            shapes = self._shapes(conn, reserved_ctids)
        clear_ctids = [ctid for shape in shapes if not shape.unclear for ctid in shape.ctids]
        result = rollback.restore_accepted(conn, self._adoption.adapter, clear_ctids, rollback.RESERVED)
        reasons = Counter(shape.unclear for shape in shapes if shape.unclear for _ in shape.ctids)
        self.returned = rollback.RolledBack(self.returned.back + result.back, result.refused + reasons)
        # As after a rollback, a job that its table refuses is sent.
        shapes = self._shapes(conn, self._still_reserved(conn, clear_ctids))
        self._move(conn, shapes, mode._replace(share=100, shadow=False), any_key=True)
        if refused_ctids := self._still_reserved(conn, reserved_ctids):
            conn.execute(_sql("mark_refused"), {"places": refused_ctids})
        return len(refused_ctids)

    def _still_reserved(self, conn: psycopg.Connection[Any], ctids: list[str]) -> list[str]:
        return [ctid for (ctid,) in conn.execute(_sql("left"), {"places": ctids})] if ctids else []


def _is_caused_by_job(error: Exception) -> bool:
    # Writers can store invalid rows in relay.reserved_jobs, and such a row must not block the other jobs.
    return is_row_error(error) or isinstance(error, FinishRefused | ActionRequired)


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/cutover/reservations/{name}").rstrip()).format(**parts)
