"""Parses and serializes a job's headers without changing their fractions. `json.dumps` would turn 1.10 into 1.1."""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from sinks.base import Number
from sinks.wire import digits_kept


def _number(text: str) -> float:
    # jsonb would turn 1e2 into an integer, and refuse 1e-20000.
    return float(text) if "e" in text.lower() else Number(text)


parse_headers: Final = json.JSONDecoder(parse_float=_number).decode


def has_fraction(headers: Mapping[str, Any]) -> bool:
    """Return whether the headers contain a `Number`, at any depth."""
    values = list(headers.values())
    while values:
        value = values.pop()
        if isinstance(value, Number):
            return True
        if isinstance(value, dict):
            values.extend(value.values())
        elif isinstance(value, list):
            values.extend(value)
    return False


def exact_json(headers: Mapping[str, Any]) -> str:
    """Return the headers as JSON in ASCII, with the original digits of each number."""
    # `digits_kept` is slower. It fails for headers that are too deep or contain NaN, whose message is refused later.
    if has_fraction(headers):
        with suppress(RecursionError, ValueError):
            return digits_kept(headers, ascii_only=True)
    return json.dumps(headers)
