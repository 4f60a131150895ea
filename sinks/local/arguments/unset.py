"""Keeps which fields of pydantic's models were never set, so that `model_dump(exclude_unset=True)` means the same in a
job as in its caller.

The payload has every field, because a default may be random, or differ in the worker's version. So the unset fields are
noted apart. A *note* is a field's path without indexes and keys, such as `lines.comment`. If only some of the models at
that path have the field unset, a digit for each follows: `lines.comment:010`.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Set
from itertools import repeat
from typing import Any
from urllib.parse import quote

from sinks.local.arguments.codecs import SCALARS, field_names


def unset_notes(value: Any) -> list[str]:
    """Return the notes of all models in a value. They are ASCII, and have no comma."""
    digits: defaultdict[str, list[str]] = defaultdict(list)
    for path, name, given in _model_fields(value, ""):
        digits[path].append("0" if name in given else "1")
    return [f"{path}:{''.join(own)}" if "0" in own else path for path, own in digits.items() if "1" in own]


def restore_unset(value: Any, notes: Iterable[str]) -> None:
    """Mark the fields of a value's models as unset, as `unset_notes` has found them in the caller's value."""
    digits = {path: iter(own) if own else repeat("1") for path, _, own in (note.partition(":") for note in notes)}
    for path, name, given in _model_fields(value, "") if digits else ():
        if path in digits and next(digits[path], "0") == "1":
            given.discard(name)


def _model_fields(value: Any, path: str) -> Iterator[tuple[str, str, set[str]]]:
    """Yield the path and the name of each field of each model, with the model's own set of the fields that are set."""
    if type(value) in SCALARS:
        return
    if (names := field_names(value)) is not None:
        given = getattr(value, "model_fields_set" if hasattr(value, "model_dump") else "__fields_set__", None)
        for name in names:
            # The name of an extra field is data.
            is_declared = name not in (getattr(value, "model_extra", None) or ())
            inner = f"{path}.{quote(name, safe='') if is_declared else '*'}".removeprefix(".")
            if given is not None and is_declared:
                yield inner, name, given
            yield from _model_fields(getattr(value, name, None), inner)
    elif isinstance(value, Mapping | Set | list | tuple | deque):
        # The order of a set differs from process to process.
        items = (
            value.values()
            if isinstance(value, Mapping)
            else sorted(value, key=repr)
            if isinstance(value, Set)
            else value
        )
        for one in items:
            yield from _model_fields(one, path)
