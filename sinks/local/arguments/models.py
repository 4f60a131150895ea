"""Codecs for pydantic's models and types. They use the pydantic that the application has already imported."""

import json
import re
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from inspect import signature
from typing import Any, Final

from sinks.local.arguments.codecs import IS_FROM_MODEL, Codec, Mismatch, check_same

_VERSION_ERRORS: Final = frozenset(
    {"missing", "extra_forbidden", "enum", "literal_error", "union_tag_invalid", "unexpected_keyword_argument"}
    | {"value_error.missing", "value_error.extra", "type_error.enum", "value_error.const"}
)
"""The error types of pydantic 2 and 1 for an unknown or missing field or member."""
_SHAPE_ERRORS: Final = re.compile(
    r"_(type|parsing|than|equal|short|long|mismatch|float|inexact)$|^type_error|\.(number|any_str)\."
)
"""Matches pydantic's error types for a value that violates an annotation or a constraint. No retry can fix these."""

_Path = tuple[str | int, ...]


def model_codec(cls: type) -> Codec | None:
    """Return the codec of a class that pydantic validates; None for any other."""
    is_model = hasattr(cls, "__get_pydantic_core_schema__") or hasattr(cls, "__pydantic_validator__")
    if is_model and hasattr(sys.modules.get("pydantic"), "TypeAdapter"):
        return Model(cls)
    return PydanticV1Model(cls) if hasattr(cls, "parse_obj") and hasattr(cls, "__fields__") else None


class Model(Codec):
    """A class of pydantic 2."""

    def __init__(self, cls: Any) -> None:
        self._cls = cls
        self._prepare()

    def _prepare(self) -> None:
        self._fields = getattr(self._cls, "model_fields", None)
        self._adapter = sys.modules["pydantic"].TypeAdapter(self._cls)
        has_option = "by_name" in signature(self._adapter.validate_json).parameters
        self._options = {"by_alias": True, "by_name": True} if has_option else {}

    def _dump(self, value: Any, *, by_alias: bool, exclude_unset: bool = False) -> Any:
        # Disable warnings, because they quote the value. The round trip in `_encode` detects the same problems.
        options = {"by_alias": by_alias, "exclude_unset": exclude_unset}
        return json.loads(self._adapter.dump_json(value, round_trip=True, warnings=False, **options))

    def _load(self, text: str) -> Any:
        return self._adapter.validate_json(text, **self._options)

    def encode(self, value: Any) -> Any:
        if self._fields is not None and not isinstance(value, self._cls):
            raise Mismatch(f"expected {self._cls.__name__}, got {type(value).__name__}")
        # A model may not accept its own serialization aliases, so fall back to the field names.
        with suppress(Mismatch):
            return self._encode(value, by_alias=True)
        return self._encode(value, by_alias=False)

    def _encode(self, value: Any, *, by_alias: bool) -> Any:
        try:
            raw = self._dump(value, by_alias=by_alias)
        except Exception as error:  # noqa: BLE001 - its text may quote the value
            raise Mismatch(f"expected what {self._cls.__name__} writes as JSON, got {type(error).__name__}") from None
        check_same(value, self.decode(raw))
        return raw

    def decode(self, raw: Any) -> Any:
        try:
            value = self._load(json.dumps(raw))
        except Exception as error:  # noqa: BLE001 - a validator may raise anything
            raise self._mismatch(error) from None
        unknown_count = self._count_ignored(raw, value) if IS_FROM_MODEL.get() else 0
        if unknown_count:
            raise Mismatch(
                f"expected the fields of {self._cls.__name__}: {unknown_count} unknown", is_other_version=True
            )
        return value

    def _count_ignored(self, raw: Any, value: Any) -> int:
        """Return the number of fields in `raw`, at any depth, that had no effect on the decoded `value`."""
        ignored_count = 0
        with suppress(Exception):  # If the model cannot be serialized, there is nothing to compare.
            if (dumped_json := self._dump(value, by_alias=True)) == raw:
                return 0
            lost_paths = set(_key_paths(raw)).difference(
                _key_paths(dumped_json), _key_paths(self._dump(value, by_alias=False))
            )
            # An alias or a validator may have moved a key's value to another field. So a key counts as ignored only if
            # decoding without it gives the same result.
            fields = {
                tuple(step for step in path if type(step) is str): path
                for path in lost_paths
                if path[:-1] not in lost_paths
            }
            baseline = self._dump(value, by_alias=False, exclude_unset=True)
            for path in fields.values():
                with suppress(Exception):
                    reduced_model = self._load(json.dumps(_without_key(raw, path)))
                    if self._dump(reduced_model, by_alias=False, exclude_unset=True) == baseline:
                        ignored_count += 1
        return ignored_count

    def _mismatch(self, error: Exception) -> Mismatch:
        get_errors = getattr(error, "errors", None) if type(error).__name__ == "ValidationError" else None
        errors: Any = get_errors() if callable(get_errors) else [{"type": type(error).__name__, "loc": ()}]
        # Prefer a validator's error, because in a union all the other members report errors too.
        refusals = [
            detail
            for detail in errors
            if detail["type"] not in _VERSION_ERRORS and not _SHAPE_ERRORS.search(detail["type"])
        ]
        main_error = (refusals or errors)[0]
        problem = f"expected a valid {self._cls.__name__} ({main_error['type']})"
        mismatch = Mismatch(problem, is_other_version=main_error["type"] in _VERSION_ERRORS, is_refusal=bool(refusals))
        # Report only the top-level field, because the rest of the location may contain keys of the payload.
        for name, field in (self._fields or {}).items():
            if main_error["loc"] and main_error["loc"][0] in (name, field.alias):
                mismatch.path = f".{name}"
        return mismatch


class PydanticV1Model(Model):
    """A model of pydantic 1."""

    def _prepare(self) -> None:
        self._fields = self._cls.__fields__

    def _dump(self, value: Any, *, by_alias: bool, exclude_unset: bool = False) -> Any:
        return json.loads(value.json(by_alias=by_alias, exclude_unset=exclude_unset))

    def _load(self, text: str) -> Any:
        return self._cls.parse_raw(text)


def _key_paths(raw: Any, prefix: _Path = ()) -> Iterator[_Path]:
    """Yield the path of each key in parsed JSON."""
    children: Iterable[tuple[str | int, Any]]
    if type(raw) is dict:
        children = raw.items()
    elif type(raw) is list:
        children = enumerate(raw)
    else:
        return
    for step, child in children:
        if type(step) is str:
            yield (*prefix, step)
        yield from _key_paths(child, (*prefix, step))


def _without_key(raw: Any, path: _Path) -> Any:
    """Return parsed JSON without the key at this path."""
    copy = raw.copy()
    step = path[0]
    if path[1:]:
        copy[step] = _without_key(raw[step], path[1:])
    else:
        del copy[step]
    return copy
