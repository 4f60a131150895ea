"""Turn rows into statements, run them, and turn the results into message ids.

An asynchronous write that is never awaited is an error: nothing was written, but the caller believes that it was.
"""

from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator, Sequence
from functools import cache
from itertools import groupby
from typing import Any, Final
from uuid import UUID

from relay.basics.statements import statement
from relay.errors import UsageError
from relay.write.connections import Rows, SqlCall, prevent_commit, run
from relay.write.messages import NewRow, batches, columns

BATCH_ROWS: Final = 1_000
"""The largest number of messages in one statement."""

LONGEST_IN_ARRAY: Final = 2**18
"""The maximum length of a payload in an array parameter. psycopg needs up to 100 times that memory to quote it."""

Ids = list[UUID | None]


def write(
    conn: Any,
    rows: Sequence[NewRow],
    convert: Callable[[Ids], Any],
    *,
    require_transaction: bool | None,
    asynchronous: bool | None = None,
) -> Any:
    """Insert the rows into the outbox and return `convert(ids)`; on an asynchronous connection, as a coroutine.

    Args:
        convert: makes the result from the message ids, which are None for duplicates.
        require_transaction, asynchronous: see `run`.

    Raises:
        NoTransaction, UsageError: see `run`.
    """
    parts = (part for _, group in groupby(rows, _is_long) for part in batches(list(group), BATCH_ROWS))
    calls = [call for part in parts for call in _insert_calls(part)]

    def to_result(results: list[Rows]) -> Any:
        texts = (
            text for call, result_rows in zip(calls, results, strict=True) for text in _id_texts(call, result_rows)
        )
        return convert([UUID(text) if text else None for text in texts])

    execution = run(conn, calls, require_transaction=require_transaction, asynchronous=asynchronous)
    return to_result(execution) if isinstance(execution, list) else MustAwait(conn, execution, to_result)


def _is_long(row: NewRow) -> bool:
    return len(row.payload or row.body or "") > LONGEST_IN_ARRAY


def _insert_calls(rows: Sequence[NewRow]) -> Iterator[SqlCall]:
    # For a single row, plain parameters are cheaper for the server than arrays.
    in_arrays = not _is_long(rows[0]) and (len(rows) > 1 or rows[0].dedupe_key is not None)
    # Only the database knows which rows are duplicates. Without a dedupe_key all ids are known here.
    if in_arrays and all(row.dedupe_key is None for row in rows):
        yield SqlCall(_insert_sql("write/write/insert_messages", rows), columns(rows), returns_rows=False)
    elif in_arrays and all(row.body is None and not row.has_own_id and row.priority is None for row in rows):
        yield SqlCall(statement("write/write/enqueue_messages"), columns(rows), returns_rows=True)
    else:
        # `relay.enqueue` takes no bytes, message_id or priority.
        yield from (
            SqlCall(_insert_sql("write/write/insert_message", [row]), row._asdict(), returns_rows=True) for row in rows
        )


def _insert_sql(name: str, rows: Sequence[NewRow]) -> str:
    """Return the SQL of the INSERT statement `name`.

    The statement includes the columns for expiry and `on_duplicate` only if a row uses any of them. The same applies to
    `priority` and to `dedupe_key`.
    """
    has_optional = any(row.expires_at or row.lifetime is not None or row.on_duplicate for row in rows)
    markers = {"-- optional": has_optional, "-- priority": any(row.priority for row in rows)}
    markers["-- dedupe"] = any(row.dedupe_key is not None for row in rows)
    return _without_lines(name, tuple(marker for marker, is_used in markers.items() if not is_used))


@cache
def _without_lines(name: str, unused_markers: tuple[str, ...]) -> str:
    return "\n".join(line for line in statement(name).splitlines() if not line.endswith(unused_markers))


def _id_texts(call: SqlCall, result_rows: Rows) -> list[str | None]:
    if call.returns_rows:
        return [row[0] for row in result_rows] or [None]
    message_ids: list[str | None] = call.params["message_id"]
    return message_ids


async def _await_and_convert(execution: Awaitable[list[Rows]], convert: Callable[[list[Rows]], Any]) -> Any:
    return convert(await execution)


class MustAwait(Coroutine[Any, Any, Any]):
    """A coroutine that returns `convert(await execution)`, and raises `UsageError` if it is discarded unstarted.

    Python only prints an error from `__del__` (`sys.unraisablehook`), so the caller would go on and commit without the
    message. `__del__` therefore also prevents the commit on `conn`.
    """

    def __init__(
        self, conn: Any, execution: Coroutine[Any, Any, list[Rows]], convert: Callable[[list[Rows]], Any]
    ) -> None:
        self._conn = conn
        self._execution = execution
        self._work = _await_and_convert(execution, convert)
        self._started = False

    def __await__(self) -> Generator[Any, Any, Any]:
        self._started = True
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        self._started = True
        return self._work.send(value)

    def throw(self, *args: Any) -> Any:
        self._started = True
        return self._work.throw(*args)

    def close(self) -> None:
        self._started = True
        self._work.close()

    def __del__(self) -> None:
        if not self._started:
            self.close()
            self._execution.close()
            prevent_commit(self._conn)
            raise UsageError("a message was not written: `await` is missing; its transaction cannot be committed")
