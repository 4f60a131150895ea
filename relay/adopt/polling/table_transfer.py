"""The transfer for custom tables. Their SQL is generated, so it can combine statements and use a scan floor."""

from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.jobs import Job
from relay.adopt.libraries.custom_table.fragments import TRUE, part
from relay.adopt.libraries.custom_table.unsent_columns import dropped_headers_warning
from relay.adopt.libraries.table import Table
from relay.adopt.polling.conversion import MOVE_ALL, Move, MoveMode
from relay.adopt.polling.limits import SinkLimits
from relay.adopt.polling.reading import SkippedJob, jobs_of, read_rows, with_byte_limit
from relay.adopt.polling.rows import RowMetadata, metadata_of, metadata_values
from relay.adopt.polling.scan_floor import ScanFloor
from relay.adopt.polling.transfer import JOB_ERRORS, Batch, BatchRefused, Selection, Transfer, transfer_sql
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.runtime.log import log
from relay.runtime.timers import Interval

MAX_LOCK_SEARCHES: Final = 10
STEPWISE_S: Final = 60.0
"""Seconds for which batches use separate statements, after the database has refused a combined one."""
STATEMENT_ERRORS: Final = (*JOB_ERRORS, psycopg.ProgrammingError, psycopg.NotSupportedError)
"""The errors of a combined statement after which simpler statements may succeed, or give a clearer error."""


