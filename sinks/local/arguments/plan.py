"""Converts the arguments of a job by their annotations, when it is written and when it runs.

The writer lists the arguments that it has converted in a header. The worker restores those exactly as the caller passed
them, and decodes the others, which any program may have written.
"""

import inspect
import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from inspect import Parameter, Signature
from typing import Any, Final, get_args
from urllib.parse import quote, unquote

from sinks.local.arguments.annotations import codec_of, evaluate_annotation, form_of
from sinks.local.arguments.codecs import (
    IS_FROM_MODEL,
    PLAIN,
    SCALARS,
    Codec,
    Dataclass,
    Digits,
    EnumCodec,
    LazyCodec,
    Mismatch,
    TypedDictCodec,
    UnionCodec,
    UnreadableAnnotation,
    check_same,
    error_path,
    resolve_lazy,
)
from sinks.local.arguments.models import Model, PydanticV1Model
from sinks.local.arguments.names import Scope, local_types
from sinks.local.arguments.unset import restore_unset, unset_notes

TYPED: Final = "relay.typed"
"""The header that lists the arguments to restore, separated by commas, or `ALL`. An entry `NAME:NOTE` records an unset
field of that argument (see `unset.py`).
"""
ALL: Final = "*"

parse_exactly: Final = json.JSONDecoder(parse_float=Digits).decode


class Plan:
    """The codecs of a function's parameters. Each annotation is read once, when its argument is first converted."""

    def __init__(self, function: Callable[..., Any], signature: Signature) -> None:
        target = inspect.unwrap(function)
        target = getattr(target, "func", target)  # Unwrap a `partial`.
        module = getattr(target, "__globals__", None) or vars(inspect.getmodule(target) or inspect)
        self._scope = Scope(module, local_types(target))
        parameters = list(signature.parameters.values())
        self._kwargs_parameter = (
            parameters.pop() if parameters and parameters[-1].kind is Parameter.VAR_KEYWORD else None
        )
        self._codecs = {parameter.name: codec_of(parameter.annotation, self._scope) for parameter in parameters}

    def encode(self, name: str, value: Any) -> tuple[Any, bool]:
        """Return an argument as JSON, and whether the worker has to restore it. Raises `Mismatch`."""
        label, codec = self._label_and_codec(name)
        with error_path(label):
            try:
                return _encode_and_verify(codec, value)
            except RecursionError:
                raise Mismatch("expected a value that is not nested too deeply, and does not contain itself") from None

    def decode(self, name: str, raw: Any) -> Any:
        """Convert an argument to its annotated type. Raises `Mismatch`."""
        label, codec = self._label_and_codec(name)
        with error_path(label):
            # Always accept None, because annotations often omit it when it is the parameter's default.
            return None if raw is None else codec.decode(raw)

    def fits(self, name: str, raw: Any) -> bool:
        """Return whether an argument's JSON can be passed as it is. That includes an annotation that is unreadable."""
        try:
            return raw is None or self._label_and_codec(name)[1].fits(raw)
        except UnreadableAnnotation:
            return True

    def conform(self, name: str, raw: Any) -> Any:
        """Convert an argument to its annotated type, unless it `fits`. Raises `Mismatch`."""
        if not self.fits(name, raw):
            with suppress(UnreadableAnnotation):  # The annotation of a field may be unreadable too.
                return self.decode(name, raw)
        return PLAIN.decode(raw)

    def restore(self, name: str, raw: Any, notes: Iterable[str]) -> Any:
        """Return an argument that `encode` has converted, as the caller passed it. Raises `Mismatch`."""
        label, codec = self._label_and_codec(name)
        token = IS_FROM_MODEL.set(True)
        try:
            with error_path(label):
                value = codec.decode(raw)
                if is_plain(value) and _is_union_with_class(resolve_lazy(codec)):
                    raise Mismatch("expected the members and fields of its class", is_other_version=True)
        finally:
            IS_FROM_MODEL.reset(token)
        restore_unset(value, notes)
        return value

    def _label_and_codec(self, name: str) -> tuple[str, Codec]:
        """Return an argument's label for error messages, and its codec.

        The name of an undeclared argument is payload data, so the label never contains it.
        """
        if name in self._codecs:
            return name, self._codecs[name]
        if self._kwargs_parameter is None:
            return "", PLAIN
        return f"**{self._kwargs_parameter.name}", LazyCodec(lambda: self._extra_argument_codec(name))

    def _extra_argument_codec(self, name: str) -> Codec:
        is_unpacked, codec = self._kwargs_codec
        if not is_unpacked:
            return codec
        return codec.fields[name].codec if isinstance(codec, TypedDictCodec) and name in codec.fields else PLAIN

    @cached_property
    def _kwargs_codec(self) -> tuple[bool, Codec]:
        parameter = self._kwargs_parameter
        annotation = evaluate_annotation(parameter.annotation if parameter else None, self._scope)
        is_unpacked = form_of(annotation) == "Unpack"
        return is_unpacked, resolve_lazy(codec_of(get_args(annotation)[0] if is_unpacked else annotation, self._scope))


