"""Converts the text of a variable or a secret file to the type of the setting that it is given for."""

import json
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import PurePath
from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin

from pydantic import BaseModel, SecretStr

from relay.config.interpolation import is_verbatim, parsed_or_text
from relay.config.key_paths import KeyPath, put
from relay.config.registry import EXTRAS
from relay.config.sources import Sources
from sinks.template import Template

_TEXT_TYPES: Final = (str, Template, SecretStr, PurePath)
_IDENTIFIER: Final = re.compile(r"(^|[._])(user|username|name|id|appid|key)$")


def convert_texts(sources: Sources, path: KeyPath, annotations: list[Any]) -> None:
    """Convert the values at and below `path` in `sources.tree`. `annotations` are the types that `path` accepts."""
    members = [member for annotation in annotations for member in _union_members(annotation)]
    if (text := sources.text_of(path)) is not None:
        if Any in members:
            value = _convert_untyped(sources, path, text)
        else:
            value = _convert_typed(text, members, sources.at(*path))
        # Keep a value that already has the right type: a parsed table has its references resolved, and other variables
        # may have added keys to it.
        if type(value) is not type(sources.at(*path)):
            put(sources.tree, path, value)
    value = sources.at(*path)
    if not isinstance(value, (dict, list)):
        return
    keys = value if isinstance(value, dict) else range(len(value))
    for key in keys:
        if child_types := [annotation for member in members for annotation in _annotations_at(member, key)]:
            convert_texts(sources, (*path, key), child_types)


def _convert_typed(text: str, members: list[Any], current_value: Any) -> Any:
    """Return `text` as a number, boolean, list or table if the setting accepts one, and otherwise unchanged."""
    value = parsed_or_text(text)
    non_text_types = [member for member in members if not _is_a(member, _TEXT_TYPES)]
    if isinstance(value, (list, dict)):
        fits = any(_is_a(member, (Collection, BaseModel)) for member in non_text_types)
    else:
        fits = any(_is_a(member, (int, float)) for member in non_text_types)
        if fits and non_text_types != members:
            return current_value  # Both readings are valid, as for a state in an adopted table.
    if fits:
        return value
    # A plug-in may use a type that is unknown here, such as `timedelta`.
    return text if any(_is_a(member, (*_TEXT_TYPES, Collection)) for member in members) else current_value


def _convert_untyped(sources: Sources, path: KeyPath, text: str) -> Any:
    """Return the value of a client option, or of a part of a message. Neither has a declared type."""
    value = parsed_or_text(text)
    is_option = path[0] == "sinks" and "client" in path[2:]
    is_built_in = is_option and sources.at(*path[:2], "type") in tuple(EXTRAS)
    if is_option and is_verbatim(path):
        return text
    if is_built_in and _IDENTIFIER.search(str(path[-1])):
        return text
    # Convert to a number only for built-in sinks, because a plug-in may expect text, and only if the number has the
    # same spelling, which "1.10" does not.
    if is_built_in and isinstance(value, (int, float)) and json.dumps(value) == text.strip().lower():
        return value
    return text if sources.is_quoted(path) else sources.at(*path)


def _union_members(annotation: Any) -> Iterator[Any]:
    """Yield the alternatives of a union, without `Annotated`."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Annotated:
        yield from _union_members(arguments[0])
    elif origin in (Union, UnionType):
        for argument in arguments:
            yield from _union_members(argument)
    else:
        yield annotation


def _annotations_at(member: Any, key: str | int) -> list[Any]:
    """Return the types that a model, a mapping or a sequence accepts at `key`."""
    if _is_a(member, (BaseModel,)):
        return [field.annotation for name, field in member.model_fields.items() if key == (field.alias or name)]
    if member is Any:
        return [Any]
    arguments = list(get_args(member))
    return arguments[1:] if _is_a(member, (Mapping,)) else arguments


def _is_a(annotation: Any, classes: tuple[type, ...]) -> bool:
    origin = get_origin(annotation) or annotation
    return isinstance(origin, type) and issubclass(origin, classes)
