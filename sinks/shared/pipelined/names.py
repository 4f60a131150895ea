"""Renders routing keys and subjects. Dots separate their words, so values are escaped to keep them from adding
words.
"""

import re
from collections.abc import Callable
from typing import Any, Final

from sinks.base import Message
from sinks.template import Template
from sinks.wire import header_text

MAX_CACHED_KINDS: Final = 1000
"""The maximum number of kinds whose rendered names are cached."""


def examples(template: Template, sink: str) -> list[str]:
    """Return sample names that depend only on the template. If a sample is invalid, the configuration is at fault."""
    without_empty_defaults = re.sub(r"\{(?:key|header\.[^{}:]+):\}", "", template.text)
    return [template.example(sink), Template(without_empty_defaults).example(sink) if without_empty_defaults else ""]


class DottedTemplate:
    """A template in which the key and each header are one word: their dots become `%2E`. The kind keeps its dots, as
    does a placeholder that is the whole template.

    Args:
        escape: encodes the broker's other special characters in any value. It must turn `%` into `%25`.
    """

    def __init__(self, template: Template, sink: str, escape: Callable[[str], str]) -> None:
        self._template = template
        self._sink = sink
        self._escape = escape
        self._is_sole_placeholder = re.fullmatch(r"\{[^{}]*\}", template.text) is not None
        self._uses_key = "key" in template.places
        self._uses_headers = any(placeholder.startswith("header.") for placeholder in template.places)
        # Most templates depend on the kind alone, and a sink has few kinds.
        self._by_kind: dict[str, str] | None = {} if template.places <= {"kind", "sink"} else None

    def render(self, message: Message) -> str:
        """Return the message's name. Raises `TemplateError` as `Template.render` does."""
        if self._by_kind is None or len(self._by_kind) >= MAX_CACHED_KINDS:
            return self._render(message)
        if message.kind not in self._by_kind:
            self._by_kind[message.kind] = self._render(message)
        return self._by_kind[message.kind]

    def _render(self, message: Message) -> str:
        key = message.key
        headers = message.headers
        if self._uses_key and key is not None:
            key = self._escape_word(key)
        if self._uses_headers:
            headers = {name: self._escape_header(value) for name, value in headers.items()}
        escaped_message = message._replace(kind=self._escape(message.kind), key=key, headers=headers)
        return self._template.render(escaped_message, self._sink)

    def _escape_header(self, value: Any) -> Any:
        return self._escape_word(header_text(value)) if isinstance(value, str | int | float) else value

    def _escape_word(self, text: str) -> str:
        return self._escape(text) if self._is_sole_placeholder else self._escape(text).replace(".", "%2E")
