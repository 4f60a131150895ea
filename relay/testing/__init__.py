"""A pytest plug-in for applications: `pytest_plugins = ["relay.testing"]`, and a fixture `outbox_connection`.

The plug-in uses the application's connection, so it sees the messages of a transaction that the test rolls back.

PYTEST_DONT_REWRITE keeps pytest from warning if a test imports `Outbox` before it names the plug-in.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from importlib.util import find_spec
from inspect import isawaitable, iscoroutine
from os import PathLike
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast
from uuid import UUID

from relay.basics.statements import statement
from relay.errors import UsageError
from relay.jobs import JobFunction, Message
from relay.write.connections import Rows, SqlCall, is_django, run
from sinks.basics.patterns import matches

try:
    from sinks.base import read_headers
except ImportError:  # The plug-in must also work if no extra is installed.
    from json import loads as read_headers  # type: ignore[assignment]

if TYPE_CHECKING:
    from relay.testing.handlers import Host


Kind = str | JobFunction[..., Any]
"""A pattern of kinds, or a function with `@job`."""

type _Query = Callable[[SqlCall], Awaitable[Rows]]
"""A function that runs a statement, either for the synchronous methods or for the async methods."""


_IMPORTED_AT: Final = time.monotonic()
_LATENCY_S: Final = 0.25
"""The time that a statement may take to reach the database, whose clock dates the messages."""


class _OutboxRow(NamedTuple):
    """A row of the outbox."""

    message: Message
    sink: str
    is_due: bool
    has_dedupe_key: bool


class Outbox:
    """The outbox as one connection sees it. A `kind` argument is a function with `@job`, or a text in which * matches
    any characters and ? matches one.

    Messages that are older than the test run are ignored, because they may be real.

    Args:
        conn: a connection that `publish` takes. Its role needs `relay_worker`. With an asynchronous connection, use
            `apublished`, `adrain` and `arun_jobs`.

    Raises:
        UsageError: from any method, if `conn` is not such a connection. From `drain` and `run_jobs`, if a relay is
            running on the database.
    """

    def __init__(self, conn: Any) -> None:
        self._conn = conn
        self._failures: list[Callable[[str], bool]] = []

    def published(self, kind: Kind = "*", *, key: str | None = None, sink: str | None = None) -> list[Message]:
        """Return the undelivered messages that match all filters, oldest first, including scheduled ones. A message
        that is routed to several sinks appears once for each.
        """
        return _run_without_loop(_published(self._query, kind, key, sink))

    async def apublished(self, kind: Kind = "*", *, key: str | None = None, sink: str | None = None) -> list[Message]:
        """The form of `published` for an async test."""
        return await _published(self._aquery, kind, key, sink)

    def fail(self, kind: Kind = "*", *, times: int = 1) -> None:
        """Make the next `times` deliveries of this kind by `drain` or `run_jobs` fail, without a call of its handler.
        The message stays in the outbox with one more failed attempt. The same call of `drain` or `run_jobs` then skips
        later messages with the same key.
        """
        self._failures += [_kind_filter(kind)] * times

    def drain(self, handler: Callable[[Message], Any] | None = None, *, scheduled: bool = False) -> list[Message]:
        """Pass each due message to `handler` instead of its sink, and delete it from the outbox. That includes messages
        that the handler writes. Return the delivered messages.

        Args:
            handler: a function or coroutine function that takes one message. If the handler raises, the exception
                propagates, and the message stays in the outbox.
            scheduled: also deliver messages that are not due yet.
        """

        async def deliver(message: Message, _: str) -> None:
            result = handler(message) if handler else None
            if iscoroutine(result):
                try:
                    _refuse_running_loop("drain")
                    _run_to_end(result, self._conn)
                finally:
                    result.close()

        return _run_without_loop(self._drain(self._query, deliver, lambda *_: True, scheduled=scheduled))

    async def adrain(
        self, handler: Callable[[Message], Any] | None = None, *, scheduled: bool = False
    ) -> list[Message]:
        """The form of `drain` for an async test. A coroutine function runs on the test's event loop."""

        async def deliver(message: Message, _: str) -> None:
            if handler is None:
                return
            result = await self._in_thread(handler, message)
            if isawaitable(result):
                await result

        return await self._drain(self._aquery, deliver, lambda *_: True, scheduled=scheduled)

    def run_jobs(
        self,
        config: str | PathLike[str] | None = None,
        *,
        kind: Kind = "*",
        scheduled: bool = False,
        hooks: bool = True,
    ) -> list[Message]:
        """Like `drain`, but run each message with the job or handler that the application's configuration gives it.
        A message stays in the outbox if no local sink would run it. Synchronous jobs run in the test's thread, and
        async jobs on a new event loop.

        Args:
            config: the file. Default: `RELAY_CONFIG`, or else `./relay.toml`. Its routes need not have been applied.
            kind: run only these messages.
            hooks: call `on_start` first, and `on_stop` last. Turn this off if the test has started the application.

        Raises:
            UsageError: a message has no route, queue or handler, or a module cannot be imported.
        """
        from relay.testing.handlers import in_this_thread

        _refuse_running_loop("run_jobs")
        if is_django(self._conn):
            from asgiref.sync import async_to_sync

            # With `async_to_sync`, the queries of async jobs run in this thread, which has the test's transaction.
            messages: list[Message] = async_to_sync(self.arun_jobs)(config, kind=kind, scheduled=scheduled, hooks=hooks)
            return messages
        with in_this_thread() as host:
            return _run_without_loop(self._run_jobs(self._query, host, config, kind, scheduled=scheduled, hooks=hooks))

    async def arun_jobs(
        self,
        config: str | PathLike[str] | None = None,
        *,
        kind: Kind = "*",
        scheduled: bool = False,
        hooks: bool = False,
    ) -> list[Message]:
        """The form of `run_jobs` for an async test. Async jobs run on the test's event loop, where they can use the
        pool that the application has already opened. That is why `hooks` is off by default. Synchronous jobs run in a
        thread.
        """
        from relay.testing.handlers import beside_this_loop

        host = beside_this_loop(self._in_thread)
        return await self._run_jobs(self._aquery, host, config, kind, scheduled=scheduled, hooks=hooks)

    async def _run_jobs(
        self, query: _Query, host: Host, config: str | PathLike[str] | None, kind: Kind, *, scheduled: bool, hooks: bool
    ) -> list[Message]:
        from relay.testing.handlers import local_sinks

        matches_kind = _kind_filter(kind)
        async with local_sinks(config, host, hooks=hooks) as sinks:

            def should_deliver(message: Message, sink: str) -> bool:
                return matches_kind(message.kind) and bool(sinks.sinks_for(message, sink))

            return await self._drain(query, sinks.run, should_deliver, scheduled=scheduled)

    async def _drain(
        self,
        query: _Query,
        deliver: Callable[[Message, str], Awaitable[None]],
        should_deliver: Callable[[Message, str], bool],
        *,
        scheduled: bool,
    ) -> list[Message]:
        """Deliver until no new message is left. Both callbacks take a message and the name of its sink."""
        if await query(SqlCall(statement("testing/testing/live_relay"), {}, returns_rows=True)):
            raise UsageError("a relay is running on this database, so its messages may be real: use a test database")
        delivered: list[Message] = []
        seen_ids: set[int] = set()
        stuck_keys: set[tuple[str, str | None]] = set()
        while True:
            new_rows = [row for row in await _read_outbox(query) if row.message.id not in seen_ids]
            rows = [row for row in new_rows if row.is_due or scheduled]
            if not rows:
                return delivered
            for message, sink, _, has_dedupe_key in rows:
                seen_ids.add(message.id)
                is_stuck = message.key is not None and (sink, message.key) in stuck_keys
                if is_stuck or not should_deliver(message, sink):
                    continue
                failure = next((matches_kind for matches_kind in self._failures if matches_kind(message.kind)), None)
                if failure:
                    self._failures.remove(failure)
                    stuck_keys.add((sink, message.key))
                else:
                    async with _as_claimed(query, message) if has_dedupe_key else nullcontext():
                        await deliver(message, sink)
                    delivered.append(message)
                await _record(query, "failed" if failure else "delivered", message)

    async def _query(self, call: SqlCall) -> Rows:
        """Run a statement for a plain method, without ever suspending."""
        rows = run(self._conn, [call], require_transaction=False)
        if iscoroutine(rows):
            rows.close()
            raise UsageError("this connection is asynchronous: await outbox.apublished(), adrain() or arun_jobs()")
        return cast(list[Rows], rows)[0]

    async def _aquery(self, call: SqlCall) -> Rows:
        # Django refuses queries on the event loop. Other libraries stay in this thread, because their sessions may be
        # thread-local.
        asynchronous = True if is_django(self._conn) else None
        rows = run(self._conn, [call], require_transaction=False, asynchronous=asynchronous)
        return cast(list[Rows], await rows if iscoroutine(rows) else rows)[0]

    async def _in_thread(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a plain function off the event loop. With Django, only one thread has the test's transaction."""
        if is_django(self._conn):
            from asgiref.sync import sync_to_async

            # The lambda is needed because `sync_to_async` refuses a coroutine function.
            return await sync_to_async(lambda: function(*arguments))()
        return await asyncio.to_thread(function, *arguments)


def _kind_filter(kind: Kind) -> Callable[[str], bool]:
    if isinstance(kind, JobFunction):
        return lambda message_kind: message_kind == kind.kind
    if isinstance(kind, str):
        return lambda message_kind: matches(kind, message_kind)
    raise UsageError(f"kind: expected a text or a function with @job, got {type(kind).__name__}")


async def _record(query: _Query, step: str, message: Message) -> None:
    await query(SqlCall(statement(f"testing/testing/{step}"), {"id": message.id}, returns_rows=False))


@asynccontextmanager
async def _as_claimed(query: _Query, message: Message) -> AsyncIterator[None]:
    """While a message is being delivered, a new one with its `dedupe_key` is no duplicate."""
    await _record(query, "started", message)
    try:
        yield
    except BaseException:
        with suppress(Exception):  # The handler may have aborted the transaction, and its own error says more.
            await _record(query, "interrupted", message)
        raise


async def _published(query: _Query, kind: Kind, key: str | None, sink: str | None) -> list[Message]:
    matches_kind = _kind_filter(kind)
    return [
        message
        for message, message_sink, *_ in await _read_outbox(query)
        if matches_kind(message.kind) and key in (None, message.key) and sink in (None, message_sink)
    ]


def _run_age_s(clock: Callable[[], float] = time.monotonic) -> float:
    """Return the age of the test run. The default argument keeps the real clock when a test freezes the time."""
    return clock() - _IMPORTED_AT + _LATENCY_S


async def _read_outbox(query: _Query) -> list[_OutboxRow]:
    outbox_rows = []
    rows = await query(SqlCall(statement("testing/testing/messages"), {"age_s": _run_age_s()}, returns_rows=True))
    for row_id, sink, kind, key, payload, body, headers, message_id, attempts, created_us, *flags in rows:
        body = None if body is None else bytes(body)
        row: Any = SimpleNamespace(
            id=row_id,
            kind=kind,
            key=key,
            body=body,
            data=body if payload is None else payload.encode(),
            headers=read_headers(headers),
            message_id=UUID(message_id),
            attempts=attempts + 1,
            created_us=created_us,
        )
        outbox_rows.append(_OutboxRow(Message(row), sink, *flags))
    return outbox_rows


def _run_without_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Return the result of a coroutine that never suspends. This lets the plain and the async methods share code."""
    try:
        work.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a plain method has waited for an event loop")


def _run_to_end(work: Coroutine[Any, Any, Any], conn: Any) -> None:
    """Run a coroutine on a new event loop. Django's queries run in this thread, so they see the test's rows."""
    if is_django(conn):
        from asgiref.sync import async_to_sync

        async_to_sync(asyncio.wait_for)(work, None)
    else:
        asyncio.run(work)


def _refuse_running_loop(method: str) -> None:
    with suppress(RuntimeError):
        asyncio.get_running_loop()
        raise UsageError(f"{method}() needs an event loop of its own: in an async test, await outbox.a{method}()")


if find_spec("pytest"):  # Tests with `unittest` use `Outbox` too.
    import pytest

    @pytest.fixture
    def outbox(outbox_connection: Any) -> Outbox:
        """Return the outbox as the connection of your fixture `outbox_connection` sees it."""
        return Outbox(outbox_connection)
