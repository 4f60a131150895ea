"""Checks that a Celery worker can read a task. A worker drops a task that it cannot read, or exits."""

import json
import re
from base64 import b64decode
from collections.abc import Callable, Collection, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, Final
from uuid import UUID

from pydantic import AfterValidator, Field

from sinks.base import Unsendable
from sinks.wire import nesting_depth

MAX_DEPTH: Final = 800
"""The deepest nesting of arrays and objects allowed in a task's JSON.

Each level takes one of a Celery worker's 1,000 stack frames, and the worker needs some itself.
"""

CONTEXT_INTERNALS: Final = frozenset(
    {"update", "clear", "get", "as_execution_options", "_children", "_get_custom_headers", "_filter_x_death_headers"}
)
"""Names that are refused as task headers.

Headers become attributes of Celery's `Context`, and these would replace its own.
"""

_KOMBU_TYPES: Final[Mapping[str, Callable[[Any], Any]]] = {
    "bytes": str.encode,
    "base64": lambda text: b64decode(str.encode(text)),
    "datetime": datetime.fromisoformat,
    "date": datetime.fromisoformat,
    "time": time.fromisoformat,
    "decimal": Decimal,
    "uuid": lambda fields: UUID(**fields),
}
"""The values of `__type__` that every worker knows, each with a function that fails where kombu's decoder does."""

_ISO_8601: Final = re.compile(
    r"\d{4}(-\d\d-\d\d|\d{4})([T ]\d\d(:?\d\d(:?\d\d([.,]\d+)?)?)?(Z|[+-]\d\d(:?\d\d)?)?)?", re.ASCII
)
"""The forms that both `datetime.fromisoformat` and dateutil read: Celery's versions use one or the other."""
_FIRST_DAY, _LAST_DAY = date(1, 1, 3), date(9999, 12, 29)


def decode(text: bytes, json_types: Collection[str] | None, location: str) -> Any:
    """Parse JSON as kombu does, where an object with only `__type__` and `__value__` stands for a Python value.

    Args:
        json_types: further values of `__type__` that the workers have registered; None allows any.
        location: the text's name in an error.

    Raises:
        Unsendable: a worker could not read the text.
    """
    if text.count(b"[") + text.count(b"{") > MAX_DEPTH and nesting_depth(text) > MAX_DEPTH:
        raise Unsendable(f"Python cannot read {location}: it is nested more than {MAX_DEPTH} levels deep")
    may_have_types = b"__type__" in text or b"\\u00" in text
    try:
        # Decode the text first, because `json.loads` would also accept bytes in UTF-16.
        return json.loads(
            text.decode(), object_hook=partial(_typed_value, json_types, location) if may_have_types else None
        )
    except ValueError, RecursionError:
        raise Unsendable(f"Python cannot read {location}: it is nested too deeply, or a number is too long") from None


def _typed_value(json_types: Collection[str] | None, location: str, fields: dict[str, Any]) -> Any:
    if fields.keys() != {"__type__", "__value__"}:
        return fields
    name = fields["__type__"]
    if json_types is None or (isinstance(name, str) and name in json_types):
        return object()
    if not isinstance(name, str) or name not in _KOMBU_TYPES:
        type_names = ", ".join([*_KOMBU_TYPES, *json_types])
        raise Unsendable(
            f'"__type__" in {location}: expected {type_names}; list other types of your workers in json_types'
        )
    try:
        return _KOMBU_TYPES[name](fields["__value__"])
    except ValueError, TypeError, AttributeError, ArithmeticError:
        raise Unsendable(f'"__value__" in {location}: expected a value of the "__type__" {name}') from None


def _iso_time(text: str, *, always_converted: bool) -> str:
    """Return `text` if it is an ISO 8601 time that a Celery worker can read; else raise `ValueError`.

    `always_converted` is True if the worker converts it to its own time zone even if it has one, as it does with `eta`.
    """
    try:
        value = datetime.fromisoformat(text) if _ISO_8601.fullmatch(text) else None
    except ValueError:
        value = None
    if value is not None:
        is_converted = always_converted or not value.tzinfo
        # The conversion overflows on the first and last days of Python's calendar.
        if not is_converted or _FIRST_DAY <= value.date() <= _LAST_DAY:
            return text
    raise ValueError(f"expected a time like 2026-01-31T12:00:00+00:00, up to {_LAST_DAY}")


Eta = Annotated[str, AfterValidator(lambda text: _iso_time(text, always_converted=True))]
Expiry = Annotated[str, AfterValidator(lambda text: _iso_time(text, always_converted=False))]
TimeLimit = Annotated[float, Field(ge=0, allow_inf_nan=False)]
"""A Celery task's soft or hard time limit, in seconds."""
