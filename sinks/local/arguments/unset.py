"""Records which fields of pydantic models were never set, so that `model_dump(exclude_unset=True)` gives the same
result in a job as in its caller.

The payload contains every field, because a default may be random, or may differ in the worker's version. So the unset
fields are recorded separately, as *notes*. A note is a field's path without indexes and keys, such as `lines.comment`.
If the field is unset in only some of the models at that path, one digit per model follows, where 1 means unset:
`lines.comment:010`.
"""

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Set
from itertools import repeat
from typing import Any
from urllib.parse import quote

from sinks.local.arguments.codecs import SCALARS, field_names


def unset_notes(value: Any) -> list[str]:
    """Return the notes of all models in a value. They are ASCII, and have no comma."""
    flags_by_path: defaultdict[str, list[str]] = defaultdict(list)
    for path, name, fields_set in _model_fields(value, ""):
        flags_by_path[path].append("0" if name in fields_set else "1")
    return [
        f"{path}:{''.join(flags)}" if "0" in flags else path for path, flags in flags_by_path.items() if "1" in flags
    ]


def restore_unset(value: Any, notes: Iterable[str]) -> None:
    """Mark the fields of a value's models as unset, as `unset_notes` has found them in the caller's value."""
    flags_by_path: dict[str, Iterator[str]] = {}
    for note in notes:
        path, _, flags = note.partition(":")
        flags_by_path[path] = iter(flags) if flags else repeat("1")
    if not flags_by_path:
        return
    for path, name, fields_set in _model_fields(value, ""):
        if path in flags_by_path and next(flags_by_path[path], "0") == "1":
            fields_set.discard(name)


def _model_fields(value: Any, path: str) -> Iterator[tuple[str, str, set[str]]]:
    """Yield the path and name of each field of each model, together with that model's mutable `model_fields_set`."""
    if type(value) in SCALARS:
        return
    if (names := field_names(value)) is not None:
        fields_set = getattr(value, "model_fields_set" if hasattr(value, "model_dump") else "__fields_set__", None)
        for name in names:
            # The name of an extra field is payload data, so it must not appear in a note.
            is_declared = name not in (getattr(value, "model_extra", None) or ())
            field_path = f"{path}.{quote(name, safe='') if is_declared else '*'}".removeprefix(".")
            if fields_set is not None and is_declared:
                yield field_path, name, fields_set
            yield from _model_fields(getattr(value, name, None), field_path)
    elif isinstance(value, Mapping | Set | list | tuple | deque):
        items: Iterable[Any] = value
        if isinstance(value, Mapping):
            items = value.values()
        elif isinstance(value, Set):
            items = sorted(value, key=repr)  # The iteration order of a set differs between processes.
        for element in items:
            yield from _model_fields(element, path)
