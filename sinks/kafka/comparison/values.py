"""Compares JSON values by their meaning."""

import json
import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

MAX_DEPTH: Final = 20
"""The maximum nesting depth to descend into. A deeper value is treated as a whole."""
_FIELD_NAME: Final = re.compile(r"[A-Za-z_@$][A-Za-z_-]{0,40}\d?")
"""Matches the names that may be printed. Others may be data, such as the keys of a map by customer."""
_ABSENT: Final = object()


def _canonical_number(text: str) -> tuple[str]:
    """Return a number in a canonical form, without rounding. The result is a tuple because Python's 1 equals True."""
    sign, digits, exponent = Decimal(text).as_tuple()
    mantissa = "".join(map(str, digits)).rstrip("0")
    if not mantissa:
        return ("0",)
    minus = "-" if sign else ""
    trailing_zeros = len(digits) - len(mantissa)
    return (f"{minus}{mantissa}e{int(exponent) + trailing_zeros}",)


_DECODER: Final = json.JSONDecoder(
    parse_int=_canonical_number, parse_float=_canonical_number, parse_constant=lambda name: (name,)
)


def meaning(data: bytes | None) -> Any:
    """Return a value that is equal for all spellings of the same JSON. Other bytes are returned as they are."""
    try:
        return _DECODER.decode(data.decode()) if data else data
    except ValueError, ArithmeticError, RecursionError:
        return data


def without_nulls(value: Any, depth: int = MAX_DEPTH) -> Any:
    """Drop the fields that are null, or an empty array or object. Debezium can lose these when it expands JSON."""
    if depth and isinstance(value, dict):
        fields = ((name, without_nulls(child, depth - 1)) for name, child in value.items())
        return {name: child for name, child in fields if child not in (None, [], {})}
    if depth and isinstance(value, list):
        return [without_nulls(child, depth - 1) for child in value]
    return value


def leaves(value: Any, name: str = "", depth: int = MAX_DEPTH) -> Iterator[tuple[str, Any]]:
    """Yield each scalar with the name of its field, however it is wrapped or quoted."""
    if isinstance(value, str) and value.startswith(("{", "[")):
        value = meaning(value.encode(errors="replace"))
    if isinstance(value, dict | list):
        if not depth:
            return
        children = value.items() if isinstance(value, dict) else ((name, child) for child in value)
        for field, child in children:
            yield from leaves(child, field, depth - 1)
    elif value is not None:
        yield name.replace("_", "").lower(), value


def changed_fields(our_value: Any, their_value: Any, depth: int = MAX_DEPTH) -> set[str]:
    """Return the paths of the fields in which two objects differ; none unless every difference has a printable name."""
    if not (depth and isinstance(our_value, dict) and isinstance(their_value, dict)):
        return set()
    if not our_value.keys() & their_value.keys():
        return set()
    names = [name for name in our_value | their_value if our_value.get(name, _ABSENT) != their_value.get(name, _ABSENT)]
    if not all(map(_FIELD_NAME.fullmatch, names)):
        return set()
    paths: set[str] = set()
    for name in names:
        if subpaths := changed_fields(our_value.get(name), their_value.get(name), depth - 1):
            paths.update(f"{name}.{subpath}" for subpath in subpaths)
        else:
            paths.add(name)
    return paths
