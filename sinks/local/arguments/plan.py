"""Decides which arguments of a job are converted, when it is written and when it runs.

An annotation alone converts nothing: a job that is annotated with `UUID` may always have got text, and rely on that. So
the writer names the arguments that it has converted in a header, and the worker restores those.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from inspect import Parameter, Signature
from typing import Any, Final, get_args
from urllib.parse import quote, unquote

from sinks.local.arguments.annotations import codec_of, evaluated, form_of
from sinks.local.arguments.codecs import (
    PLAIN,
    SCALARS,
    Codec,
    Dataclass,
    Digits,
    Keys,
    Later,
    Member,
    Mismatch,
    OneOf,
    check_same,
    inside,
    settled,
)
from sinks.local.arguments.models import IS_FROM_MODEL, Model, OldModel
from sinks.local.arguments.names import Scope, local_types
from sinks.local.arguments.unset import restore_unset, unset_notes

TYPED: Final = "relay.typed"
"""The header with the names of the arguments to restore, joined by commas, or `ALL`. An entry `NAME:NOTE` has a
note of `unset.py` for that argument. Earlier releases ignore it.
"""
ALL: Final = "*"

parse_exactly: Final = json.JSONDecoder(parse_float=Digits).decode


class Plan:
    """The codecs of a function's parameters. Each annotation is read once, when its argument is first converted."""

    def __init__(self, function: Callable[..., Any], signature: Signature) -> None:
        inner = inspect.unwrap(function)
        inner = getattr(inner, "func", inner)  # Of a `partial`.
        module = getattr(inner, "__globals__", None) or vars(inspect.getmodule(inner) or inspect)
        self._scope = Scope(module, local_types(inner))
        parameters = list(signature.parameters.values())
        self._rest = parameters.pop() if parameters and parameters[-1].kind is Parameter.VAR_KEYWORD else None
        self._codecs = {one.name: codec_of(one.annotation, self._scope) for one in parameters}

    def encode(self, name: str, value: Any) -> tuple[Any, bool]:
        """Return an argument as JSON, and whether the worker has to restore it. Raises `Mismatch`."""
        label, codec = self._find(name)
        with inside(label):
            try:
                return _encoded(codec, value)
            except RecursionError:
                raise Mismatch("expected a value that is not nested too deeply, and does not contain itself") from None

    def decode(self, name: str, raw: Any) -> Any:
        """Return an argument as its annotation has it. Raises `Mismatch`."""
        label, codec = self._find(name)
        with inside(label):
            # A parameter with the default None is often annotated without it.
            return None if raw is None else codec.decode(raw)

    def restore(self, name: str, raw: Any, notes: Iterable[str]) -> Any:
        """Return an argument that `encode` has converted, as the caller passed it. Raises `Mismatch`."""
        label, codec = self._find(name)
        token = IS_FROM_MODEL.set(True)
        try:
            with inside(label):
                if is_plain(value := codec.decode(raw)) and _names_class(settled(codec)):
                    raise Mismatch("expected the members and fields of its class", is_other_version=True)
        finally:
            IS_FROM_MODEL.reset(token)
        restore_unset(value, notes)
        return value

    def _find(self, name: str) -> tuple[str, Codec]:
        """Return what an error calls an argument, and its codec. The name of a further argument is data."""
        if name in self._codecs:
            return name, self._codecs[name]
        if self._rest is None:
            return "", PLAIN
        return f"**{self._rest.name}", Later(lambda: self._further(name))

    def _further(self, name: str) -> Codec:
        is_unpacked, codec = self._rest_codec
        if not is_unpacked:
            return codec
        return codec.fields[name].codec if isinstance(codec, Keys) and name in codec.fields else PLAIN

    @cached_property
    def _rest_codec(self) -> tuple[bool, Codec]:
        annotation = evaluated(self._rest and self._rest.annotation, self._scope)
        is_unpacked = form_of(annotation) == "Unpack"
        return is_unpacked, settled(codec_of(get_args(annotation)[0] if is_unpacked else annotation, self._scope))


def _names_class(codec: Codec) -> bool:
    """Return whether a codec is a union such as `Status | str`, whose plain member would take what the class lacks."""
    return isinstance(codec, OneOf) and any(type(one) in (Member, Dataclass, Model, OldModel) for one in codec.members)


def _encoded(codec: Codec, value: Any) -> tuple[Any, bool]:
    try:
        raw = codec.encode(value)
    except Mismatch:
        if not is_plain(value):
            raise
        # The caller has written the JSON itself, such as the text of a UUID.
        if value is not None:
            codec.decode(value)
        return value, False
    check_same(value, arrived := codec.decode(raw))
    return raw, not is_plain(arrived)


def header_of(converted: Mapping[str, Any], *, is_typed: bool) -> str:
    """Return the value of the header `TYPED` for these arguments. It is ASCII, which every broker takes.

    With `typed=True`, each argument gets an empty note. Releases up to 1.11.0 also name the JSON that a caller has
    written itself for such a job, and that may have keys which the job's model is meant to ignore.
    """
    entries = []
    for name, value in converted.items():
        quoted, notes = quote(name, safe=""), [""] * is_typed + unset_notes(value)
        entries += [quoted, *(f"{quoted}:{note}" for note in notes)]
    return ",".join(entries)


def named_in(header: Any, names: Iterable[str]) -> dict[str, list[str]]:
    """Return those of these names that the value of the header `TYPED` lists, each with its notes."""
    listed: dict[str, list[str]] = {}
    for entry in header.split(",") if isinstance(header, str) else ():
        name, colon, note = entry.strip().partition(":")
        listed.setdefault(unquote(name), []).extend([note] if colon else [])
    return {name: listed[name] for name in names if name in listed}


def is_plain(value: Any) -> bool:
    """Return whether JSON restores a value with all its types."""
    if type(value) is dict:
        if not {str}.issuperset(map(type, value)):
            return False
        value = value.values()
    elif type(value) is not list:
        return type(value) in SCALARS
    return SCALARS.issuperset(map(type, value)) or all(map(is_plain, value))


def has_other_keys(value: Any) -> bool:
    """Return whether a value has a key that JSON turns into text."""
    if isinstance(value, Mapping):
        return not all(isinstance(key, str) for key in value) or any(map(has_other_keys, value.values()))
    return isinstance(value, list | tuple) and any(map(has_other_keys, value))
