"""Compares JSON values by their meaning."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

MAX_DEPTH: Final = 20
"""The nesting below which a value is treated as a whole."""
_FIELD_NAME: Final = re.compile(r"[A-Za-z_@$][A-Za-z_-]{0,40}\d?")
"""Matches the names that may be printed. Others may be data, such as the keys of a map by customer."""
_ABSENT: Final = object()


def _number(text: str) -> tuple[str]:
    """Return a number in one spelling, with all its digits. Unlike 1, the tuple does not equal `true`."""
    sign, digits, exponent = Decimal(text).as_tuple()
    kept = "".join(map(str, digits)).rstrip("0")
    return (f"{'-' * sign}{kept}e{int(exponent) + len(digits) - len(kept)}" if kept else "0",)


_DECODER: Final = json.JSONDecoder(parse_int=_number, parse_float=_number, parse_constant=lambda name: (name,))


def meaning(data: bytes | None) -> Any:
    """Return a value that is equal for all spellings of the same JSON. Other bytes are returned as they are."""
    try:
        return _DECODER.decode(data.decode()) if data else data
    except (ValueError, ArithmeticError, RecursionError):
        return data


def without_nulls(value: Any, depth: int = MAX_DEPTH) -> Any:
    """Drop the fields that are null, or an empty array or object. Debezium can lose these when it expands JSON."""
    if depth and isinstance(value, dict):
        fields = ((name, without_nulls(one, depth - 1)) for name, one in value.items())
        return {name: one for name, one in fields if one not in (None, [], {})}
    return [without_nulls(one, depth - 1) for one in value] if depth and isinstance(value, list) else value


def leaves(value: Any, name: str = "", depth: int = MAX_DEPTH) -> Iterator[tuple[str, Any]]:
    """Yield each scalar with the name of its field, however it is wrapped or quoted."""
    if isinstance(value, str) and value.startswith(("{", "[")):
        value = meaning(value.encode(errors="replace"))
    if isinstance(value, dict | list):
        for field, one in value.items() if isinstance(value, dict) else ((name, one) for one in value):
            yield from leaves(one, field, depth - 1) if depth else ()
    elif value is not None:
        yield name.replace("_", "").lower(), value


def changed_fields(ours: Any, theirs: Any, depth: int = MAX_DEPTH) -> set[str]:
    """Return the paths of the fields in which two objects differ; none unless every difference has a printable name."""
    if not (depth and isinstance(ours, dict) and isinstance(theirs, dict) and ours.keys() & theirs.keys()):
        return set()
    names = [name for name in ours | theirs if ours.get(name, _ABSENT) != theirs.get(name, _ABSENT)]
    if not all(map(_FIELD_NAME.fullmatch, names)):
        return set()
    inner = {name: changed_fields(ours.get(name), theirs.get(name), depth - 1) for name in names}
    return {path for name in names for path in [f"{name}.{one}" for one in inner[name]] or [name]}
