"""Validates parts of the configuration with pydantic, and turns its errors into readable problem lines."""

import json
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final, get_args, get_origin

from pydantic import BaseModel, ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import ErrorDetails

from relay.config.env import AS_TEXT
from relay.config.key_paths import MISSING, KeyPath, find, nearest, put, same_word
from relay.config.registry import PlugInError, UnknownPlugIn
from relay.config.sources import Sources
from relay.config.values import convert_texts
from sinks.quantities import ambiguity

# Plain wording for pydantic's error types, by prefix, where its own message is too technical.
_EXPECTED: Final = {
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "string_type": "a string",
    "string_too_short": "a string of at least {min_length} character(s)",
    "dict_type": "a table",
    "model": "a table",
    "list_type": "a list",
    "tuple_type": "a list",
    "greater_than_equal": "at least {ge}",
    "less_than_equal": "at most {le}",
}
_COLLECTION_ERRORS: Final = frozenset({"dict_type", "list_type", "tuple_type", "model_type", "model_attributes_type"})


def build[M: BaseModel](
    sources: Sources,
    model: type[M],
    path: KeyPath,
    *,
    only: Collection[str] | None = None,
    besides: Collection[str] = (),
    whole: bool = True,
) -> M | None:
    """Build `model` from the table at `path`, and record its problems in `sources`.

    Invalid keys are left out, so that later checks can still run. Returns None if no model can be built.

    Args:
        only: the keys to use. None uses all.
        besides: keys to ignore, because they belong to another model.
        whole: False records no problem for a missing required key.
    """
    convert_texts(sources, path, [model])
    table = sources.at(*path)
    if table is None and find(sources.tree, path) is not MISSING:
        return None  # `check_sections` has already reported that it is not a table.
    values = {key: value for key, value in (table or {}).items() if key not in besides}
    if only is not None:
        values = {key: value for key, value in values.items() if key in only}
    try:
        instance = model.model_validate(values)
        _warn_of_months(sources, instance, path)
        return instance
    except ValidationError as error:
        errors = error.errors(include_url=False)
    if _respell_choices(sources, model, path, errors):
        return build(sources, model, path, only=only, besides=besides, whole=whole)
    _record_errors(sources, model, path, [error for error in errors if whole or error["type"] != "missing"], besides)
    return _build_from_valid_keys(model, values, errors)


def build_one_key[M: BaseModel](sources: Sources, model: type[M], path: KeyPath, key: str) -> M:
    """Build `model` from one key of the table at `path`. No other key is read, and no other secret is resolved.

    Raises:
        ConfigError: that key is wrong.
    """
    scratch = sources.copy()
    scratch.resolve((*path, key))
    return scratch.checked(build(scratch, model, path, only=(key,)))


def plug_in[T](sources: Sources, path: KeyPath, load: Callable[[str], T]) -> T | None:
    """Call `load` with the sink type or library name that is configured at `path`, and return its result.

    If loading fails, it records the problem and returns None. If there is no string at `path`, it only returns None.
    """
    name = sources.at(*path)
    try:
        return load(name) if isinstance(name, str) else None
    except PlugInError as error:
        # An unknown name may come from a secret, so let `sources` show it masked.
        sources.problem(path, error.expected, None if isinstance(error, UnknownPlugIn) else error.got)
        return None


def check_sections(sources: Sources, model: type[BaseModel]) -> None:
    """Check the names and shapes of the top-level sections against `model`, and record problems in `sources`.

    Each invalid entry is set to None in `sources.tree`, so that it is reported only once.
    """
    try:
        model.model_validate(sources.tree)
    except ValidationError as error:
        errors = error.errors(include_url=False)
        _record_errors(sources, model, (), errors, ())
        for details in errors:
            put(sources.tree, details["loc"], None)


def _warn_of_months(sources: Sources, value: object, path: KeyPath) -> None:
    """Record a warning for each duration in `value`, which was built from `path`, that is written like `"6M"`."""
    raw_value = sources.at(*path)
    if isinstance(value, BaseModel) and isinstance(raw_value, dict):
        for name, child in value:
            _warn_of_months(sources, child, (*path, name))
    elif isinstance(value, tuple):
        for index, child in enumerate(value):
            _warn_of_months(sources, child, (*path, index))
    elif isinstance(value, float) and str(raw_value).endswith("M"):
        readings = ambiguity(raw_value)
        if readings:
            sources.warn(path, readings)


def _respell_choices(sources: Sources, model: type[BaseModel], path: KeyPath, errors: list[ErrorDetails]) -> bool:
    """Where `errors` refuse a choice only for its spelling, as in `order = "Key"`, correct it in `sources.tree`.

    Returns whether any key was changed.
    """
    changed = False
    for error in errors:
        if error["type"] != "literal_error":
            continue
        error_path = _error_path(sources, model, path, error)
        word = sources.at(*error_path)
        if isinstance(word, str):
            choice = same_word(word, re.findall(r"'([^']*)'", error["ctx"]["expected"]))
            if choice not in (None, word):
                put(sources.tree, error_path, choice)
                changed = True
    return changed


