"""A pytest plug-in for applications: `pytest_plugins = ["relay.testing"]`, and a fixture `outbox_connection`.

It works through the application's own connection, so it sees messages of a transaction that the test rolls back.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from importlib.util import find_spec
from inspect import iscoroutine
from os import PathLike
from types import SimpleNamespace
from typing import Any
from uuid import UUID

from relay.statements import statement
from relay.write.connections import Call, Rows, run_sync
from sinks.local import Message
from sinks.patterns import matches

try:
    from sinks.base import read_headers
except ImportError:  # An application needs no extra.
    from json import loads as read_headers  # type: ignore[assignment]

_BySink = Callable[[Message, str], Any]
"""A function of a message and its sink's name."""


class Outbox:
    """The outbox as one connection sees it. In a `kind` argument, * matches any characters and ? matches one.

    Args:
        conn: a synchronous connection that `publish` takes. Its role needs `relay_worker`.

    Raises:
        UsageError: from `published`, `drain` and `run_jobs`, if `conn` is not such a connection.
    """

    def __init__(self, conn: Any) -> None:
        self._conn = conn
        self._failures: list[str] = []

    def published(self, kind: str = "*", *, key: str | None = None, sink: str | None = None) -> list[Message]:
        """Return the undelivered messages that match all filters, oldest first, including scheduled ones. A message
        that is routed to several sinks appears once for each.
        """
        return [
            message
            for message, its_sink, _ in self._messages()
            if matches(kind, message.kind) and key in (None, message.key) and sink in (None, its_sink)
        ]

    def fail(self, kind: str = "*", *, times: int = 1) -> None:
        """Make the next `times` deliveries of this kind by `drain` fail, without a call of its handler. The message
        stays in the outbox with one more attempt, and that `drain` skips the later ones of its key.
        """
        self._failures += [kind] * times

    def drain(self, handler: Callable[[Message], Any] | None = None, *, scheduled: bool = False) -> list[Message]:
        """Pass each due message to `handler` instead of its sink, and delete it from the outbox. That includes messages
        that the handler writes. Return the delivered messages.

        Args:
            handler: a function or coroutine function of one message. Its exception is passed on, and the message stays.
            scheduled: also deliver messages before their time.
        """
        return self._drain(lambda message, _: handler and handler(message), lambda *_: True, scheduled=scheduled)

    def run_jobs(self, config: str | PathLike[str] | None = None, *, scheduled: bool = False) -> list[Message]:
        """Like `drain`, but run each message with the job or handler that the application's configuration gives it.
        Messages that no local sink runs stay. `on_start` is called first, and `on_stop` last.

        Args:
            config: the file. Default: `RELAY_CONFIG`, or else `./relay.toml`. Its routes need not have been applied.

        Raises:
            UsageError: a message has no route or no handler, or a module cannot be imported.
        """
        from relay.testing_jobs import local_sinks

        with local_sinks(config) as sinks:
            return self._drain(sinks.run, sinks.takers, scheduled=scheduled)

    def _drain(self, handler: _BySink, takes: _BySink, *, scheduled: bool) -> list[Message]:
        delivered: list[Message] = []
        seen: set[int] = set()
        stuck: set[tuple[str, str | None]] = set()
        while new := [(one, sink) for one, sink, due in self._messages() if one.id not in seen and (due or scheduled)]:
            for message, sink in new:
                seen.add(message.id)
                if (message.key is not None and (sink, message.key) in stuck) or not takes(message, sink):
                    continue
                if self._deliver(message, sink, handler):
                    delivered.append(message)
                else:
                    stuck.add((sink, message.key))
        return delivered

    def _deliver(self, message: Message, sink: str, handler: _BySink) -> bool:
        failure = next((kind for kind in self._failures if matches(kind, message.kind)), None)
        if failure is not None:
            self._failures.remove(failure)
        elif iscoroutine(result := handler(message, sink)):
            asyncio.run(result)
        outcome = "delivered" if failure is None else "failed"
        self._run(Call(statement(f"testing/{outcome}"), {"id": message.id}, returns_rows=False))
        return failure is None

    def _messages(self) -> Iterator[tuple[Message, str, bool]]:
        """Yield each message of the outbox with its sink and a flag that is True if it is due."""
        rows = self._run(Call(statement("testing/messages"), {}, returns_rows=True))
        for number, sink, kind, key, payload, body, headers, message_id, attempts, created_us, due in rows:
            body = None if body is None else bytes(body)
            row: Any = SimpleNamespace(
                id=number,
                kind=kind,
                key=key,
                body=body,
                data=body if payload is None else payload.encode(),
                headers=read_headers(headers),
                message_id=UUID(message_id),
                attempts=attempts + 1,
                created_us=created_us,
            )
            yield Message(row), sink, due

    def _run(self, call: Call) -> Rows:
        return run_sync(self._conn, [call], require_transaction=False)[0]


if find_spec("pytest"):  # Tests with `unittest` use `Outbox` too.
    import pytest

    @pytest.fixture
    def outbox(outbox_connection: Any) -> Outbox:
        """Return the outbox as the connection of your fixture `outbox_connection` sees it."""
        return Outbox(outbox_connection)
