"""The SQL path of a bridge: one statement locks a batch, copies it to the outbox and marks it as done.

The statement handles only ordinary rows. A batch with any other row takes the Python path, which is the reference.
"""

from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.jobs import DEEPEST
from relay.adopt.libraries.custom_table.checks import JSON_TYPES, NUMBERS
from relay.adopt.libraries.custom_table.fragments import TRUE
from relay.adopt.libraries.custom_table.message_ids import message_id
from relay.adopt.libraries.table import Table
from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.limits import SinkLimits
from relay.adopt.polling.table_transfer import TableTransfer
from relay.adopt.polling.transfer import (
    COMPRESSED_FROM_BYTES,
    JOB_ERRORS,
    LZ4_FROM_BYTES,
    MAX_ATTEMPTS,
    Batch,
    BatchRefused,
    Selection,
)
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.runtime.timers import Interval

STATEMENT_ERRORS: Final = (*JOB_ERRORS, psycopg.ProgrammingError, psycopg.NotSupportedError)
"""The errors of the statement after which the Python path may succeed, or give a clearer error."""
MAX_HEADER_BYTES: Final = 4000
"""The size of the largest ordinary headers. Larger ones could hold a number with more digits than Python reads."""
FIRST_PAUSE_S: Final = 0.02
LONGEST_PAUSE_S: Final = 3.0
"""The bounds of the time for which the Python path goes on after a fallback. It doubles with each fallback in a row."""
LOGGED_AFTER_FALLBACKS: Final = 10
"""The number of fallbacks in a row at which the relay logs their cause."""
_BRIDGE_MODE: Final = MoveMode(is_outbox=True)
"""The mode of a bridge without an unfinished cut-over or a conflicting sink."""
_PRIORITIES: Final = {"smaller": ("high", "low"), "larger": ("low", "high"), None: (None, None)}
"""The priorities for numbers below and above the ordinary one, by the numbers that run first."""


class Moved(NamedTuple):
    """The result of the statement `move`."""

    jobs: int
    body_bytes: int
    is_ordinary: bool
    """False if the statement has only locked the jobs."""
    is_complete: bool
    """False if a message has no route, or if the statement should have finished a job and has not."""
    unfinished_ids: list[str] | None
    """The ids of the jobs if separate statements must finish them, because the table has triggers or rules."""


def has_sql_path(adoption: AdoptionSettings) -> bool:
    return adoption.is_bridge and isinstance(adoption.adapter, Table)


