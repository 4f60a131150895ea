"""The write side: messages into the outbox, in the caller's own transaction.

Every function takes the connection that the transaction is open on: of psycopg, SQLAlchemy, Django, asyncpg or
psycopg2. Nothing is committed, and a role that may only INSERT can use them all. `apublish` and its like are for
asynchronous connections and return a coroutine. So does `publish` where it is given such a connection; but where its
type is not known, only `apublish` lets a type checker find a forgotten `await`.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any, Protocol, TypeAlias, TypedDict, TypeVar, Unpack, overload
from uuid import UUID

from relay.write.calls import Ids, write
from relay.write.messages import Event, Job, OnDuplicate, Row, many_rows, one_row

T = TypeVar("T")
Answer: TypeAlias = Coroutine[Any, Any, T]
Events: TypeAlias = Iterable[Event | Mapping[str, Any] | tuple[Any, ...]]
Jobs: TypeAlias = Iterable[Job | Mapping[str, Any] | tuple[Any, ...]]


class AsyncConnection(Protocol):
    """What type checkers know an asynchronous connection (or session, or cursor) by."""

    def execute(self, *args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]: ...


class _Fields(TypedDict, total=False):
    key: str | None
    headers: Mapping[str, Any] | None
    run_at: timedelta | datetime | None
    max_attempts: int | None
    sink: str | None
    expires_at: timedelta | datetime | None


class JobFields(_Fields, total=False):
    """What `enqueue` takes besides."""

    dedupe_key: str | None
    on_duplicate: OnDuplicate | None
    max_wait: timedelta | None


class EventFields(_Fields, total=False):
    """What `publish` takes besides."""

    message_id: UUID | str | None


class DedupedFields(EventFields, JobFields):
    """The same with a `dedupe_key`, of which there may be a live message already."""


@overload
def publish(
    conn: AsyncConnection, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[EventFields]
) -> Answer[UUID]: ...
@overload
def publish(
    conn: AsyncConnection, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[DedupedFields]
) -> Answer[UUID | None]: ...
@overload
def publish(
    conn: object, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[EventFields]
) -> UUID: ...
@overload
def publish(
    conn: object, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[DedupedFields]
) -> UUID | None: ...
def publish(conn: Any, kind: str, payload: Any, *, require_transaction: bool = True, **fields: Any) -> Any:
    """Write an event; return its message id, or None where a live message has its `dedupe_key` already.

    Args:
        conn: a connection, session or cursor whose transaction the message joins; for Django an alias, too.
        kind: what it is, 1 to 255 characters: `order.created`. The routes decide by it where the message goes.
        payload: anything that JSON can say; a `RawJson` goes out byte for byte; `bytes` are for what is not JSON.
        key: ordering key.
        headers: further facts for the consumer, JSON values by name.
        message_id: the idempotency key, the same on every copy that is ever sent. Default: a fresh one.
        run_at: not before then. A `timedelta` is added to the database's clock; a `datetime` must have a time zone.
        max_attempts: dead after so many. Default: as its sink says.
        dedupe_key: at most one live message of a sink has it, at most 1024 bytes.
        on_duplicate: with a `dedupe_key`: a delivery always follows this write, also if the live message is being sent.
            "keep": a message that waits stays. "replace": this one replaces it. "debounce": this one replaces it if it
            is not due yet; needs `run_at` and `max_wait`.
        max_wait: with "debounce": how long after the first write of a burst the message is due at the latest.
        expires_at: from then on it is not sent, and ends as expired. Written as `run_at` is.
        sink: skip the routes, send it there; several with commas between them: `"orders,audit"`.
        require_transaction: refuse a connection that would commit the message at once, and alone.

    Raises:
        InvalidMessage: a field that the database or a broker would refuse; named. Nothing was sent to the database.
        NoTransaction: the connection would commit at once.
        UsageError: not a connection that can be written through.
    """
    rows = one_row("publish", Event, {"kind": kind, "payload": payload, **fields})
    return write(conn, rows, _first, require_transaction=require_transaction)


@overload
def apublish(
    conn: Any, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[EventFields]
) -> Answer[UUID]: ...
@overload
def apublish(
    conn: Any, kind: str, payload: Any, *, require_transaction: bool = ..., **fields: Unpack[DedupedFields]
) -> Answer[UUID | None]: ...
def apublish(conn: Any, kind: str, payload: Any, *, require_transaction: bool = True, **fields: Any) -> Answer[Any]:
    """As `publish`, for an asynchronous connection. Raises what is wrong with a field before it is awaited."""
    rows = one_row("apublish", Event, {"kind": kind, "payload": payload, **fields})
    return _awaitable(conn, rows, _first, require_transaction)


@overload
def enqueue(
    conn: AsyncConnection, kind: str, args: Any, *, require_transaction: bool = ..., **fields: Unpack[JobFields]
) -> Answer[UUID | None]: ...
@overload
def enqueue(
    conn: object, kind: str, args: Any, *, require_transaction: bool = ..., **fields: Unpack[JobFields]
) -> UUID | None: ...
def enqueue(conn: Any, kind: str, args: Any, *, require_transaction: bool = True, **fields: Any) -> Any:
    """Write a job; return its message id, or None where a live message has its `dedupe_key` already.

    Args:
        args: the job's arguments: an array as it is, anything else as the only argument.

    The other arguments, and the errors, are those of `publish`; there is no `message_id`.
    """
    rows = one_row("enqueue", Job, {"kind": kind, "args": args, **fields})
    return write(conn, rows, _first, require_transaction=require_transaction)


def aenqueue(
    conn: Any, kind: str, args: Any, *, require_transaction: bool = True, **fields: Unpack[JobFields]
) -> Answer[UUID | None]:
    """As `enqueue`, for an asynchronous connection. Raises what is wrong with a field before it is awaited."""
    rows = one_row("aenqueue", Job, {"kind": kind, "args": args, **fields})
    return _awaitable(conn, rows, _first, require_transaction)


@overload
def publish_many(  # type: ignore[overload-overlap]
    conn: AsyncConnection, events: Events, *, require_transaction: bool = True
) -> Answer[Ids]: ...
@overload
def publish_many(conn: object, events: Events, *, require_transaction: bool = True) -> Ids: ...
def publish_many(conn: Any, events: Events, *, require_transaction: bool = True) -> Any:
    """Write many events, a thousand in a statement; return a message id each, in order, or None for a duplicate.

    Args:
        events: each an `Event`, a mapping of its fields or a tuple of them in order. All are checked before any
            is sent. With a `dedupe_key`, those with bytes or a `message_id` are a statement each.

    The errors are those of `publish`, with the event's position before the field: `events[3].payload`.
    """
    return write(conn, many_rows(events, Event, "events"), list, require_transaction=require_transaction)


def apublish_many(conn: Any, events: Events, *, require_transaction: bool = True) -> Answer[Ids]:
    """As `publish_many`, for an asynchronous connection."""
    return _awaitable(conn, many_rows(events, Event, "events"), list, require_transaction)


@overload
def enqueue_many(  # type: ignore[overload-overlap]
    conn: AsyncConnection, jobs: Jobs, *, require_transaction: bool = True
) -> Answer[Ids]: ...
@overload
def enqueue_many(conn: object, jobs: Jobs, *, require_transaction: bool = True) -> Ids: ...
def enqueue_many(conn: Any, jobs: Jobs, *, require_transaction: bool = True) -> Any:
    """Write many jobs, a thousand in a statement; return a message id each, in order, or None for a duplicate.

    Args:
        jobs: each a `Job`, a mapping of its fields or a tuple of them in order. All are checked before any
            is sent.

    The errors are those of `publish`, with the job's position before the field: `jobs[3].args`.
    """
    return write(conn, many_rows(jobs, Job, "jobs"), list, require_transaction=require_transaction)


def aenqueue_many(conn: Any, jobs: Jobs, *, require_transaction: bool = True) -> Answer[Ids]:
    """As `enqueue_many`, for an asynchronous connection."""
    return _awaitable(conn, many_rows(jobs, Job, "jobs"), list, require_transaction)


def _awaitable(conn: Any, rows: list[Row], answer: Callable[[Ids], T], require_transaction: bool) -> Answer[T]:
    made: Answer[T] = write(conn, rows, answer, require_transaction=require_transaction, asynchronous=True)
    return made


def _first(ids: Ids) -> Any:
    return ids[0]
