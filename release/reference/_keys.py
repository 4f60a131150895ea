"""The keys of relay.toml, read from the settings models, for both the reference page and the JSON Schema.

Pydantic's own JSON Schema describes a value after it is parsed: a duration is a number there. This module describes
what people write.
"""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from inspect import cleandoc
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_args, get_origin

from pydantic import BaseModel, PlainSerializer
from pydantic.fields import FieldInfo

from relay.config.adoptions import AdoptKeys, CutoverSettings
from relay.config.dashboard import DashboardSettings
from relay.config.http import HttpSettings
from relay.config.registry import GROUP, LIBRARIES, installed
from relay.config.schedules import Schedule
from relay.config.settings import DatabaseSettings, LogSettings, Route, RunSettings, SinkKeys
from relay.config.watchdog import WatchdogSettings
from release.reference._docstrings import definition
from sinks.quantities import LARGEST
from sinks.template import Template

Schema = dict[str, Any]
Model = type[BaseModel]

SECTIONS: Final[dict[str, Any]] = {
    "database": DatabaseSettings,
    "sinks": dict[str, SinkKeys],
    "routes": tuple[Route, ...],
    "schedules": dict[str, Schedule],
    "adopt": dict[str, AdoptKeys],
    "cutover": dict[str, CutoverSettings],
    "run": RunSettings,
    "http": HttpSettings,
    "log": LogSettings,
    "dashboard": DashboardSettings,
    "watchdog": WatchdogSettings,
}

_QUANTITIES: Final = {
    "parse_duration": ("duration", ["string", "number"], r"^\s*([Pp][Tt]?)?\.?[0-9]"),
    "parse_size": ("size", ["string", "integer"], r"^\s*\.?[0-9]"),
    "parse_rate": ("rate", ["string", "number"], r"^\s*\+?\.?[0-9]"),
    "_parse_percentage": ("percentage", ["string"], r"[0-9]\s*%\s*$"),
}
"""The name, the JSON types and the rough pattern of each value with a unit, by its parser. The loader checks units."""

_SHORT_FORMS: Final[dict[str, Any]] = {
    "AwsOptions.attributes": str,
    "Consume.destinations": str,
    "Consume.kinds": str,
    "LocalOptions.jobs": str,
    "LocalOptions.runs_twice": str,
    "RequestOptions.signing_secrets": str,
    "Properties.priority": int,
    "LogSettings.level": Literal["warn"],
}
"""What a field's validator accepts besides the field's type."""

_BOUNDS: Final = {
    "ge": ("minimum", "≥"),
    "gt": ("exclusiveMinimum", ">"),
    "le": ("maximum", "≤"),
    "lt": ("exclusiveMaximum", "<"),
}
_BOOLEANS: Final = ("true", "false", "yes", "no", "on", "off", "t", "f", "y", "n", "1", "0")


class Form(NamedTuple):
    """The values that a key accepts, in words and as a schema."""

    words: str
    schema: Schema
    model: Model | None = None
    """The model of the value, or of its items, if they are tables with fixed keys."""


class Key(NamedTuple):
    name: str
    form: Form
    required: bool
    default: Any
    """The default as it would be written in the file, or None if there is no fixed one."""
    description: str


class Variants(NamedTuple):
    """The further keys of a table, which depend on the value of its key `chosen_by`."""

    chosen_by: str
    noun: str
    group: str

    def models(self) -> dict[str, Model]:
        """Return the options of each built-in choice. Installed plug-ins are left out."""
        entries = sorted(installed(self.group).items())
        return {name: entry.load().Options for name, entry in entries if entry.value.startswith(("relay.", "sinks."))}


VARIANTS: Final[dict[Model, Variants]] = {
    SinkKeys: Variants("type", "sink", GROUP),
    AdoptKeys: Variants("library", "library", LIBRARIES),
}


def keys_of(model: Model) -> Iterator[Key]:
    """Yield a model's keys, the required ones first. Raises `LookupError` for a field without a docstring."""
    for name, field in sorted(model.model_fields.items(), key=lambda item: not item[1].is_required()):
        owner, description = _docstring(model, name)
        form = form_of(field.annotation, field.metadata)
        if short := _SHORT_FORMS.get(f"{owner}.{name}"):
            form = _either([form, form_of(short)])
        yield Key(field.alias or name, form, field.is_required(), _default(field), description)


def summary(model: Model) -> str:
    return cleandoc(model.__doc__ or "")


def path_of(model: type) -> str:
    return f"{model.__module__}.{model.__name__}"


def link_to(model: Model) -> Schema:
    return {"$ref": f"#/definitions/{path_of(model)}"}


