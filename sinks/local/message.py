"""The API for an application's handlers: the message, and the exceptions that choose an outcome.

A handler that returns has succeeded, whatever its return value. It may raise `Retry`, `Snooze`, `Reject` or `Defer`.
Any other exception counts as a `Retry`. The local sink converts these exceptions to the outcomes of `sinks.base`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import cached_property
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Self
from uuid import UUID, uuid4

from sinks.contract.declared import MARK

if TYPE_CHECKING:
    # An application must be able to import its handlers without the relay's dependencies installed.
    from sinks import base


class Retry(Exception):
    """Raised by a handler to have its message tried again later. Counts as an attempt.

    Args:
        reason: shown by `relay dead` and in logs: keep the message's data out of it.
        after: the minimum delay, as a `timedelta` or in seconds. The relay's backoff may be longer.
    """

    def __init__(self, reason: str = "the handler asked for another attempt", after: float | timedelta = 0.0) -> None:
        super().__init__(reason)
        self.reason = reason
        self.after = _seconds(after)


class Snooze(Exception):
    """Raised by a handler to run again later, without using an attempt. Other messages do not wait, except for later
    messages with the same key in an ordered sink.

    Args:
        after: the delay, as a `timedelta` or in seconds. The message waits for at least one second.
        reason: shown by `relay messages show`: keep the message's data out of it.
    """

    def __init__(self, after: float | timedelta = 0.0, reason: str = "the job asked to run again later") -> None:
        super().__init__(after, reason)
        self.reason = reason
        self.after = _seconds(after)


class Reject(Exception):
    """Raised by a handler for a message that can never succeed. The message becomes dead at once."""

    def __init__(self, reason: str = "the handler rejected it") -> None:
        super().__init__(reason)
        self.reason = reason


class Defer(Exception):
    """Raised by a handler if a service that this kind of message needs is down.

    The message waits, and no attempt is counted.
    """

    def __init__(self, reason: str = "what the handler needs is down") -> None:
        super().__init__(reason)
        self.reason = reason


class JobFailure(Exception):
    """A failure that the relay has found, such as arguments that do not fit. Its text never quotes the payload."""


class TimedOut(JobFailure):
    """The error that hooks get for a job that has exceeded its `timeout`. Its traceback shows where the job was."""


class ProcessDied(JobFailure):
    """The error that hooks get for a job whose child process has died, for example by running out of memory."""


class Message:
    """The message that a handler receives. Its JSON payload is parsed on first access.

    It has the `kind`, `key` and `headers` that the application wrote.
    """

    def __init__(self, row: base.Message, is_last_attempt: bool = False) -> None:
        self.id = row.id
        self.kind = row.kind
        self.key = row.key
        self.headers = row.headers if MARK not in row.headers else {k: v for k, v in row.headers.items() if k != MARK}
        self.message_id = row.message_id
        """The idempotency key: the same at every attempt, and in every copy."""
        self.attempts = row.attempts
        """The number of this attempt, from 1."""
        self.is_last_attempt = is_last_attempt
        """True if a failure of this attempt makes the message dead."""
        self.body = row.body
        """The raw bytes of a message that is not JSON; else None."""
        self.data = row.data
        """The message's content as bytes, exactly as written: the JSON text of its payload, or else its `body`."""
        self._created_us = row.created_us

    @classmethod
    def build(
        cls,
        kind: str,
        payload: Any,
        *,
        key: str | None = None,
        headers: Mapping[str, Any] | None = None,
        message_id: UUID | None = None,
        attempts: int = 1,
        is_last_attempt: bool = False,
    ) -> Self:
        """Return a message for a test. `payload` is a JSON value, or `bytes` for a body."""
        body = payload if isinstance(payload, bytes) else None
        row: Any = SimpleNamespace(
            id=1,
            kind=kind,
            key=key,
            headers=dict(headers or {}),
            message_id=message_id or uuid4(),
            attempts=attempts,
            body=body,
            data=json.dumps(payload, allow_nan=False).encode() if body is None else body,
            created_us=int(datetime.now(UTC).timestamp() * 1e6),
        )
        return cls(row, is_last_attempt)

    @cached_property
    def payload(self) -> Any:
        """The parsed JSON payload.

        Raises:
            ValueError: the message has a body.
        """
        if self.body is not None:
            raise ValueError("the message has a body and no payload")
        return json.loads(self.data)

    @property
    def args(self) -> list[Any]:
        """The payload as a list of arguments. A payload that is not an array becomes the only argument."""
        return self.payload if isinstance(self.payload, list) else [self.payload]

    @property
    def created_at(self) -> datetime:
        """The time of the insert, by the database's clock."""
        return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=self._created_us)

    def __repr__(self) -> str:
        return f"<Message id={self.id} kind={self.kind!r} message_id={self.message_id}>"


def _seconds(duration: float | timedelta) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else float(duration)
