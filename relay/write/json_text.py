"""Encode values as JSON text that PostgreSQL, every broker and every consumer can read, and refuse all others.

JSON allows values that these cannot handle: a NUL (PostgreSQL's jsonb refuses it), half a surrogate pair (UTF-8 cannot
encode it), and 1e400 (infinite in most languages). Python's encoder also writes NaN, which is not JSON.
"""

import json
import math
import re
from collections.abc import Callable
from typing import Any, Final

from relay.errors import InvalidMessage

_OPTIONS: Final[dict[str, Any]] = {"ensure_ascii": False, "allow_nan": False, "separators": (",", ":")}

_LONGEST_NAME: Final = 100
"""The maximum length of a field's name in an error message."""

_LONGEST_PARSED_WHOLE: Final = 2**20
"""The maximum length of a `RawJson` that is parsed in one piece. Parsing needs up to 25 times the text's memory."""

_SPACE: Final = re.compile(r"[ \t\n\r]*")
_CLOSING: Final = {"[": "]", "{": "}"}

_encode = json.JSONEncoder(**_OPTIONS).encode
_has_default = False


def set_json_default(default: Callable[[Any], Any] | None) -> None:
    """Set the function that converts non-JSON values in payloads, arguments and headers, for the whole process.

    Args:
        default: like `default` of `json.dumps`, it returns a serializable value or raises `TypeError`. `str` works for
            UUID, datetime and Decimal. With None, such values are refused again.
    """
    global _encode, _has_default  # noqa: PLW0603 - a choice of the whole application
    _encode = json.JSONEncoder(**_OPTIONS, default=default).encode
    _has_default = default is not None


class RawJson(str):
    """JSON text to be stored and delivered as it is, byte for byte: a signed payload, for example."""

    __slots__ = ()


def json_text(value: Any, path: str) -> str:
    """Return the value as compact JSON text. A `RawJson` is checked and returned unchanged.

    Args:
        path: the value's name in an error: `payload`.

    Raises:
        InvalidMessage: the value is not JSON, or holds a NUL, half a surrogate pair, NaN or an infinite number.
            The error names the field.
    """
    try:
        return _check_raw_json(value, path) if isinstance(value, RawJson) else _encode_and_check(value, path)
    except RecursionError as error:
        raise InvalidMessage(f"{path}: expected JSON, got something nested too deeply") from error


def check_text(text: str, path: str) -> None:
    """Refuse text that PostgreSQL could not store.

    Raises:
        InvalidMessage: the text holds a NUL or half a surrogate pair.
    """
    if (position := text.find("\0")) >= 0:
        raise InvalidMessage(
            f"{path}: expected text without the character U+0000 (NUL), got one at position {position}"
        )
    if surrogate := _lone_surrogate(text):
        raise InvalidMessage(f"{path}: expected Unicode text, got half a surrogate pair (U+{ord(surrogate):04X})")


class _Pairs(list[tuple[str, Any]]):
    """A JSON object as a list of pairs, which keeps repeated names."""


# Integers may have more digits than Python converts, and their values do not matter here.
_DECODER_OPTIONS: Final[dict[str, Any]] = {"parse_int": lambda _: 0, "object_pairs_hook": _Pairs}
_DECODER: Final = json.JSONDecoder(**_DECODER_OPTIONS)


def _encode_and_check(value: Any, path: str) -> str:
    try:
        text = _encode(value)
    except (TypeError, ValueError) as error:
        if not _has_default:
            _check(value, path)
        raise InvalidMessage(f"{path}: expected JSON: {error}") from error
    # An escaped backslash before "u0000" also matches. That is harmless, because `_check` then finds no NUL.
    if "\\u0000" in text or _lone_surrogate(text):
        _check(json.loads(text) if _has_default else value, path)
    return text


def _check_raw_json(text: RawJson, path: str) -> str:
    try:
        if len(text) <= _LONGEST_PARSED_WHOLE:
            _check(json.loads(text, **_DECODER_OPTIONS), path)
        else:
            _check(text, path, _scan)
    except json.JSONDecodeError as error:
        raise InvalidMessage(f"{path}: expected JSON: {error}") from error
    return str(text)


def _scan(text: str, keys: list[Any]) -> None:
    """Check JSON text like `_check_recursively`, but parse only one string or number at a time."""

    def skip(token: str, position: int) -> int:
        if not text.startswith(token, position):
            raise json.JSONDecodeError(f"Expecting {token!r}", text, position)
        return _SPACE.match(text, position + len(token)).end()  # type: ignore[union-attr]

    def scan_value(position: int) -> int:
        closing = _CLOSING.get(text[position : position + 1])
        if closing is None:
            value, position = _DECODER.raw_decode(text, position)
            _check_recursively(value, keys)
            return skip("", position)
        position = skip("", position + 1)
        index = 0
        while not text.startswith(closing, position):
            if index:
                position = skip(",", position)
            keys.append([index])
            if closing == "}":
                skip('"', position)
                keys[-1], position = _DECODER.raw_decode(text, position)
                check_text(keys[-1], "")
                position = skip(":", skip("", position))
            position = scan_value(position)
            index += 1
            keys.pop()
        return skip(closing, position)

    if (end := scan_value(skip("", 0))) < len(text):
        raise json.JSONDecodeError("Extra data", text, end)


def _check(value: Any, path: str, walk: Callable[[Any, list[Any]], None] | None = None) -> None:
    """Raise `InvalidMessage` for the first NUL, half surrogate pair, non-finite number or non-JSON type in a value."""
    keys: list[Any] = []
    try:
        (walk or _check_recursively)(value, keys)
    except InvalidMessage as error:
        # Build the path only after an error. Building it for every item would copy the parents' names each time.
        steps = (f"[{key[0]}]" if isinstance(key, list) else _path_step(key) for key in keys)
        raise InvalidMessage(f"{path}{''.join(steps)}{error}") from None


def _check_recursively(value: Any, keys: list[Any]) -> None:
    """Check a value and its children. After an error, `keys` holds the path, as field names and `[index]` lists."""
    if isinstance(value, str):
        check_text(value, "")
    elif isinstance(value, float):
        if not math.isfinite(value):
            raise InvalidMessage(f": expected a finite number, got {value}")
    elif isinstance(value, (dict, _Pairs)):
        for key, child in value.items() if isinstance(value, dict) else value:
            if key is not None and not isinstance(key, (str, int, float)):
                raise InvalidMessage(f": expected text as the name of a field, got {type(key).__name__}")
            keys.append(key)
            _check_recursively(key, keys)
            _check_recursively(child, keys)
            keys.pop()
    elif isinstance(value, (list, tuple)):
        for index, child in enumerate(value):
            keys.append([index])
            _check_recursively(child, keys)
            keys.pop()
    elif value is not None and not isinstance(value, int):
        json_types = "text, number, true, false, null, array, object"
        remedy = "convert it, or call relay.set_json_default(str) once"
        raise InvalidMessage(f": expected what JSON knows ({json_types}), got {type(value).__name__}: {remedy}")


def _lone_surrogate(text: str) -> str | None:
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError as error:
            return text[error.start]
    return None


def _path_step(key: Any) -> str:
    try:
        name = str(key)
    except ValueError:  # The key is an integer with more digits than Python will format.
        return "[…]"
    name = name if len(name) <= _LONGEST_NAME else f"{name[:_LONGEST_NAME]}..."
    return f".{name}" if name.isascii() and name.isidentifier() else f"[{json.dumps(name)}]"
