"""Idempotent consumers: record a message's id in the transaction that applies the message."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from types import TracebackType
from typing import Any, Final, NoReturn
from uuid import UUID

from relay.basics.statements import statement
from relay.errors import InvalidMessage, UsageError
from relay.write import checks
from relay.write.connections import SqlCall, is_sqlalchemy_async, library_savepoint, resolve, run, run_async, run_sync

_NO_SAVEPOINT: Final = ("3B001", "25P01")
"""The SQLSTATEs with which releasing or rolling back a savepoint fails if its transaction has ended."""


def first_delivery(
    conn: Any, consumer: str, message_id: str | bytes | UUID, *, retention: timedelta = timedelta(days=30)
) -> FirstDelivery:
    """Return a context manager (`with` or `async with`) that gives True for a new message, False for a duplicate.

        with conn.transaction(), first_delivery(conn, "billing", message_id) as first:
            if first:
                conn.execute("update accounts set …")

    The id is recorded in the caller's transaction, and nothing is committed. Commit after the block, and then
    acknowledge the message. A duplicate waits for any open transaction that has recorded the same id.

    The block runs in a savepoint. If the block raises, the savepoint is rolled back together with the id. The savepoint
    is also rolled back for a duplicate, so a forgotten `if` changes no row twice.

    Args:
        conn: any connection that `publish` takes. Its role needs `relay_consumer`.
        consumer: the consumer's name, 1 to 255 characters. Each name gets each message once.
        message_id: 1 to 1024 characters, compared as text. Bytes, such as a Kafka header, are read as UTF-8.
        retention: the minimum time for which the id is kept.

    Raises:
        InvalidMessage: an argument is invalid, for example a `message_id` of None. The error names it.
        NoTransaction: on entering, if the connection is in autocommit mode outside a transaction.
        UsageError: the connection is not supported, or the transaction was ended inside the block.
    """
    params = {
        "consumer": checks.bounded_text(consumer, 255, "consumer"),
        "message_id": checks.bounded_text(_id_text(message_id), 1024, "message_id"),
        "retention": checks.retention_of(retention, "retention"),
    }
    return FirstDelivery(conn, SqlCall(statement("write/write/first_delivery"), params, returns_rows=True))


class FirstDelivery:
    """The context manager that `first_delivery` returns."""

    def __init__(self, conn: Any, record: SqlCall) -> None:
        self._conn = resolve(conn)
        self._record = record
        self._is_first = False
        self._savepoint: Any = None
        """The ORM's savepoint object. None with a plain driver, where SQL statements manage the savepoint."""

    def __bool__(self) -> NoReturn:
        raise UsageError("first_delivery() is a context manager: write `with first_delivery(…) as first: if first: …`")

    def __enter__(self) -> bool:
        return self._enter(self._conn)

    def __exit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        self._exit(self._conn, error)

    async def __aenter__(self) -> bool:
        if is_sqlalchemy_async(self._conn):
            return bool(await self._conn.run_sync(self._enter))
        rows = await run_async(self._conn, [_call("savepoint"), self._record])
        self._is_first = bool(rows[-1][0][0])
        return self._is_first

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        if is_sqlalchemy_async(self._conn):
            await self._conn.run_sync(self._exit, error)
            return
        with _ending_savepoint(error):
            await run_async(self._conn, self._end_savepoint_calls(error), require_transaction=False)

    def _enter(self, conn: Any) -> bool:
        run(conn, [], require_transaction=True, asynchronous=False)
        self._savepoint = library_savepoint(conn)
        if self._savepoint is None:
            self._is_first = bool(run_sync(conn, [_call("savepoint"), self._record])[-1][0][0])
            return self._is_first
        self._savepoint.__enter__()
        try:
            self._is_first = bool(run_sync(conn, [self._record])[0][0][0])
        except BaseException:
            self._savepoint.__exit__(*sys.exc_info())
            raise
        return self._is_first

    def _exit(self, conn: Any, error: BaseException | None) -> None:
        if self._savepoint is None:
            with _ending_savepoint(error):
                run_sync(conn, self._end_savepoint_calls(error), require_transaction=False)
        elif self._is_first and error is None:
            self._savepoint.__exit__(None, None, None)
        else:
            # Passing any exception to `__exit__` makes the ORM roll the savepoint back, without raising that exception.
            reason = error or Exception("a duplicate")
            self._savepoint.__exit__(type(reason), reason, reason.__traceback__)

    def _end_savepoint_calls(self, error: BaseException | None) -> list[SqlCall]:
        keep = self._is_first and error is None
        return [_call("release_savepoint")] if keep else [_call("rollback_to_savepoint"), _call("release_savepoint")]


@contextmanager
def _ending_savepoint(block_error: BaseException | None) -> Iterator[None]:
    """Wrap the statements that end the savepoint of `first_delivery`, and handle their errors.

    If the application's block raised `block_error`, errors of these statements are suppressed, so that they do not hide
    `block_error`. Otherwise they are raised, as `UsageError` if the block has ended the transaction.
    """
    try:
        yield
    except Exception as error:
        if block_error is not None:
            return
        if (getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)) in _NO_SAVEPOINT:
            raise UsageError("the transaction ended inside `with first_delivery(…)`: commit after the block") from error
        raise


def _call(name: str) -> SqlCall:
    return SqlCall(statement(f"write/write/{name}"), {}, returns_rows=False)


def _id_text(message_id: Any) -> Any:
    if isinstance(message_id, bytes):
        try:
            return message_id.decode()
        except UnicodeDecodeError:
            raise InvalidMessage("message_id: expected text, got bytes that are not UTF-8") from None
    return str(message_id) if isinstance(message_id, UUID) else message_id