def spellings(words: Sequence[str]) -> str:
    """Return a pattern for these words in any case, and with any separator or none between their parts."""
    cased = re.sub(r"[A-Za-z]", lambda letter: f"[{letter[0].upper()}{letter[0].lower()}]", "|".join(words))
    return rf"^\s*({re.sub('[ _-]', '[ _-]?', cased)})\s*$"


def form_of(annotation: Any, metadata: Sequence[Any] = ()) -> Form:
    """Describe a type with its validators and limits."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if annotation is Any:
        return Form("any value", {})
    if origin is Annotated:
        own = [one for item in arguments[1:] for one in (item.metadata if isinstance(item, FieldInfo) else [item])]
        return form_of(arguments[0], [*own, *metadata])
    if origin in (Union, UnionType):
        return _either([form_of(one, metadata) for one in arguments if one is not NoneType])
    if origin is Literal:
        words = " or ".join(f'`"{word}"`' for word in arguments)
        return Form(words, {"anyOf": [{"enum": list(arguments)}, _scalar(["string"], spellings(arguments))]})
    if origin is tuple:
        item = form_of(arguments[0])
        length = {} if arguments[-1] is ... else {"minItems": len(arguments), "maxItems": len(arguments)}
        return Form(f"list of {_plural(item)}", {"type": "array", "items": item.schema, **length}, item.model)
    if origin in (dict, Mapping):
        if arguments[1] is Any:
            return Form("table", {"type": "object"})
        item = form_of(arguments[1])
        return Form(f"table of {_plural(item)}", {"type": "object", "additionalProperties": item.schema}, item.model)
    if issubclass(annotation, BaseModel):
        return Form(annotation.model_config.get("title") or "table", link_to(annotation), annotation)
    return _plain(annotation, metadata)


def _plain(annotation: type, metadata: Sequence[Any]) -> Form:
    names = (*_BOUNDS, "min_length", "max_length")
    limits = {name: getattr(item, name) for name in names for item in metadata if hasattr(item, name)}
    if annotation is bool:
        return Form(
            "boolean", _scalar(["boolean", "string", "integer"], spellings(_BOOLEANS)) | {"minimum": 0, "maximum": 1}
        )
    if annotation is Template:
        return Form("template", {"type": "string"})
    if annotation is str:  # The schema has no lengths: they count only after `${…}` is replaced.
        least = f" of at least {limits['min_length']} characters" if limits.get("min_length", 0) > 1 else ""
        most = f" of up to {limits['max_length']} characters" if "max_length" in limits else ""
        return Form(f"string{least}{most}", {"type": "string"})
    noun = {int: "integer", float: "number"}[annotation]
    types, pattern = [noun, "string"], r"^\s*\+?[0-9][0-9,_.]*\s*$"
    validators = [item.func.__name__ for item in metadata if hasattr(item, "func")]
    noun, types, pattern = next(filter(None, map(_QUANTITIES.get, validators)), (noun, types, pattern))
    if "_positive" in validators:
        limits = {"gt": 0, **limits}
    unit = {"duration": " s", "size": " bytes"}.get(noun, "")
    words = " and ".join(f"{_BOUNDS[name][1]} {limit}{unit}" for name, limit in limits.items() if limit < LARGEST)
    bounds = {_BOUNDS[name][0]: limit for name, limit in limits.items()}
    return Form(f"{noun} {words}".strip(), _scalar(types, pattern) | bounds)


def _scalar(types: list[str], pattern: str) -> Schema:
    """Return the schema of a value that, if it is a string, matches the pattern or has a `${…}`."""
    return {"type": types if len(types) > 1 else types[0], "pattern": rf"{pattern}|\$\{{.+\}}"}


def _either(forms: list[Form]) -> Form:
    if len(forms) == 1:
        return forms[0]
    model = next((form.model for form in forms if form.model), None)
    return Form(" or ".join(form.words for form in forms), {"anyOf": [form.schema for form in forms]}, model)


def _plural(form: Form) -> str:
    return re.sub(r"(^| or )\w+", r"\g<0>s", form.words)


def _default(field: FieldInfo) -> Any:
    if field.is_required() or field.default_factory or isinstance(field.default, BaseModel | Mapping | None):
        return None
    formats: list[Any] = [item.func for item in field.metadata if isinstance(item, PlainSerializer)]
    default = formats[0](field.default) if formats else json.loads(json.dumps(field.default, default=str))
    # `relay config show` has always spelled zero in the largest unit, which no person would write.
    return "0s" if default == "0d" else default


def _docstring(model: Model, name: str) -> tuple[str, str]:
    """Return the nearest class that documents a field, and its text."""
    for owner in model.__mro__[: model.__mro__.index(BaseModel)]:
        attribute = definition(path_of(owner)).members.get(name)
        if attribute and attribute.docstring:
            return owner.__name__, attribute.docstring.value
    raise LookupError(f"{path_of(model)}.{name} has no docstring, which the configuration reference needs")