class TableTransfer(Transfer):
    """Reads a batch with one statement and, if the table has no triggers, writes and finishes it with a second one.

    Args:
        may_combine: the caller handles `BatchRefused` by rolling back and trying again.
    """

    has_only_row_locks = True

    def __init__(self, adoption: AdoptionSettings, limits: SinkLimits | None, *, may_combine: bool) -> None:
        super().__init__(adoption, limits)
        self._table = Table.of(adoption.adapter)
        self.has_keys = self._table.options.key is not None
        self.scan_floor = ScanFloor(adoption)
        self._may_combine = may_combine
        self._stepwise = Interval(STEPWISE_S)
        self._revision: object = None

    def floor(self, conn: psycopg.Connection[Any], generation: Hashable, *, is_busy: bool) -> str | None:
        return self.scan_floor.current(conn, generation, is_busy=is_busy)

    def log_risks(self, sinks: Collection[SinkSettings]) -> None:
        name = self.adoption.name
        reason = self._table.order_caveat
        if reason and any(sink.ordered for sink in sinks):
            log.warning("rows may move out of order", code="adoption_unordered", adoption=name, reason=reason)
        if reason := self._table.message_id_warning:
            log.warning("message ids may repeat", code="adoption_serial_ids", adoption=name, reason=reason)
        for sink in sinks:
            if reason := dropped_headers_warning(self._table, sink):
                log.warning("columns are lost", code="adoption_drops_headers", adoption=name, reason=reason)

    def _take(
        self, conn: psycopg.Connection[Any], selection: Selection, mode: MoveMode
    ) -> tuple[list[Job | SkippedJob], Mapping[str, RowMetadata]]:
        rows = self._lock_rows(conn, selection, self._take_params(selection, mode), self._take_statement)
        is_dated = mode.keeps_created_at
        metadata = {
            job_id: metadata_of(self.adoption, times, stays_by, message_id, written_at if is_dated else None)
            for job_id, *_, times, stays_by, message_id, written_at in rows
        }
        return list(jobs_of(self.adoption, rows)), metadata

    def _lock_rows(
        self,
        conn: psycopg.Connection[Any],
        selection: Selection,
        params: Mapping[str, Any],
        compose: Callable[[Composable], Composed],
    ) -> list[tuple[Any, ...]]:
        """Run a statement that locks jobs. With `pass_locked_keys`, retry an empty result without the locked keys.

        Args:
            compose: returns the statement, given the condition for the scan floor.
        """
        has_floor = selection.floor is not None
        locked_keys: list[str] = []
        params = {**params, "locked_keys": locked_keys}
        above_floor = self._table.above_floor() if has_floor else TRUE
        take = self._cached(conn, (compose, has_floor), lambda: compose(above_floor))
        searches = MAX_LOCK_SEARCHES if selection.pass_locked_keys else 0
        rows = read_rows(conn, self.adoption, take, params)
        while searches and not rows:
            search = self._table.statement("locked_keys", above_floor=above_floor)
            if not (keys := read_rows(conn, self.adoption, search, params)):
                break
            locked_keys.extend(key for (key,) in keys)
            searches -= 1
            rows = read_rows(conn, self.adoption, take, params)
        return rows

    def _take_statement(self, above_floor: Composable) -> Composed:
        table = self._table
        written_at = table.statement("written_at") if table.has("created_at") else SQL("null::text")
        metadata = table.statement("metadata", written_at=written_at, **metadata_values(self.adoption, "t"))
        names = table.statement("metadata_names")
        take = table.statement("take", metadata=metadata, metadata_names=names, above_floor=above_floor)
        return with_byte_limit(take, names)

    def _write_and_finish(self, conn: psycopg.Connection[Any], moves: list[Move], mode: MoveMode) -> list[SkippedJob]:
        if self._finishes_separately() or not self._stepwise.is_due():
            return super()._write_and_finish(conn, moves, mode)
        final_clause = self._cached(conn, "ending", lambda: transfer_sql("and_finish", finished=self._finished_cte()))
        try:
            ((finished, still_waiting),) = self._insert(conn, moves, mode, final_clause)
        except STATEMENT_ERRORS:
            finished = still_waiting = 0
        has_repeated_id = len({move.job.id for move in moves}) != len(moves)
        if still_waiting or finished != len(moves) or has_repeated_id:
            self._stepwise.restart()
            raise BatchRefused
        return []

    def _sample(self) -> Composed:
        return super()._sample() if self.adoption.scheduled == "now" else self._table.due_sample()

    def _finishes_separately(self) -> bool:
        return self._table.has_side_effects or not self._may_combine

    def _finished_cte(self) -> Composed:
        """Return the CTE that finishes the jobs whose messages the CTE `inserted` has written."""
        table = self._table
        finish = table.statement(table.finishing()[0], among_ids=table.among_locked_ids(transfer_sql("ids_if_routed")))
        waits = table.sql.waiting() if table.options.changes else SQL("false")
        return transfer_sql("finished", finish=finish, waits=waits)

    def _overrides(self) -> Mapping[str, Composable]:
        return {"among_ids": self._table.among_locked_ids(part("ids"))}

    def _cached(self, conn: psycopg.Connection[Any], key: Hashable, compose: Callable[[], Composable]) -> SQL:
        # The thread that counts skipped jobs shares the adapter. It can change the adapter's list of failing rows,
        # which is part of the cached statements.
        if (revision := (self._table.failing, self._table.floor_column)) != self._revision:
            self._revision = revision
            self.forget_statements()
        return super()._cached(conn, key, compose)


def new_transfer(adoption: AdoptionSettings, limits: SinkLimits | None, *, may_combine: bool) -> Transfer:
    """Return the transfer that suits the adoption's adapter."""
    if isinstance(adoption.adapter, Table):
        return TableTransfer(adoption, limits, may_combine=may_combine)
    return Transfer(adoption, limits)


def move(
    conn: psycopg.Connection[Any],
    adoption: AdoptionSettings,
    limit: int,
    skipped_ids: Sequence[str],
    mode: MoveMode = MOVE_ALL,
    limits: SinkLimits | None = None,
) -> Batch:
    """Transfer a single batch of any adapter outside the polling loop. See `Transfer.move`."""
    transfer = new_transfer(adoption, limits, may_combine=False)
    return transfer.move(conn, Selection(limit, skipped_ids), mode)
