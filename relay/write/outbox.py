"""Write messages to the outbox in the caller's transaction.

Every function takes a connection of psycopg, SQLAlchemy, Django, asyncpg or psycopg2 with an open transaction. Nothing
is committed, and the INSERT privilege is enough. The functions with the prefix "a" take asynchronous connections and
return a coroutine. `publish` also returns a coroutine for such a connection. But if the connection's type is unknown,
only `apublish` lets a type checker find a forgotten `await`.
"""

from collections.abc import Callable, Coroutine, Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any, Protocol, TypedDict, Unpack, overload
from uuid import UUID

from relay.write.calls import Ids, write
from relay.write.messages import Event, Job, NewRow, OnDuplicate, Priority, many_rows, one_row

type Pending[T] = Coroutine[Any, Any, T]
type Events = Iterable[Event | Mapping[str, Any] | tuple[Any, ...]]
type Jobs = Iterable[Job | Mapping[str, Any] | tuple[Any, ...]]


class AsyncConnection(Protocol):
    """The protocol by which type checkers recognize an asynchronous connection, session or cursor."""

    def execute(self, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]: ...


class _Fields(TypedDict, total=False):
    key: str | None
    headers: Mapping[str, Any] | None
    run_at: timedelta | datetime | None
    max_attempts: int | None
    sink: str | None
    expires_at: timedelta | datetime | None
    priority: Priority | None


class JobFields(_Fields, total=False):
    """The keyword arguments of `enqueue`."""

    dedupe_key: str | None
    on_duplicate: OnDuplicate | None
    max_wait: timedelta | None


class EventFields(_Fields, total=False):
    """The keyword arguments of `publish` without a `dedupe_key`: the result is always an id."""

    message_id: UUID | str | None


class DedupedFields(EventFields, JobFields):
    """The keyword arguments of `publish` with a `dedupe_key`: the result is None for a duplicate."""


@overload
def publish(
    conn: AsyncConnection, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[EventFields]
) -> Pending[UUID]: ...
@overload
def publish(
    conn: AsyncConnection, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[DedupedFields]
) -> Pending[UUID | None]: ...
@overload
def publish(
    conn: object, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[EventFields]
) -> UUID: ...
@overload
def publish(
    conn: object, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[DedupedFields]
) -> UUID | None: ...
def publish(conn: Any, kind: str, payload: Any, *, require_transaction: bool = True, **fields: Any) -> Any:
    """Write an event to the outbox; return its message id, or None if it is dropped as a duplicate (`dedupe_key`).

    The message joins the open transaction of psycopg, psycopg2, asyncpg, SQLAlchemy or Django. Nothing is committed.

    With SQLAlchemy, pass the session or its `Connection`, never the driver's connection inside them. SQLAlchemy does
    not see statements there, and may roll them back. For `zope.sqlalchemy`, a message marks the session as changed.

    A session with several engines (`binds`, `get_bind`, sharding, bind keys) has one transaction for each engine. The
    message goes to the connection on which the session has written, or is about to flush. If the session has no
    changes, the message goes to the bind that `get_bind` returns for an `INSERT`. Changes in a database without the
    schema `relay` do not count for this choice, and do not commit together with the message.

    If changes and messages would be on different connections, this function or `session.commit()` raises `UsageError`,
    unless the session uses two-phase commit. To avoid that, add your objects before you publish, or pass
    `session.connection(bind_arguments={"mapper": Order})`.

    Args:
        conn: a connection, session, cursor or Django database alias. The message joins its transaction.
        kind: the event's type, 1 to 255 characters: `order.created`. Routes match it to choose the sinks.
        payload: any JSON value. A `RawJson` is delivered byte for byte. Use `bytes` for data that is not JSON.
            Integers keep all their digits. For `UUID`, `datetime` and `Decimal`, see `set_json_default`.
        key: the entity that the message is about; used for ordering and partitioning.
        headers: metadata for the consumer, as JSON values by name.
        message_id: the idempotency key, the same on every copy that is ever sent. Default: a random UUID.
        run_at: the earliest delivery. A `timedelta` is added to the database's clock; a `datetime` needs a time zone.
        max_attempts: the number of failed attempts after which the message is dead. Default: the sink's.
        dedupe_key: up to 1024 bytes. The message is dropped if an earlier one of its kind and sink has this key, and
            will be sent after your commit.
        on_duplicate: merge the message with a waiting one of any kind instead. "keep" keeps the older message, and
            "replace" replaces it. "debounce" replaces the older message if that is not due yet, and needs `run_at` and
            `max_wait`. With all three values, the new message is also sent if the older message is already being sent.
        max_wait: for "debounce", the longest time between the first write of a burst and the message becoming due.
        expires_at: the time from which the message is no longer sent, in the same forms as `run_at`.
        priority: "urgent", "high", "normal" (the default) or "low". In a backlog, higher priorities are sent first.
        sink: the sink to use instead of the routes, or several joined by commas: `"orders,audit"`.
        require_transaction: refuse a connection that would commit the message at once, without your other changes.

    Raises:
        InvalidMessage: a field is invalid. The error names it, and no statement was run.
        NoTransaction: the connection would commit at once.
        UsageError: `conn` is not a supported connection, or is a session that writes on several connections.
    """
    rows = one_row("publish", Event, {"kind": kind, "payload": payload, **fields})
    return write(conn, rows, _first_id, require_transaction=require_transaction)


