"""Validate the fields of a message, and convert them to text and numbers, which every driver can pass.

Every function raises `InvalidMessage` for an invalid value. `path` is the field's name in that error: `events[3].key`.
"""

import os
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final
from uuid import UUID, uuid4

from relay.errors import InvalidMessage
from relay.write.json_text import check_text, json_text

_SINKS: Final = re.compile(r"[a-z0-9_-]{1,63}(,[a-z0-9_-]{1,63})*")
_MAX_SINKS_LENGTH: Final = 1024
_MAX_DELAY: Final = timedelta(days=36_525)
_MAX_INTEGER: Final = 2**31 - 1


def text_of(value: Any, path: str) -> str | None:
    if value is None:
        return None
    if not isinstance(value, str):
        raise InvalidMessage(f"{path}: expected text, got {type(value).__name__}")
    check_text(value, path)
    # `str(value)` would return the name of a string enum's member instead of its value.
    return str.__str__(value)


def bounded_text(value: Any, max_length: int, path: str) -> str:
    """Return a required text of 1 to `max_length` characters."""
    text = text_of(value, path)
    if text is None or not 1 <= len(text) <= max_length:
        actual = "None" if text is None else f"{len(text)}"
        raise InvalidMessage(f"{path}: expected text of 1 to {max_length} characters, got {actual}")
    return text


def dedupe_key_of(value: Any, path: str) -> str | None:
    key = text_of(value, path)
    if key is not None and len(key.encode()) > 1024:
        raise InvalidMessage(f"{path}: expected at most 1024 bytes, got {len(key.encode())}")
    return key


def sink_of(value: Any, path: str) -> str | None:
    """Validate a sink's name, or several joined by commas, and return the text unchanged. None is allowed."""
    sinks = text_of(value, path)
    if sinks is None:
        return None
    names = sinks.split(",")
    if not _SINKS.fullmatch(sinks) or len(sinks) > _MAX_SINKS_LENGTH or len(set(names)) < len(names):
        raise InvalidMessage(
            f"{path}: expected a sink's name (1 to 63 of a-z, 0-9, _, -), or several with commas between them, each "
            f"once and {_MAX_SINKS_LENGTH} characters in all, got something else"
        )
    return sinks


def headers_of(value: Any, path: str) -> str | None:
    if value is None:
        return None
    if not isinstance(value, Mapping) or not all(isinstance(name, str) for name in value):
        raise InvalidMessage(f"{path}: expected a mapping with text as names, got {type(value).__name__}")
    return json_text(dict(value), path)


def message_id_of(value: Any, path: str) -> str:
    if value is None:
        return str(uuid4())
    try:
        return str(value if isinstance(value, UUID) else UUID(value))
    except (ValueError, AttributeError, TypeError) as error:
        raise InvalidMessage(f"{path}: expected a UUID, got a {type(value).__name__} that is not one") from error


def new_job_id() -> str:
    """Return a random UUID with the marker that the indexes for `relay.job_state` need (sql/functions/jobs.sql)."""
    digits = os.urandom(14).hex()
    variant = "89ab"[int(digits[12], 16) % 4]
    return f"{digits[:8]}-{digits[8:12]}-40b5-{variant}{digits[13:16]}-{digits[16:]}"


def attempts_of(value: Any, path: str) -> int | None:
    if value is None:
        return None
    if isinstance(value, int) and not isinstance(value, bool) and 1 <= value <= _MAX_INTEGER:
        return int(value)
    # The value is quoted only if it is short. Python refuses to format integers of thousands of digits.
    actual = str(value) if isinstance(value, (int, float)) and abs(value) < 2**63 else f"another {type(value).__name__}"
    raise InvalidMessage(f"{path}: expected a whole number from 1 to {_MAX_INTEGER}, got {actual}")


def time_of(value: Any, path: str) -> tuple[str | None, float | None]:
    """Return (ISO 8601 text in UTC, None) for a datetime, (None, seconds) for a timedelta, and (None, None) for None.

    A datetime must have a time zone.
    """
    if value is None:
        return None, None
    if isinstance(value, timedelta):
        if abs(value) > _MAX_DELAY:
            raise InvalidMessage(f"{path}: expected at most {_MAX_DELAY.days} days, got {value.days}")
        return None, value.total_seconds()
    if not isinstance(value, datetime):
        raise InvalidMessage(f"{path}: expected a timedelta or a datetime with a time zone, got {type(value).__name__}")
    if value.utcoffset() is None:
        raise InvalidMessage(
            f"{path}: expected a datetime with a time zone, got one without, which is ambiguous. "
            "Use datetime.now(UTC), or a timedelta, which the database adds to its own clock"
        )
    try:
        return value.astimezone(UTC).isoformat(), None
    except OverflowError as error:
        raise InvalidMessage(f"{path}: expected a time in the years 1 to 9999, got one outside in UTC") from error


def on_duplicate_of(value: Any, dedupe_key: str | None, path: str) -> str | None:
    rule = text_of(value, path)
    if rule not in (None, "keep", "replace", "debounce"):
        raise InvalidMessage(f'{path}: expected "keep", "replace" or "debounce", got another text')
    if rule is not None and dedupe_key is None:
        raise InvalidMessage(f"{path}: expected a dedupe_key with it, got none")
    return rule


def priority_of(value: Any, path: str) -> str | None:
    """Validate the name of a priority, and return it. "normal" is the default, and becomes None."""
    if value is None or (isinstance(value, str) and value in ("urgent", "high", "normal", "low")):
        return None if value == "normal" else text_of(value, path)
    actual = "another text" if isinstance(value, str) else type(value).__name__
    raise InvalidMessage(f'{path}: expected "urgent", "high", "normal" or "low", got {actual}')


def max_wait_of(value: Any, on_duplicate: str | None, run_at: Any, path: str) -> float | None:
    """Validate `max_wait` and return it in seconds; None unless `on_duplicate` is "debounce".

    "debounce" requires both `max_wait` and `run_at`. Here `path` is only the prefix of the field's name in an error:
    `events[3].`.
    """
    if on_duplicate != "debounce":
        if value is not None:
            raise InvalidMessage(f'{path}max_wait: expected it with on_duplicate="debounce" only, got it without')
        return None
    if run_at is None:
        raise InvalidMessage(f'{path}run_at: expected the end of the quiet time with on_duplicate="debounce", got None')
    if not isinstance(value, timedelta) or not timedelta(0) <= value <= _MAX_DELAY:
        actual = value if isinstance(value, timedelta) else type(value).__name__
        raise InvalidMessage(f"{path}max_wait: expected a timedelta of 0 to {_MAX_DELAY.days} days, got {actual}")
    return value.total_seconds()


def retention_of(value: Any, path: str) -> float:
    """Return `value` in seconds. It must be a positive timedelta of at most 100 years."""
    if not isinstance(value, timedelta) or not timedelta(0) < value <= _MAX_DELAY:
        actual = value if isinstance(value, timedelta) else type(value).__name__
        raise InvalidMessage(f"{path}: expected a positive timedelta of at most {_MAX_DELAY.days} days, got {actual}")
    return value.total_seconds()
