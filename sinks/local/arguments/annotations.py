"""Finds the codec of an annotation. A type that has none stands for plain JSON."""

from __future__ import annotations

import inspect
import sys
import types
import typing
from collections import Counter, OrderedDict, abc, deque
from dataclasses import MISSING, fields, is_dataclass, replace
from enum import Enum
from typing import Any, Final, ForwardRef, Literal, TypeVar, get_args, get_origin

from sinks.local.arguments.codecs import (
    PLAIN,
    Codec,
    Dataclass,
    Field,
    FixedTuple,
    Items,
    Keys,
    Later,
    LiteralValue,
    Member,
    OneOf,
    PlainJson,
    Table,
)
from sinks.local.arguments.models import model_codec
from sinks.local.arguments.names import Scope
from sinks.local.arguments.scalars import TEXT_TYPES

_COLLECTIONS: Final[dict[Any, Any]] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), set),
    **{cls: cls for cls in (tuple, frozenset, deque)},
}
_MAPPINGS: Final[dict[Any, Any]] = {
    **dict.fromkeys((dict, abc.Mapping, abc.MutableMapping), dict),
    **{cls: cls for cls in (OrderedDict, Counter)},
}
_QUALIFIERS: Final = frozenset({"Annotated", "Final", "Required", "NotRequired", "ReadOnly"})
"""The forms that only wrap a type. They are known by name, because `typing_extensions` has its own."""


def codec_of(annotation: Any, scope: Scope) -> Codec:
    return Later(lambda: _build(evaluated(annotation, scope), scope))


def evaluated(annotation: Any, scope: Scope) -> Any:
    """Return an annotation that is no longer text. Raises `Mismatch`."""
    while isinstance(annotation, str | ForwardRef):
        annotation = scope.evaluate(annotation if isinstance(annotation, str) else annotation.__forward_arg__)
    return annotation


def form_of(annotation: Any) -> str | None:
    """Return the name of an annotation's form, such as "Required" or "Unpack"."""
    origin = get_origin(annotation)
    return origin.__name__ if getattr(origin, "__module__", None) in ("typing", "typing_extensions") else None


def _build(annotation: Any, scope: Scope) -> Codec:
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Literal:
        return LiteralValue(arguments)
    inner = [codec_of(one, scope) for one in arguments]
    if form_of(annotation) in _QUALIFIERS:
        return inner[0]
    if origin in (typing.Union, types.UnionType):
        return OneOf(inner)
    if isinstance(origin, TypeVar):
        return scope.variables.get(origin) or codec_of(origin.__bound__ or Any, scope)
    if hasattr(origin, "__supertype__"):
        return codec_of(origin.__supertype__, scope)
    if type(origin).__name__ == "TypeAliasType":
        variables = dict(zip(origin.__type_params__, inner, strict=False))
        return codec_of(origin.__value__, replace(_scope_of(origin, scope), variables=variables))
    if origin is tuple and arguments and arguments[-1] is not ...:
        return FixedTuple(tuple, inner)
    return _of_class(type(None) if origin is None else origin, inner, scope)


def _of_class(cls: Any, inner: list[Codec], scope: Scope) -> Codec:
    if cls is Any or cls is object or cls is inspect.Parameter.empty or not isinstance(cls, type):
        return PLAIN
    first, second, *_ = [*inner, PLAIN, PLAIN]
    if cls in _COLLECTIONS:
        return Items(_COLLECTIONS[cls], first)
    if cls in _MAPPINGS:
        return Table(_MAPPINGS[cls], first, second)
    if issubclass(cls, Enum):
        return Member(cls)
    if cls in scope.classes and not inner:
        return scope.classes[cls]  # type: ignore[no-any-return]
    scope = replace(scope, variables=dict(zip(getattr(cls, "__parameters__", ()), inner, strict=False)))
    plain = PlainJson((int, float) if cls is float else (cls,) if cls.__module__ == "builtins" else (str, int, float))
    codec = TEXT_TYPES.get(cls) or model_codec(cls) or _of_fields(cls, scope) or plain
    if not inner:
        scope.classes[cls] = codec
    return codec


def _of_fields(cls: Any, scope: Scope) -> Codec | None:
    """Return the codec of a dataclass, a named tuple or a `TypedDict`."""
    if is_dataclass(cls):
        given = {one.name: one.default is one.default_factory is MISSING for one in fields(cls) if one.init}
        return Dataclass(cls, {name: Field(codec_of(*_field(cls, name, scope)), given[name]) for name in given})  # type: ignore[arg-type]
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return FixedTuple(cls, [codec_of(*_field(cls, name, scope)) for name in cls._fields], len(cls._field_defaults))
    if hasattr(cls, "__required_keys__"):
        return Keys(cls, {name: _key(cls, name, scope) for name in inspect.get_annotations(cls)})
    return None


def _key(cls: Any, name: str, scope: Scope) -> Field:
    annotation, scope = _field(cls, name, scope)
    # A class cannot see these forms in an annotation that is text.
    text = getattr(annotation, "__forward_arg__", "")
    is_required = "NotRequired[" not in text and ("Required[" in text or name in cls.__required_keys__)
    return Field(codec_of(annotation, scope), is_required)


def _field(cls: type, name: str, scope: Scope) -> tuple[Any, Scope]:
    """Return the annotation of a field, and the scope of the class that declares it."""
    for base in cls.__mro__:
        if name in (declared := inspect.get_annotations(base)):
            # A `TypedDict` has the keys of its bases as its own.
            module = getattr(declared[name], "__forward_module__", None)
            return declared[name], _scope_of(base, scope, module)
    return Any, scope


def _scope_of(owner: Any, outer: Scope, module: str | None = None) -> Scope:
    found = sys.modules.get(module or owner.__module__)
    own = {name: one for name, one in getattr(owner, "__dict__", {}).items() if isinstance(one, type)}
    own |= {one.__name__: one for one in (owner, *getattr(owner, "__type_params__", ()))}
    is_local = "<locals>" in getattr(owner, "__qualname__", "")
    return replace(
        outer, module=vars(found) if found else outer.module, near={**outer.near, **own} if is_local else own
    )