@overload
def apublish(
    conn: Any, kind: str, payload: Any, *, require_transaction: bool | None = ..., **fields: Unpack[EventFields]
) -> Pending[UUID]: ...
@overload
def apublish(
    conn: Any, kind: str, payload: Any, *, require_transaction: bool | None = ..., **fields: Unpack[DedupedFields]
) -> Pending[UUID | None]: ...
def apublish(
    conn: Any, kind: str, payload: Any, *, require_transaction: bool | None = None, **fields: Any
) -> Pending[Any]:
    """The form of `publish` for an asynchronous connection. An invalid field raises before the `await`.

    This function also accepts Django's connection. In that case, no transaction is required by default, because Django
    has no transactions for async code.

    If you forget to await an asynchronous write, the message is not written, and "`await` is missing" is printed. Your
    data does not commit either: a psycopg or asyncpg connection is closed, and a SQLAlchemy session refuses to commit.
    """
    rows = one_row("apublish", Event, {"kind": kind, "payload": payload, **fields})
    return _awaitable(conn, rows, _first_id, require_transaction)


@overload
def enqueue(
    conn: AsyncConnection, kind: str, args: Any, *, require_transaction: bool = ..., **fields: Unpack[JobFields]
) -> Pending[UUID | None]: ...
@overload
def enqueue(
    conn: object, kind: str, args: Any, *, require_transaction: bool = ..., **fields: Unpack[JobFields]
) -> UUID | None: ...
def enqueue(conn: Any, kind: str, args: Any, *, require_transaction: bool = True, **fields: Any) -> Any:
    """Write a job to the outbox; return its message id, or None if it is dropped as a duplicate (`dedupe_key`).

    Args:
        args: the job's arguments. An array is the argument list, and any other value becomes the only argument.

    The other arguments, and the errors, are those of `publish`; there is no `message_id`.
    """
    rows = one_row("enqueue", Job, {"kind": kind, "args": args, **fields})
    return write(conn, rows, _first_id, require_transaction=require_transaction)


def aenqueue(
    conn: Any, kind: str, args: Any, *, require_transaction: bool | None = None, **fields: Unpack[JobFields]
) -> Pending[UUID | None]:
    """The form of `enqueue` for an asynchronous connection. An invalid field raises before the `await`."""
    rows = one_row("aenqueue", Job, {"kind": kind, "args": args, **fields})
    return _awaitable(conn, rows, _first_id, require_transaction)


@overload
def publish_many(  # type: ignore[overload-overlap]
    conn: AsyncConnection, events: Events, *, require_transaction: bool = True
) -> Pending[Ids]: ...
@overload
def publish_many(conn: object, events: Events, *, require_transaction: bool = True) -> Ids: ...
def publish_many(conn: Any, events: Events, *, require_transaction: bool = True) -> Any:
    """Write many events, up to 1,000 per statement; return their message ids in order, with None for each duplicate.

    Args:
        events: each event is an `Event`, a mapping of its fields, or a tuple of its fields in order. All events are
            validated before any is written. If events have a `dedupe_key` together with bytes, a `message_id` or a
            `priority`, each event needs its own statement.

    The errors are those of `publish`, with the event's position before the field: `events[3].payload`.
    """
    return write(conn, many_rows(events, Event, "events"), list, require_transaction=require_transaction)


def apublish_many(conn: Any, events: Events, *, require_transaction: bool | None = None) -> Pending[Ids]:
    """The form of `publish_many` for an asynchronous connection."""
    return _awaitable(conn, many_rows(events, Event, "events"), list, require_transaction)


@overload
def enqueue_many(  # type: ignore[overload-overlap]
    conn: AsyncConnection, jobs: Jobs, *, require_transaction: bool = True
) -> Pending[Ids]: ...
@overload
def enqueue_many(conn: object, jobs: Jobs, *, require_transaction: bool = True) -> Ids: ...
def enqueue_many(conn: Any, jobs: Jobs, *, require_transaction: bool = True) -> Any:
    """Write many jobs, up to 1,000 per statement; return their message ids in order, with None for each duplicate.

    Args:
        jobs: each job is a `Job`, a mapping of its fields, or a tuple of its fields in order. All jobs are validated
            before any is written.

    The errors are those of `publish`, with the job's position before the field: `jobs[3].args`.
    """
    return write(conn, many_rows(jobs, Job, "jobs"), list, require_transaction=require_transaction)


def aenqueue_many(conn: Any, jobs: Jobs, *, require_transaction: bool | None = None) -> Pending[Ids]:
    """The form of `enqueue_many` for an asynchronous connection."""
    return _awaitable(conn, many_rows(jobs, Job, "jobs"), list, require_transaction)


def _awaitable[T](
    conn: Any, rows: list[NewRow], convert: Callable[[Ids], T], require_transaction: bool | None
) -> Pending[T]:
    pending: Pending[T] = write(conn, rows, convert, require_transaction=require_transaction, asynchronous=True)
    return pending


def _first_id(ids: Ids) -> Any:
    return ids[0]
