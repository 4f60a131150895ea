"""`Event` and `Job`, and their conversion to validated rows and columns. No SQL runs here."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import datetime, timedelta
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

from relay.errors import InvalidMessage
from relay.write import checks
from relay.write.json_text import json_text
from relay.write.trace_headers import with_trace

OnDuplicate = Literal["keep", "replace", "debounce"]
Priority = Literal["urgent", "high", "normal", "low"]

BATCH_CHARACTERS: Final = 32 * 2**20
"""The total length of payloads, headers and keys after which a new statement begins. PostgreSQL's limit is 1 GiB."""


@dataclass(frozen=True, slots=True)
class Event:
    """One message of `publish_many`; the fields are the arguments of `publish`."""

    kind: str
    payload: Any
    key: str | None = None
    headers: Mapping[str, Any] | None = None
    message_id: UUID | str | None = None
    sink: str | None = None
    run_at: timedelta | datetime | None = None
    max_attempts: int | None = None
    dedupe_key: str | None = None
    expires_at: timedelta | datetime | None = None
    on_duplicate: OnDuplicate | None = None
    max_wait: timedelta | None = None
    priority: Priority | None = None


@dataclass(frozen=True, slots=True)
class Job:
    """One message of `enqueue_many`; the fields are the arguments of `enqueue`."""

    kind: str
    args: Any
    run_at: timedelta | datetime | None = None
    max_attempts: int | None = None
    dedupe_key: str | None = None
    headers: Mapping[str, Any] | None = None
    key: str | None = None
    sink: str | None = None
    expires_at: timedelta | datetime | None = None
    on_duplicate: OnDuplicate | None = None
    max_wait: timedelta | None = None
    priority: Priority | None = None


class NewRow(NamedTuple):
    """A message as statement parameters: text, numbers and bytes, which every driver can pass."""

    kind: str
    key: str | None
    payload: str | None
    body: bytes | None
    headers: str | None
    message_id: str
    has_own_id: bool
    """True if the caller chose the message_id."""
    run_at: str | None
    delay: float | None
    """Seconds from now until the message is due; the alternative to `run_at`."""
    max_attempts: int | None
    dedupe_key: str | None
    sink: str | None
    expires_at: str | None
    lifetime: float | None
    """Seconds from now until the message expires; the alternative to `expires_at`."""
    on_duplicate: str | None
    max_wait: float | None
    priority: str | None
    """None for "normal"."""


def to_message[Item: (Event, Job)](cls: type[Item], message: Any, path: str) -> Item:
    """Return `message` as a `cls`. The input may be an instance, a mapping of the fields, or a tuple of them.

    Raises:
        InvalidMessage: a field is unknown or missing.
    """
    names = [field.name for field in fields(cls)]
    try:
        if isinstance(message, cls):
            return message
        if isinstance(message, Mapping):
            return cls(**message)
        if isinstance(message, (tuple, list)) and len(message) <= len(names):
            return cls(**dict(zip(names, message, strict=False)))
    except TypeError:
        pass
    actual = (
        f"the fields {', '.join(map(str, message))}" if isinstance(message, Mapping) else f"a {type(message).__name__}"
    )
    raise InvalidMessage(
        f"{path}: expected {cls.__name__}({', '.join(names)}) or a mapping or a tuple of these, got {actual}"
    )


def one_row[Item: (Event, Job)](function: str, cls: type[Item], arguments: Mapping[str, Any]) -> list[NewRow]:
    """Validate the arguments of `publish` or `enqueue` as a `cls`, and return a list with the resulting row.

    Raises `InvalidMessage` for an invalid value, and `TypeError`, naming `function`, for an unknown argument.
    """
    names = [field.name for field in fields(cls)]
    unknown_names = [name for name in arguments if name not in names]
    if unknown_names:
        raise TypeError(f"{function}(): expected arguments among {', '.join(names)}, got {', '.join(unknown_names)}")
    return [row_of(cls(**arguments))]


def many_rows[Item: (Event, Job)](messages: Any, cls: type[Item], path: str) -> list[NewRow]:
    """Validate each of the `messages` as a `cls`, and return their rows.

    Raises `InvalidMessage`, naming `path`, if a message is invalid, or if `messages` is a single message or is not
    iterable.
    """
    if isinstance(messages, (Event, Job, Mapping, str, bytes)) or not isinstance(messages, Iterable):
        raise InvalidMessage(f"{path}: expected a list of {cls.__name__}s, got one {type(messages).__name__}")
    return [
        row_of(to_message(cls, message, f"{path}[{index}]"), f"{path}[{index}].")
        for index, message in enumerate(messages)
    ]


def row_of(message: Event | Job, path: str = "") -> NewRow:
    """Validate an event or a job, and return its row.

    Args:
        path: the prefix of field names in an error: `events[3].`.

    Raises:
        InvalidMessage: a field is invalid. The error names it.
    """
    headers = with_trace(message.headers) if isinstance(message, Job) else message.headers
    if isinstance(message, Job):
        payload = json_text(message.args, f"{path}args")
        body = None
        message_id = None
    elif isinstance(message.payload, (bytes, bytearray, memoryview)):
        payload = None
        body = bytes(message.payload)
        message_id = message.message_id
    else:
        payload = json_text(message.payload, f"{path}payload")
        body = None
        message_id = message.message_id
    new_id = checks.new_job_id() if isinstance(message, Job) else None
    run_at, delay = checks.time_of(message.run_at, f"{path}run_at")
    expires_at, lifetime = checks.time_of(message.expires_at, f"{path}expires_at")
    on_duplicate = checks.on_duplicate_of(message.on_duplicate, message.dedupe_key, f"{path}on_duplicate")
    return NewRow(
        kind=checks.bounded_text(message.kind, 255, f"{path}kind"),
        key=checks.text_of(message.key, f"{path}key"),
        payload=payload,
        body=body,
        headers=checks.headers_of(headers, f"{path}headers"),
        message_id=new_id or checks.message_id_of(message_id, f"{path}message_id"),
        has_own_id=message_id is not None,
        run_at=run_at,
        delay=delay,
        max_attempts=checks.attempts_of(message.max_attempts, f"{path}max_attempts"),
        dedupe_key=checks.dedupe_key_of(message.dedupe_key, f"{path}dedupe_key"),
        sink=checks.sink_of(message.sink, f"{path}sink"),
        expires_at=expires_at,
        lifetime=lifetime,
        on_duplicate=on_duplicate,
        max_wait=checks.max_wait_of(message.max_wait, on_duplicate, message.run_at, path),
        priority=checks.priority_of(message.priority, f"{path}priority"),
    )


def columns(rows: Sequence[NewRow]) -> dict[str, list[Any] | None]:
    """Return the rows as lists by column name. A column that has only nulls is None, which is cheaper to send."""
    return {
        name: None if all(value is None for value in column) else list(column)
        for name, column in zip(NewRow._fields, zip(*rows, strict=True), strict=True)
    }


def batches(rows: Sequence[NewRow], size: int) -> Iterable[Sequence[NewRow]]:
    """Yield the rows in slices of at most `size` rows. A slice also ends once it has `BATCH_CHARACTERS`."""
    start = characters = 0
    for end, row in enumerate(rows, start=1):
        characters += len(row.payload or row.body or "") + len(row.headers or "") + len(row.key or "")
        if end - start == size or characters >= BATCH_CHARACTERS or end == len(rows):
            yield rows[start:end]
            start = end
            characters = 0
