"""Values as JSON text that PostgreSQL, every broker and every consumer can read; what is not so is refused here.

JSON itself allows more than its neighbours do: a NUL (PostgreSQL's jsonb refuses it), half a surrogate pair (no UTF-8
can say it), 1e400 (infinite in most languages); and Python's encoder also writes NaN, which is no JSON at all.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable
from typing import Any, Final

from relay.errors import InvalidMessage

_OPTIONS: Final[dict[str, Any]] = {"ensure_ascii": False, "allow_nan": False, "separators": (",", ":")}

_encode = json.JSONEncoder(**_OPTIONS).encode
_hooked = False


def set_json_default(default: Callable[[Any], Any] | None) -> None:
    """Let payloads, arguments and headers of this process hold values that JSON does not know.

    Args:
        default: as of `json.dumps`: answers what JSON knows for a value that it does not know, or raises `TypeError`.
            `str` serves for UUID, datetime and Decimal. None: refuse such values again.
    """
    global _encode, _hooked  # noqa: PLW0603 - a choice of the whole application
    _encode = json.JSONEncoder(**_OPTIONS, default=default).encode
    _hooked = default is not None


class RawJson(str):
    """JSON text to be stored and delivered as it is, byte for byte: a signed payload, for example."""

    __slots__ = ()


def json_text(value: Any, path: str) -> str:
    """The value as compact JSON text; a `RawJson` as it is.

    Args:
        path: what the value is called in an error: `payload`.

    Raises:
        InvalidMessage: it cannot be said in JSON, or holds what a neighbour would refuse; names the field.
    """
    try:
        return _checked(value, path) if isinstance(value, RawJson) else _encoded(value, path)
    except RecursionError as error:
        raise InvalidMessage(f"{path}: expected JSON, got something nested too deeply") from error


def check_text(text: str, path: str) -> None:
    """Refuse text that PostgreSQL could not store.

    Raises:
        InvalidMessage: it holds a NUL or half a surrogate pair.
    """
    if (at := text.find("\0")) >= 0:
        raise InvalidMessage(f"{path}: expected text without the character U+0000 (NUL), got one at position {at}")
    if half := _surrogate(text):
        raise InvalidMessage(f"{path}: expected Unicode text, got half a surrogate pair (U+{ord(half):04X})")


class _Pairs(list[tuple[str, Any]]):
    """A JSON object with all its pairs, those with the same name too."""


def _encoded(value: Any, path: str) -> str:
    try:
        text = _encode(value)
    except (TypeError, ValueError) as error:
        if not _hooked:
            _check(value, path)
        raise InvalidMessage(f"{path}: expected JSON: {error}") from error
    # An escaped backslash before "u0000" looks the same; then the closer look finds nothing.
    if "\\u0000" in text or _surrogate(text):
        _check(json.loads(text) if _hooked else value, path)
    return text


def _checked(text: RawJson, path: str) -> str:
    try:
        # Integers may have more digits than Python likes to convert; which ones does not matter here.
        value = json.loads(text, parse_int=lambda _: 0, object_pairs_hook=_Pairs)
    except ValueError as error:
        raise InvalidMessage(f"{path}: expected JSON: {error}") from error
    _check(value, path)
    return str(text)


def _check(value: Any, path: str) -> None:
    """Refuse the first thing in a value that must not leave, depth first."""
    if isinstance(value, str):
        check_text(value, path)
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise InvalidMessage(f"{path}: expected a finite number, got {value}")
    elif isinstance(value, (dict, _Pairs)):
        for key, inner in value.items() if isinstance(value, dict) else value:
            if key is not None and not isinstance(key, (str, int, float)):
                raise InvalidMessage(f"{path}: expected text as the name of a field, got {type(key).__name__}")
            _check(key, path + _step(key))
            _check(inner, path + _step(key))
    elif isinstance(value, (list, tuple)):
        for index, inner in enumerate(value):
            _check(inner, f"{path}[{index}]")
    elif value is not None and not isinstance(value, int):
        known = "text, number, true, false, null, array, object"
        raise InvalidMessage(f"{path}: expected what JSON knows ({known}), got {type(value).__name__}")


def _surrogate(text: str) -> str | None:
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            return text[error.start]
    return None


def _step(key: Any) -> str:
    try:
        name = str(key)
    except ValueError:  # An integer of more digits than Python writes.
        return "[…]"
    return f".{name}" if name.isascii() and name.isidentifier() else f"[{json.dumps(name)}]"
