"""The audit log, `relay.audit`: who changed what, and why.

A command wraps its work in `acting`. Code inside that block calls `record` in the transaction of each change.
"""

import getpass
import json
import os
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import datetime, timedelta
from typing import Any, LiteralString, NamedTuple
from uuid import UUID, uuid4

from psycopg import Connection

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.database.decoding import Unreadable, headers_of, time_of
from sinks.quantities import format_duration

_action: ContextVar[Mapping[str, Any] | None] = ContextVar("action", default=None)


class AuditRun(NamedTuple):
    """One run of a command that changed something, as the audit log has it.

    `role` is the database role, `filter` has the command's arguments and options, and `changed` is the number of
    changed items.
    """

    at: datetime
    role: str
    os_user: str
    host: str
    command: str
    filter: Mapping[str, Any]
    changed: int
    reason: str | None


@contextmanager
def acting(
    command: str,
    options: Mapping[str, Any],
    reason: str | None = None,
    *,
    run: UUID | None = None,
    user: str | None = None,
) -> Iterator[None]:
    """Set the command, user and reason under which `record` logs changes inside the block. It logs nothing itself.

    Args:
        options: the command's arguments and options. The table's trigger `hide_values` hides those that select by
            a message's content. The others must hold no payload and no secret.
        reason: the operator's explanation, from `--reason`.
        run: the id that groups the block's audit rows into one run; default: a random one.
        user: the acting user; default: the user of the operating system.
    """
    text = json.dumps(options, default=_option_text, ensure_ascii=False)
    token = _action.set(
        {"run": run or uuid4(), "command": command, "filter": text, "reason": reason, "os_user": user or os_user()}
    )
    try:
        yield
    finally:
        _action.reset(token)


def record(conn: Connection[Any], changed: int, **details: Any) -> None:
    """Write an audit row, in the transaction of `conn`, which says that the command changed `changed` items.

    Does nothing if `changed` is 0, or outside an `acting` block, which names the command.

    Args:
        details: further metadata to store with the command's options. It must contain no secret.
    """
    action = _action.get()
    if changed and action:
        row = {**action, "host": socket.gethostname(), "changed": changed}
        if details:
            row["filter"] = json.dumps(json.loads(row["filter"]) | details, ensure_ascii=False)
        conn.execute(statement("admin/audit/record"), row)


def change(database: Database, sql: LiteralString, params: dict[str, Any]) -> list[tuple[Any, ...]]:
    """Run `sql`, which returns one row for each item that it changes, and return the rows.

    Their number is written to the audit log in the same transaction.
    """
    with database.transaction() as conn:
        rows = conn.execute(sql, params, binary=True).fetchall()
        record(conn, len(rows))
    return rows


def acting_user() -> str:
    """Return the user of the current `acting` block, or else of the operating system."""
    action = _action.get() or {}
    return str(action.get("os_user") or os_user())


def os_user() -> str:
    """Return the operating system's user name, or the user id if it has no name, as in many containers."""
    try:
        return getpass.getuser()
    except OSError, KeyError:
        return str(os.getuid())


def runs(database: Database, *, since: str | None, limit: int) -> list[AuditRun]:
    """Return up to `limit` command runs from the audit log, newest first.

    `since` is the earliest time, as timestamp text. None means no bound.
    """
    rows = database.query(statement("admin/audit/runs"), {"since": since, "runs": limit})
    return [
        AuditRun(time_of(ran_at), role, user, host, command, _parse_filter(options), int(changed), reason)
        for ran_at, role, user, host, command, options, changed, reason in rows
    ]


def _option_text(value: object) -> str:
    """Return an option's value as text that the option accepts again."""
    return format_duration(value.total_seconds()) if isinstance(value, timedelta) else str(value)


def _parse_filter(text: str) -> Mapping[str, Any]:
    """Parse the JSON in an audit row's `filter`. If it is unreadable, return its start under the key `unreadable`.

    A worker may have written any JSON, and one bad row must not hide the others.
    """
    try:
        return headers_of(text.encode())
    except Unreadable:
        return {"unreadable": text[:200]}