def _is_union_with_class(codec: Codec) -> bool:
    """Return whether a codec is a union such as `Status | str`, where `str` would accept an unknown `Status`."""
    return isinstance(codec, UnionCodec) and any(
        type(member) in (EnumCodec, Dataclass, Model, PydanticV1Model) for member in codec.members
    )


def _encode_and_verify(codec: Codec, value: Any) -> tuple[Any, bool]:
    try:
        raw = codec.encode(value)
    except Mismatch:
        if not is_plain(value):
            raise
        # The caller has written the JSON itself, such as the text of a UUID.
        if value is not None:
            codec.decode(value)
        return value, False
    restored_value = codec.decode(raw)
    check_same(value, restored_value)
    return raw, not is_plain(restored_value)


def header_of(arguments: Mapping[str, Any], *, is_typed: bool) -> str:
    """Return the value of the header `TYPED` for these arguments. It is ASCII, which every broker takes.

    With `typed=True`, each argument gets an empty note, which proves that it was converted. A stored job that was
    written by release 1.11.0 or earlier has no such note, and also lists the arguments that a caller passed as plain
    JSON. Those must be decoded leniently, because they may have keys that the job's model is meant to ignore.
    """
    entries = []
    for name, value in arguments.items():
        quoted_name = quote(name, safe="")
        notes = unset_notes(value)
        if is_typed:
            notes = ["", *notes]
        entries += [quoted_name, *(f"{quoted_name}:{note}" for note in notes)]
    return ",".join(entries)


def named_in(header: Any, names: Iterable[str]) -> dict[str, list[str]]:
    """Return the notes of each argument in `names` that the header `TYPED` lists."""
    if not isinstance(header, str):
        return {}
    notes_by_name: dict[str, list[str]] = {}
    for entry in header.split(","):
        name, colon, note = entry.strip().partition(":")
        notes = notes_by_name.setdefault(unquote(name), [])
        if colon:
            notes.append(note)
    return {name: notes_by_name[name] for name in names if name in notes_by_name}


def is_plain(value: Any) -> bool:
    """Return whether a value survives a JSON round trip without any change of type."""
    if type(value) is dict:
        if not {str}.issuperset(map(type, value)):
            return False
        value = value.values()
    elif type(value) is not list:
        return type(value) in SCALARS
    return SCALARS.issuperset(map(type, value)) or all(map(is_plain, value))


def has_non_string_keys(value: Any) -> bool:
    """Return whether a value contains a non-string key, which JSON would turn into a string."""
    if isinstance(value, Mapping):
        return not all(isinstance(key, str) for key in value) or any(map(has_non_string_keys, value.values()))
    return isinstance(value, list | tuple) and any(map(has_non_string_keys, value))