class SqlTransfer(TableTransfer):
    """Tries the SQL path first. Its caller must handle `BatchRefused` by rolling back and trying again."""

    # Larger batches spread the cost of round trips and counts. `batch_bytes` still limits a fallback.
    large_batch = 5000

    def __init__(self, adoption: AdoptionSettings, limits: SinkLimits | None) -> None:
        super().__init__(adoption, limits)
        self._was_refused = False
        self._pause = Interval(0.0)
        self._pause_lengths = Backoff(FIRST_PAUSE_S, LONGEST_PAUSE_S)

    def move(
        self, conn: psycopg.Connection[Any], selection: Selection, mode: MoveMode, *, rehearse: bool = False
    ) -> Batch:
        may_try = mode == _BRIDGE_MODE and not rehearse and not self._was_refused and self._pause.is_due()
        if may_try and self._is_possible():
            batch = self._move_in_sql(conn, selection, mode)
            if batch is not None:
                return batch
        # An error of the Python path can make the mover retry the same rows, which the statement would refuse again.
        batch = super().move(conn, selection, mode, rehearse=rehearse)
        self._was_refused = False
        return batch

    def _is_possible(self) -> bool:
        """Return whether any row can take the SQL path. A migration can change that while the relay runs."""
        sql = self._table.sql
        own_id = sql.options.message_id
        has_numbers_as_ids = own_id is not None and sql.types.get(own_id) in NUMBERS
        # In another encoding, only reading a row shows whether the relay could read its message.
        return sql.is_utf8 and not has_numbers_as_ids

    def _move_in_sql(self, conn: psycopg.Connection[Any], selection: Selection, mode: MoveMode) -> Batch | None:
        """Move a batch. Return None, without having written anything, if it has an unusual row."""
        try:
            rows = self._lock_rows(conn, selection, self._move_params(selection, mode), self._move_statement)
        except STATEMENT_ERRORS as error:
            raise self._refusal(f"the statement fails with {type(error).__name__}") from error
        if not rows:
            return Batch()
        moved = Moved._make(rows[0])
        if not moved.is_ordinary:
            self._begin_pause("the batch has an unusual row, such as one whose message id is not a UUID")
            return None
        if not moved.is_complete:
            raise self._refusal("the batch has a row without a route, or one that cannot be marked as done")
        if moved.unfinished_ids:
            self._finish_ids(conn, moved.unfinished_ids, delayed_ids=[])
        self._pause_lengths.reset()
        return Batch(moved.jobs, body_bytes=moved.body_bytes, moved_in_sql=moved.jobs)

    def _refusal(self, reason: str) -> BatchRefused:
        self._was_refused = True
        self._begin_pause(reason)
        return BatchRefused()

    def _begin_pause(self, reason: str) -> None:
        # If most batches have an unusual row, trying the statement for each would read them all twice.
        self._pause.restart(self._pause_lengths.next())
        if self._pause_lengths.failures == LOGGED_AFTER_FALLBACKS:
            log.info("rows move through Python", code="sql_path_unused", adoption=self.adoption.name, reason=reason)

    def _move_params(self, selection: Selection, mode: MoveMode) -> dict[str, Any]:
        priority_below, priority_above = _PRIORITIES[self._table.priority_direction()]
        return {
            **self._take_params(selection, mode),
            "sink": self.adoption.sink,
            "ordinary_priority": self._table.ordinary_priority(),
            "priority_below": priority_below,
            "priority_above": priority_above,
            "max_attempts": MAX_ATTEMPTS,
            "sends_bytes": self.adoption.otherwise == "raw",
            "deepest": DEEPEST,
            "header_bytes": MAX_HEADER_BYTES,
            "compressed_from_bytes": COMPRESSED_FROM_BYTES,
            "lz4_from_bytes": LZ4_FROM_BYTES,
        }

    def _move_statement(self, above_floor: Composable) -> Composed:
        sql = self._table.sql
        finishes = not self._table.has_side_effects
        has_text_headers = sql.options.headers is not None and sql.types[sql.options.headers] not in JSON_TYPES
        return _sql(
            "move",
            take=self._typed_take(above_floor),
            body=self._body(),
            message_id=message_id(sql, "j", SQL("b.content")),
            is_body_shallow=_sql("is_shallow", text=SQL("b.text")),
            are_headers_shallow=_sql("is_shallow", text=SQL("j.headers")),
            are_headers_json=_sql("are_headers_json") if has_text_headers else TRUE,
            finished=self._finished_cte() if finishes else SQL(""),
            result=_sql("finished_result" if finishes else "unfinished_result"),
        )

    @property
    def _body_type(self) -> str:
        return self._table.sql.types[self._table.options.body]

    def _typed_take(self, above_floor: Composable) -> Composed:
        """Return the statement `take` with a JSON body as json, and with the message's creation time."""
        table = self._table
        body = table.sql.values()["body"]
        # A json value needs no conversion, so it is copied without being compressed again.
        if self._body_type == "json":
            body = table.sql.body_as("json")
        elif self._body_type == "jsonb":
            body = _sql("jsonb_body", value=table.sql.body_as("jsonb"))
        written_at = table.statement("written_time") if table.has("created_at") else SQL("null::timestamptz")
        return self._take_with_metadata(above_floor, written_at, body=body)

    def _body(self) -> Composed:
        if self._body_type in JSON_TYPES:
            return _sql("json_body")
        return _sql("other_body", content=SQL("j.body") if self._body_type == "bytea" else _sql("text_content"))

    def _finished_cte(self) -> Composed:
        """Return the CTE that finishes the jobs whose messages the CTE `inserted` has written."""
        table = self._table
        finish = table.statement(table.finishing()[0], among_ids=table.among_locked_ids(_sql("ids_if_routed")))
        waits = table.sql.waiting() if table.options.changes else SQL("false")
        return _sql("finished", finish=finish, waits=waits)


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/polling/sql_transfer/{name}")).format(**parts)