def respell(sources: Sources, path: KeyPath, valid_names: Collection[str]) -> None:
    """If the word at `path` is one of `valid_names` in another spelling, as in `type = "Kafka"`, correct it."""
    word = sources.at(*path)
    if not isinstance(word, str):
        return
    if choice := same_word(word, valid_names):
        put(sources.tree, path, choice)


def _record_errors(
    sources: Sources, model: type[BaseModel], path: KeyPath, errors: list[ErrorDetails], besides: Collection[str]
) -> None:
    expected: dict[KeyPath, list[str]] = {}
    defaults: dict[KeyPath, str] = {}
    for error in errors:
        loc = error["loc"]
        error_path = _error_path(sources, model, path, error)
        if error["type"] == "extra_forbidden":
            valid_names = list(_fields(model, loc[:-1]))
            if len(loc) == 1:
                valid_names.extend(besides)
            _record_unknown_key(sources, error_path, valid_names)
            continue
        # A union has one error for each member type. They are joined by "or".
        format_hint = f", {AS_TEXT}" if error["type"] in _COLLECTION_ERRORS and sources.variable(error_path) else ""
        expected.setdefault(error_path, []).append(_describe_expected(model, error) + format_hint)
        if error["type"] != "missing" and find(sources.tree, error_path) is MISSING:
            defaults[error_path] = f"{json.dumps(error['input'], default=str)} (the default)"
    for error_path, wording in expected.items():
        sources.problem(error_path, " or ".join(filter(None, wording)) or "another value", defaults.get(error_path))


def _error_path(sources: Sources, model: type[BaseModel], path: KeyPath, error: ErrorDetails) -> KeyPath:
    """Return the configuration path that a pydantic error refers to."""
    loc = error["loc"]
    if error["type"] not in ("missing", "extra_forbidden"):
        # pydantic adds the names of a union's members to the path; no file has such keys.
        while len(loc) > 1 and sources.at(*path, *loc) is None and loc[-1] not in _fields(model, loc[:-1]):
            loc = loc[:-1]
    return path + loc


def _record_unknown_key(sources: Sources, path: KeyPath, valid_names: list[str]) -> None:
    key = str(path[-1])
    variable = sources.variable(path)
    if key == "service" and not variable:
        sources.problem(path, "this key at the top of the file, before the first section", "it in a section")
        return
    if variable and variable.endswith(key.upper()):
        # Suggest variable names, since the key was given as a variable.
        stem = variable.removesuffix(key.upper())
        key = variable
        valid_names = [stem + word.upper() for word in valid_names]
    sources.problem(path, f"a known key ({nearest(key, valid_names)})", f'"{key}"')


def _build_from_valid_keys[M: BaseModel](
    model: type[M], table: Mapping[str, Any], errors: list[ErrorDetails]
) -> M | None:
    """Build `model` without the invalid keys or, failing that, from the keys that fit together. None if none do."""
    invalid_keys = {error["loc"][0] for error in errors if error["loc"]}
    valid_values = {key: value for key, value in table.items() if key not in invalid_keys}
    fields = fields_of(model)
    with suppress(ValidationError):
        return model.model_validate(valid_values)
    # A valid key may depend on an invalid one, as `burst` does on `rate`. Add the keys one at a time, so that only such
    # dependent keys fall back to their defaults.
    instance = None
    accepted_values = {key: value for key, value in valid_values.items() if key in fields and fields[key].is_required()}
    additions = [{key: valid_values[key]} for key in fields if key in valid_values]
    for addition in [{}, *additions]:  # The first try has only the required keys.
        with suppress(ValidationError):
            instance = model.model_validate(accepted_values | addition)
            accepted_values |= addition
    return instance


def _describe_expected(model: type[BaseModel], error: ErrorDetails) -> str:
    kind = error["type"]
    context = error.get("ctx", {})
    if kind == "is_instance_of":
        return ""  # No file can hold a Python object. The union's other member describes the valid input.
    if kind == "value_error":
        return str(context["error"]).removeprefix("expected ")
    if kind == "missing" or kind in _COLLECTION_ERRORS:
        field = _fields(model, error["loc"][:-1]).get(str(error["loc"][-1]))
        if field is not None and field.description:
            return field.description
    if kind == "missing":
        return "a value"
    wording = next((wording for beginning, wording in _EXPECTED.items() if kind.startswith(beginning)), None)
    return wording.format(**context) if wording else error["msg"].removeprefix("Input should be ")


def _fields(model: type[BaseModel], loc: KeyPath) -> Mapping[str, FieldInfo]:
    """Return the fields, by configuration key, of the model nested at `loc` in `model`. Empty if no model is there."""
    names = (part for part in loc if isinstance(part, str))
    for part in names:
        field = fields_of(model).get(part)
        annotation = field.annotation if field else None
        if get_origin(annotation) is dict:
            # The next part is a name that the user chose.
            annotation = get_args(annotation)[1] if next(names, None) else None
        if get_origin(annotation) is tuple:
            annotation = get_args(annotation)[0]
        if not (isinstance(annotation, type) and issubclass(annotation, BaseModel)):
            return {}
        model = annotation
    return fields_of(model)


def fields_of(model: type[BaseModel]) -> Mapping[str, FieldInfo]:
    """Return the model's fields by their names in the configuration file."""
    return {field.alias or name: field for name, field in model.model_fields.items()}
