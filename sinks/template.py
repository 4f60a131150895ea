"""Templates that make a destination's name from a message: `"{header.queue:default}"`.

`PLACES` lists the placeholders. A header's value must be a string, a number or a boolean. `{key:DEFAULT}` and
`{header.NAME:DEFAULT}` use DEFAULT if the message lacks the key or the header. An empty `queue` header also gets the
default, because job tables often store their default queue as an empty string. `{{` and `}}` are literal braces.
"""

import re
from collections.abc import Callable
from typing import Any
from uuid import UUID

from pydantic import GetCoreSchemaHandler
from pydantic_core import CoreSchema, core_schema

from sinks.base import BadOption, Message, Unsendable
from sinks.wire import digits_kept, quoted

Placeholder = Callable[[Message, str], str]

PLACES = "{kind}, {key}, {sink}, {message_id}, {header.NAME}, {header.NAME:default}"

_PIECE = re.compile(r"(?P<brace>\{\{|\}\})|\{(?P<place>[^{}]*)\}|(?P<text>[^{}]+)|(?P<stray>[{}])")


class TemplateError(Unsendable):
    """The message lacks a value that the template needs. The error names the placeholder, but quotes no data."""


class Template:
    """A text with placeholders, such as `"orders.{kind}"`, that `render` fills in from a message. Templates with the
    same text are equal.

    Raises:
        ValueError: a placeholder is unknown, or a brace has no partner; the text says what was expected.
    """

    def __init__(self, text: str) -> None:
        if not text:
            raise ValueError("a template that is not empty")
        self.text = text
        self._parts = _parse(text)
        self.constant = self._parts[0] if len(self._parts) == 1 and isinstance(self._parts[0], str) else None
        """The text that every message gets, if the template has no placeholder; else None."""

    @property
    def literals(self) -> list[str]:
        """The literal texts between the placeholders."""
        return [part for part in self._parts if isinstance(part, str)]

    @property
    def places(self) -> set[str]:
        """The names of the placeholders, without their defaults: `kind`, `header.queue`."""
        return {piece["place"].partition(":")[0] for piece in _PIECE.finditer(self.text) if piece["place"]}

    def example(self, sink: str = "x") -> str:
        """Return a sample name, in which each placeholder is replaced by its default or by a dummy value.

        Sinks validate this sample at start-up, so that a bad template is reported as a configuration error instead of
        making messages dead.
        """
        blank_message = Message(0, "x", None, None, None, {}, UUID(int=0), 1, 0)

        def fill(part: Placeholder) -> str:
            try:
                return part(blank_message, sink) or "x"
            except TemplateError:
                return "x"

        return "".join([part if isinstance(part, str) else fill(part) for part in self._parts])

    def pieces(self, message: Message, sink: str) -> list[tuple[str, bool]]:
        """Return the texts that `render` would join, each with whether it comes from a placeholder and so may need
        escaping. Raises `TemplateError` as `render` does, but not for an empty result."""
        return [(part, False) if isinstance(part, str) else (part(message, sink), True) for part in self._parts]

    def render(self, message: Message, sink: str) -> str:
        """Return the text with its placeholders filled in from `message`; `sink` is the value of `{sink}`.

        Raises:
            TemplateError: a header or the key is missing and has no default, a header is an array or an object, or the
                result is empty.
        """
        if self.constant is not None:
            return self.constant
        name = "".join([part if isinstance(part, str) else part(message, sink) for part in self._parts])
        if not name:
            raise TemplateError(f'"{self.text}" gives an empty name')
        return name

    def refusal(self, name: str, expected: str) -> Unsendable:
        """Return the error for a message whose rendered `name` is invalid. `expected` describes a valid name."""
        return Unsendable(f'"{self.text}" gives {quoted(name)}; expected {expected}')

    def check(self, option: str, sink: str, is_valid: Callable[[str], bool], expected: str) -> None:
        """Raise `BadOption` for `option` unless the template's `example` for the sink named `sink` is a valid name."""
        name = self.example(sink)
        if not is_valid(name):
            raise BadOption(option, f"{expected}, but this template gives names such as {quoted(name)}")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Template) and other.text == self.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __repr__(self) -> str:
        return f"Template({self.text!r})"

    def __str__(self) -> str:
        return self.text

    @classmethod
    def __get_pydantic_core_schema__(cls, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        from_text = core_schema.no_info_after_validator_function(cls, core_schema.str_schema(strict=True))
        return core_schema.json_or_python_schema(
            json_schema=from_text,
            python_schema=core_schema.union_schema(
                [core_schema.is_instance_schema(cls), from_text], mode="left_to_right"
            ),
            serialization=core_schema.to_string_ser_schema(when_used="always"),
        )


def _parse(text: str) -> list[str | Placeholder]:
    parts: list[str | Placeholder] = [""]
    for piece in _PIECE.finditer(text):
        if piece["stray"]:
            raise ValueError("a template whose braces come in pairs (a brace itself is written twice)")
        if piece["place"] is not None:
            parts += [_parse_placeholder(piece["place"]), ""]
        else:
            parts[-1] = f"{parts[-1]}{piece['text'] or piece['brace'][0]}"
    return [part for part in parts if part]


def _parse_placeholder(source: str) -> Placeholder:
    name, colon, default_text = source.partition(":")
    default = default_text if colon else None
    if name == "key":
        return _placeholder_with_default("key", source, default, lambda message: message.key)
    if name.startswith("header.") and name != "header.":
        header = name.removeprefix("header.")
        if header == "queue" and default is not None:
            return _placeholder_with_default('header "queue"', source, default, _queue_of)
        return _placeholder_with_default(
            f'header "{header}"', source, default, lambda message: message.headers.get(header)
        )
    if source not in _SIMPLE_PLACEHOLDERS:
        raise ValueError(f"a template with {PLACES}; there is no {{{source}}}")
    return _SIMPLE_PLACEHOLDERS[source]


def _queue_of(message: Message) -> Any:
    queue = message.headers.get("queue")
    return None if queue == "" else queue


_SIMPLE_PLACEHOLDERS: dict[str, Placeholder] = {
    "kind": lambda message, sink: message.kind,
    "sink": lambda message, sink: sink,
    "message_id": lambda message, sink: str(message.message_id),
}


def _placeholder_with_default(
    label: str, source: str, default: str | None, get_value: Callable[[Message], Any]
) -> Placeholder:
    def render(message: Message, sink: str) -> str:
        value = get_value(message)
        if isinstance(value, str):
            return value
        if value is None:
            if default is None:
                raise TemplateError(f"{label} is missing, and {{{source}}} has no default")
            return default
        if isinstance(value, (int, float)):
            return digits_kept(value)
        raise TemplateError(f"{label} is not a text, as {{{source}}} needs it, but {type(value).__name__}")

    return render
