"""Decodes headers, texts and times that writers stored, including those that Python cannot represent.

PostgreSQL accepts more than its clients can read: numbers of 131,072 digits, JSON that is nested thousands of levels
deep, and in some encodings any bytes as text. Such a value must fail only its own message.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from relay.database.connection import us_since_1970
from sinks.base import read_headers

DEEPEST: Final = 100
"""The maximum nesting of lists and objects in headers. Every sink can serialize this depth."""

JSONB_VERSION: Final = 1
"""First byte of jsonb in PostgreSQL's binary format."""


FIRST, LAST = datetime.min.replace(tzinfo=UTC), datetime.max.replace(tzinfo=UTC)


class Unreadable(Exception):
    """A value cannot be decoded. The message gives the reason, and never the value."""


def headers_of(binary: bytes) -> Mapping[str, Any]:
    """Decode headers from jsonb in PostgreSQL's binary format.

    Raises:
        Unreadable: Python, or a sink, could not handle them.
    """
    text = bytes(binary[1:]) if binary[:1] == bytes([JSONB_VERSION]) else bytes(binary)
    if len(text) > DEEPEST and text.count(b"{") + text.count(b"[") > DEEPEST and depth_of(text) > DEEPEST:
        raise Unreadable(f"its headers are nested deeper than {DEEPEST} levels")
    try:
        headers = read_headers(text)
    except UnicodeDecodeError as error:
        raise Unreadable("its headers are not valid UTF-8") from error
    except ValueError as error:
        # PostgreSQL has validated the JSON, so the only remaining cause is Python's limit on digits.
        raise Unreadable("its headers hold a number with more digits than can be read") from error
    if not isinstance(headers, dict):
        raise Unreadable("its headers are not a JSON object")
    return headers


def depth_of(text: bytes) -> int:
    """Return the deepest nesting of lists and objects in JSON text."""
    depth = max_depth = 0
    in_string = escaped = False
    for byte in text:
        if in_string:
            in_string = escaped or byte != 0x22
            escaped = byte == 0x5C and not escaped
        elif byte == 0x22:
            in_string = True
        elif byte in b"[{":
            depth += 1
            max_depth = max(max_depth, depth)
        elif byte in b"]}":
            depth -= 1
    return max_depth


def text_of(raw: bytes | None, encoding: str) -> str | None:
    """Decode bytes in the database's encoding, with a replacement character for invalid ones."""
    return None if raw is None else bytes(raw).decode(encoding, errors="replace")


def time_of(binary: int) -> datetime:
    """Return the time for a binary `timestamptz`, clamped to the years 1 to 9999."""
    try:
        return datetime.fromtimestamp(us_since_1970(binary) / 1_000_000, UTC)
    except ValueError, OverflowError, OSError:
        return FIRST if binary < 0 else LAST
