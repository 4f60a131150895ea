"""Finds the codec of an annotation. A type without a codec is treated as plain JSON."""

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
    CollectionCodec,
    Dataclass,
    EnumCodec,
    Field,
    FixedTuple,
    JsonScalar,
    LazyCodec,
    LiteralValue,
    MappingCodec,
    PlainJson,
    TypedDictCodec,
    UnionCodec,
)
from sinks.local.arguments.models import model_codec
from sinks.local.arguments.names import Scope, annotations_of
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
"""The typing forms that only wrap a type. They are matched by name, because `typing_extensions` redefines them."""


def codec_of(annotation: Any, scope: Scope) -> Codec:
    return LazyCodec(lambda: _build_codec(evaluate_annotation(annotation, scope), scope))


def evaluate_annotation(annotation: Any, scope: Scope) -> Any:
    """Evaluate a string annotation or a forward reference. Raises `Mismatch`."""
    while isinstance(annotation, str | ForwardRef):
        annotation = scope.evaluate(annotation if isinstance(annotation, str) else annotation.__forward_arg__)
    return annotation


def form_of(annotation: Any) -> str | None:
    """Return the name of an annotation's form, such as "Required" or "Unpack"."""
    origin = get_origin(annotation)
    return origin.__name__ if getattr(origin, "__module__", None) in ("typing", "typing_extensions") else None


def _build_codec(annotation: Any, scope: Scope) -> Codec:
    origin = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if origin is Literal:
        return LiteralValue(arguments)
    arg_codecs = [codec_of(argument, scope) for argument in arguments]
    if form_of(annotation) in _QUALIFIERS:
        return arg_codecs[0]
    if origin in (typing.Union, types.UnionType):
        return UnionCodec(arg_codecs)
    if isinstance(origin, TypeVar):
        return scope.variables.get(origin) or codec_of(origin.__bound__ or Any, scope)
    if hasattr(origin, "__supertype__"):
        return codec_of(origin.__supertype__, scope)
    if type(origin).__name__ == "TypeAliasType":
        variables = dict(zip(origin.__type_params__, arg_codecs, strict=False))
        return codec_of(origin.__value__, replace(_scope_of(origin, scope), variables=variables))
    if origin is tuple and arguments and arguments[-1] is not ...:
        return FixedTuple(tuple, arg_codecs)
    return _class_codec(type(None) if origin is None else origin, arg_codecs, scope)


def _class_codec(cls: Any, arg_codecs: list[Codec], scope: Scope) -> Codec:
    if cls is Any or cls is object or cls is inspect.Parameter.empty or not isinstance(cls, type):
        return PLAIN
    first_codec, second_codec, *_ = [*arg_codecs, PLAIN, PLAIN]
    if cls in _COLLECTIONS:
        return CollectionCodec(_COLLECTIONS[cls], first_codec)
    if cls in _MAPPINGS:
        return MappingCodec(_MAPPINGS[cls], first_codec, second_codec)
    if issubclass(cls, Enum):
        return EnumCodec(cls)
    if cls in scope.codecs_by_class and not arg_codecs:
        return scope.codecs_by_class[cls]  # type: ignore[no-any-return]
    scope = replace(scope, variables=dict(zip(getattr(cls, "__parameters__", ()), arg_codecs, strict=False)))
    fallback: Codec
    if cls is float:
        fallback = JsonScalar((int, float))
    elif cls in (str, int, bool):
        fallback = JsonScalar((cls,))
    elif cls.__module__ == "builtins":
        fallback = PlainJson((cls,))
    else:
        fallback = PlainJson((str, int, float))
    codec = TEXT_TYPES.get(cls) or model_codec(cls) or _record_codec(cls, scope) or fallback
    if not arg_codecs:
        scope.codecs_by_class[cls] = codec
    return codec


def _record_codec(cls: Any, scope: Scope) -> Codec | None:
    """Return the codec of a dataclass, a named tuple or a `TypedDict`."""
    if is_dataclass(cls):
        required = {
            field.name: field.default is MISSING and field.default_factory is MISSING
            for field in fields(cls)
            if field.init
        }
        return Dataclass(
            cls,  # type: ignore[arg-type]
            {name: Field(codec_of(*_field_hint(cls, name, scope)), required[name]) for name in required},  # type: ignore[arg-type]
        )
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):
        return FixedTuple(
            cls, [codec_of(*_field_hint(cls, name, scope)) for name in cls._fields], len(cls._field_defaults)
        )
    if hasattr(cls, "__required_keys__"):
        return TypedDictCodec(cls, {name: _typed_dict_field(cls, name, scope) for name in annotations_of(cls)})
    return None


def _typed_dict_field(cls: Any, name: str, scope: Scope) -> Field:
    annotation, scope = _field_hint(cls, name, scope)
    # `__required_keys__` ignores `Required` and `NotRequired` in string annotations, so check the string too.
    text = getattr(annotation, "__forward_arg__", "")
    is_required = "NotRequired[" not in text and ("Required[" in text or name in cls.__required_keys__)
    return Field(codec_of(annotation, scope), is_required)


def _field_hint(cls: type, name: str, scope: Scope) -> tuple[Any, Scope]:
    """Return the annotation of a field, and the scope of the class that declares it."""
    for base in cls.__mro__:
        if name in (hints := annotations_of(base)):
            # A `TypedDict` copies the annotations of its bases, which may come from other modules.
            module = getattr(hints[name], "__forward_module__", None)
            return hints[name], _scope_of(base, scope, module)
    return Any, scope


def _scope_of(owner: Any, outer_scope: Scope, module: str | None = None) -> Scope:
    owner_module = sys.modules.get(module or owner.__module__)
    owner_names = {name: cls for name, cls in getattr(owner, "__dict__", {}).items() if isinstance(cls, type)}
    owner_names |= {cls.__name__: cls for cls in (owner, *getattr(owner, "__type_params__", ()))}
    is_local = "<locals>" in getattr(owner, "__qualname__", "")
    return replace(
        outer_scope,
        module=vars(owner_module) if owner_module else outer_scope.module,
        local_names={**outer_scope.local_names, **owner_names} if is_local else owner_names,
    )
