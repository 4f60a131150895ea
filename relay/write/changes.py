"""Cancel or reschedule a message that still waits, in the caller's own transaction. Connections as in `outbox.py`."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from relay.errors import InvalidMessage
from relay.statements import statement
from relay.write import checks
from relay.write.calls import Awaited
from relay.write.connections import Call, Rows, run
from relay.write.outbox import Answer


def cancel(conn: Any, dedupe_key: str, *, sink: str | None = None, require_transaction: bool = True) -> bool:
    """Delete the live messages with this `dedupe_key`, all or none; return whether it was still time.

    After True no relay sends them, unless the transaction is rolled back. False: there is none, or it is too late. One
    is claimed, the broker may have it, or another sink has had its copy. The transaction must be READ COMMITTED.

    Args:
        conn: as of `publish`, but not an asynchronous one: see `acancel`.
        sink: only the message of this sink.
        require_transaction: refuse a connection that would commit at once.

    Raises:
        InvalidMessage: an argument is not what it should be; named.
        NoTransaction, UsageError: as `publish`.
    """
    return bool(_ask(conn, _call("cancel", dedupe_key, sink), require_transaction, asynchronous=False))


def acancel(conn: Any, dedupe_key: str, *, sink: str | None = None, require_transaction: bool = True) -> Answer[bool]:
    """As `cancel`, for an asynchronous connection."""
    answer: Answer[bool] = _ask(conn, _call("cancel", dedupe_key, sink), require_transaction, asynchronous=True)
    return answer


def reschedule(
    conn: Any,
    dedupe_key: str,
    run_at: timedelta | datetime | None,
    *,
    sink: str | None = None,
    require_transaction: bool = True,
) -> bool:
    """As `cancel`, but the messages get another `run_at`, written as for `publish`; None: now."""
    return bool(_ask(conn, _call("reschedule", dedupe_key, sink, run_at), require_transaction, asynchronous=False))


def areschedule(
    conn: Any,
    dedupe_key: str,
    run_at: timedelta | datetime | None,
    *,
    sink: str | None = None,
    require_transaction: bool = True,
) -> Answer[bool]:
    """As `reschedule`, for an asynchronous connection."""
    call = _call("reschedule", dedupe_key, sink, run_at)
    answer: Answer[bool] = _ask(conn, call, require_transaction, asynchronous=True)
    return answer


def _call(function: str, dedupe_key: Any, sink: Any, run_at: Any = None) -> Call:
    key, name = checks.dedupe_key_of(dedupe_key, "dedupe_key"), checks.sink_of(sink, "sink")
    if key is None:
        raise InvalidMessage("dedupe_key: expected text, got None")
    if name and "," in name:
        raise InvalidMessage("sink: expected the name of one sink, got several; leave it out for all sinks")
    at, delay = checks.time_of(run_at, "run_at")
    params = {"dedupe_key": key, "sink": name, "run_at": at, "delay": delay}
    return Call(statement(f"write/{function}"), params, answers=True)


def _ask(conn: Any, call: Call, require_transaction: bool, *, asynchronous: bool) -> Any:
    done = run(conn, [call], require_transaction=require_transaction, asynchronous=asynchronous)
    return _was_time(done) if isinstance(done, list) else Awaited(conn, done, _was_time)


def _was_time(answers: list[Rows]) -> bool:
    return bool(answers[0][0][0])
