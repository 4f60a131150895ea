"""Cancel or reschedule an undelivered message in the caller's transaction."""

from datetime import datetime, timedelta
from typing import Any

from relay.basics.statements import statement
from relay.errors import InvalidMessage
from relay.write import checks
from relay.write.calls import MustAwait
from relay.write.connections import Rows, SqlCall, run
from relay.write.outbox import Pending


def cancel(
    conn: Any, dedupe_key: str, *, sink: str | None = None, kind: str | None = None, require_transaction: bool = True
) -> bool:
    """Delete the pending messages with this `dedupe_key`, either all or none. Return True if they were deleted.

    If the result is True, no relay will send the messages, unless the transaction is rolled back. False means that no
    message matches, or that a matching message is claimed, may have reached the broker, or was delivered to another
    sink. The transaction's isolation level must be READ COMMITTED.

    Args:
        conn: a synchronous connection that `publish` takes. For an asynchronous one, use `acancel`.
        sink: cancel only this sink's copy.
        kind: cancel only the messages of this kind, if several jobs have the key: `kind=send_reminder.kind`.
        require_transaction: refuse a connection that would commit at once.

    Raises:
        InvalidMessage: an argument is invalid. The error names it.
        NoTransaction, UsageError: see `publish`.
    """
    return bool(_run(conn, _call("cancel", dedupe_key, sink, kind), require_transaction, asynchronous=False))


def acancel(
    conn: Any,
    dedupe_key: str,
    *,
    sink: str | None = None,
    kind: str | None = None,
    require_transaction: bool | None = None,
) -> Pending[bool]:
    """The form of `cancel` for an asynchronous connection."""
    pending: Pending[bool] = _run(conn, _call("cancel", dedupe_key, sink, kind), require_transaction, asynchronous=True)
    return pending


def reschedule(
    conn: Any,
    dedupe_key: str,
    run_at: timedelta | datetime | None,
    *,
    sink: str | None = None,
    kind: str | None = None,
    require_transaction: bool = True,
) -> bool:
    """Give the pending messages with this `dedupe_key` a new `run_at`; return True if they were changed.

    `run_at` is a delay, a time with a time zone, or None for now. The result is False if no message matches, or if a
    matching message is claimed, may have reached the broker, or was delivered to another sink. Expired messages are not
    changed. The other arguments and the errors are the same as for `cancel`.
    """
    return bool(
        _run(conn, _call("reschedule", dedupe_key, sink, kind, run_at), require_transaction, asynchronous=False)
    )


def areschedule(
    conn: Any,
    dedupe_key: str,
    run_at: timedelta | datetime | None,
    *,
    sink: str | None = None,
    kind: str | None = None,
    require_transaction: bool | None = None,
) -> Pending[bool]:
    """The form of `reschedule` for an asynchronous connection."""
    call = _call("reschedule", dedupe_key, sink, kind, run_at)
    pending: Pending[bool] = _run(conn, call, require_transaction, asynchronous=True)
    return pending


def _call(function: str, dedupe_key: Any, sink: Any, kind: Any, run_at: Any = None) -> SqlCall:
    key = checks.dedupe_key_of(dedupe_key, "dedupe_key")
    sink_name = checks.sink_of(sink, "sink")
    if key is None:
        raise InvalidMessage("dedupe_key: expected text, got None")
    if sink_name and "," in sink_name:
        raise InvalidMessage("sink: expected the name of one sink, got several; leave it out for all sinks")
    timestamp, delay = checks.time_of(run_at, "run_at")
    params = {"dedupe_key": key, "sink": sink_name, "run_at": timestamp, "delay": delay}
    if kind is not None:
        function = f"{function}_kind"
        params["kind"] = checks.bounded_text(kind, 255, "kind")
    return SqlCall(statement(f"write/write/{function}"), params, returns_rows=True)


def _run(conn: Any, call: SqlCall, require_transaction: bool | None, *, asynchronous: bool) -> Any:
    execution = run(conn, [call], require_transaction=require_transaction, asynchronous=asynchronous)
    return _was_changed(execution) if isinstance(execution, list) else MustAwait(conn, execution, _was_changed)


def _was_changed(results: list[Rows]) -> bool:
    return bool(results[0][0][0])
