"""What an application may write, checked before any SQL and turned into columns."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID, uuid4

from relay.errors import InvalidMessage
from relay.write.json_text import check_text, json_text

_SINKS: Final = re.compile(r"[a-z0-9_-]{1,63}(,[a-z0-9_-]{1,63})*")
_LONGEST_SINKS: Final = 1024
_LONGEST_DELAY: Final = timedelta(days=36_525)
_MAX_INTEGER: Final = 2**31 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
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


@dataclass(frozen=True, slots=True, kw_only=True)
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


class Row(NamedTuple):
    """A message as the database is given it: text, numbers and bytes, which every driver can pass."""

    kind: str
    key: str | None
    payload: str | None
    body: bytes | None
    headers: str | None
    message_id: str
    named: bool
    """Whether the message_id is the caller's own."""
    run_at: str | None
    delay: float | None
    max_attempts: int | None
    dedupe_key: str | None
    sink: str | None


_Item = TypeVar("_Item", Event, Job)


def item(made: type[_Item], given: Any, path: str) -> _Item:
    """An `Event` or a `Job` from one, from a mapping of its fields, or from a tuple of them in order.

    Raises:
        InvalidMessage: there are other fields, or some are missing.
    """
    names = [field.name for field in fields(made)]
    try:
        if isinstance(given, made):
            return given
        if isinstance(given, Mapping):
            return made(**given)
        if isinstance(given, (tuple, list)) and len(given) <= len(names):
            return made(**dict(zip(names, given, strict=False)))
    except TypeError:
        pass
    got = f"the fields {', '.join(map(str, given))}" if isinstance(given, Mapping) else f"a {type(given).__name__}"
    raise InvalidMessage(
        f"{path}: expected {made.__name__}({', '.join(names)}) or a mapping or a tuple of these, got {got}"
    )


def one_row(function: str, of: type[_Item], given: Mapping[str, Any]) -> list[Row]:
    """The row of a function's arguments. Raises TypeError for one that it does not take, and as `row_of`."""
    names = [field.name for field in fields(of)]
    others = [name for name in given if name not in names]
    if others:
        raise TypeError(f"{function}(): expected arguments among {', '.join(names)}, got {', '.join(others)}")
    return [row_of(of(**given))]


def many_rows(given: Any, of: type[_Item], path: str) -> list[Row]:
    """A row for each of many messages. Raises InvalidMessage if they are not many, and as `item` and `row_of`."""
    if isinstance(given, (Event, Job, Mapping, str, bytes)) or not isinstance(given, Iterable):
        raise InvalidMessage(f"{path}: expected a list of {of.__name__}s, got one {type(given).__name__}")
    return [row_of(item(of, one, f"{path}[{at}]"), f"{path}[{at}].") for at, one in enumerate(given)]


def row_of(message: Event | Job, path: str = "") -> Row:
    """The event or the job as a row.

    Args:
        path: what stands before the fields' names in an error: `events[3].`.

    Raises:
        InvalidMessage: a field is not what it should be; names it.
    """
    if isinstance(message, Job):
        payload, body, message_id = json_text(message.args, f"{path}args"), None, None
    elif isinstance(message.payload, (bytes, bytearray, memoryview)):
        payload, body, message_id = None, bytes(message.payload), message.message_id
    else:
        payload, body, message_id = json_text(message.payload, f"{path}payload"), None, message.message_id
    run_at, delay = _when(message.run_at, f"{path}run_at")
    return Row(
        kind=_kind(message.kind, f"{path}kind"),
        key=_text(message.key, f"{path}key"),
        payload=payload,
        body=body,
        headers=_headers(message.headers, f"{path}headers"),
        message_id=_message_id(message_id, f"{path}message_id"),
        named=message_id is not None,
        run_at=run_at,
        delay=delay,
        max_attempts=_attempts(message.max_attempts, f"{path}max_attempts"),
        dedupe_key=_dedupe_key(message.dedupe_key, f"{path}dedupe_key"),
        sink=_sink(message.sink, f"{path}sink"),
    )


def columns(rows: Sequence[Row]) -> dict[str, list[Any] | None]:
    """The rows turned into columns; a column of nothing but nulls is None, which costs nothing to send."""
    return {
        name: None if all(value is None for value in column) else list(column)
        for name, column in zip(Row._fields, zip(*rows, strict=True), strict=True)
    }


def batches(rows: Sequence[Row], size: int) -> Iterable[Sequence[Row]]:
    """The rows in slices of at most `size`."""
    return (rows[start : start + size] for start in range(0, len(rows), size))


def _text(value: Any, path: str) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise InvalidMessage(f"{path}: expected text, got {type(value).__name__}")
    check_text(value, path)
    # Not str(value): an enum that is text as well would answer its name.
    return str.__str__(value)


def _kind(value: Any, path: str) -> str:
    kind = _text(value, path)
    if kind is None or not 1 <= len(kind) <= 255:
        got = "None" if kind is None else f"{len(kind)}"
        raise InvalidMessage(f"{path}: expected text of 1 to 255 characters, got {got}")
    return kind


def _dedupe_key(value: Any, path: str) -> str | None:
    key = _text(value, path)
    if key is not None and len(key.encode()) > 1024:
        raise InvalidMessage(f"{path}: expected at most 1024 bytes, got {len(key.encode())}")
    return key


def _sink(value: Any, path: str) -> str | None:
    """One sink, or several with commas between them, as in SQL."""
    sinks = _text(value, path)
    if sinks is None:
        return None
    names = sinks.split(",")
    if not _SINKS.fullmatch(sinks) or len(sinks) > _LONGEST_SINKS or len(set(names)) < len(names):
        raise InvalidMessage(
            f"{path}: expected a sink's name (1 to 63 of a-z, 0-9, _, -), or several with commas between them, each "
            f"once and {_LONGEST_SINKS} characters in all, got something else"
        )
    return sinks


def _headers(value: Any, path: str) -> str | None:
    if value is None:
        return None
    if not isinstance(value, Mapping) or not all(isinstance(name, str) for name in value):
        raise InvalidMessage(f"{path}: expected a mapping with text as names, got {type(value).__name__}")
    return json_text(dict(value), path)


def _message_id(value: Any, path: str) -> str:
    if value is None:
        return str(uuid4())
    try:
        return str(value if isinstance(value, UUID) else UUID(value))
    except (ValueError, AttributeError, TypeError) as error:
        raise InvalidMessage(f"{path}: expected a UUID, got a {type(value).__name__} that is none") from error


def _attempts(value: Any, path: str) -> int | None:
    if value is None:
        return None
    if isinstance(value, int) and not isinstance(value, bool) and 1 <= value <= _MAX_INTEGER:
        return int(value)
    # Python refuses to write integers of thousands of digits, and whatever else it is may be as long.
    got = str(value) if isinstance(value, (int, float)) and abs(value) < 2**63 else f"another {type(value).__name__}"
    raise InvalidMessage(f"{path}: expected a whole number from 1 to {_MAX_INTEGER}, got {got}")


def _when(value: Any, path: str) -> tuple[str | None, float | None]:
    """A point in time as text, or a delay in seconds, which the database adds to its own clock."""
    if value is None:
        return None, None
    if isinstance(value, timedelta):
        if abs(value) > _LONGEST_DELAY:
            raise InvalidMessage(f"{path}: expected at most {_LONGEST_DELAY.days} days, got {value.days}")
        return None, value.total_seconds()
    if not isinstance(value, datetime):
        raise InvalidMessage(f"{path}: expected a timedelta or a datetime with a time zone, got {type(value).__name__}")
    if value.utcoffset() is None:
        raise InvalidMessage(
            f"{path}: expected a datetime with a time zone, got one without: whose clock it means cannot be known. "
            "Use datetime.now(UTC), or a timedelta, which the database adds to its own clock"
        )
    try:
        return value.astimezone(UTC).isoformat(), None
    except OverflowError as error:
        raise InvalidMessage(f"{path}: expected a time in the years 1 to 9999, got one outside in UTC") from error
