"""The rules of NATS subjects: tokens between dots, with the wildcards `*` for one token and `>` for the rest."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final
from urllib.parse import quote

from sinks.base import BadOption, Message
from sinks.shared.pipelined.names import DottedTemplate, examples
from sinks.template import Template

LONGEST: Final = 1000
"""The most bytes of a subject. The server closes a connection for a protocol line of over 4,096 bytes."""

SUBJECTS: Final = (
    f"a subject of at most {LONGEST:,} bytes, without empty tokens, spaces, quotes, backslashes, * or >, that does not "
    "begin with $ or _, as those of NATS itself do"
)

_SUBJECT: Final = re.compile(r'(?![$_])[^. *>"\\]+(?:\.[^. *>"\\]+)*')
_UNUSUAL: Final = re.compile(r'[ *>"\\%]|[^ -~]')


class Subjects:
    """Renders a sink's option `subject`. Raises `BadOption` if its fixed parts or defaults make no valid subject."""

    def __init__(self, template: Template, sink: str) -> None:
        if not all(map(_is_subject, examples(template, sink))):
            raise BadOption("subject", SUBJECTS)
        self._template = template
        self._dotted = DottedTemplate(template, sink, _escape)
        fixed, placeholder, _ = template.text.replace("{sink}", sink).partition("{")
        self.pattern = fixed[: fixed.rfind(".") + 1] + ">" if placeholder else fixed
        """A subject with a wildcard that matches all that the template can give, and possibly more."""

    def of(self, message: Message) -> str:
        """Return a message's subject. Raises `Unsendable` if the template gives no valid one."""
        subject = self._dotted.render(message)
        if self._template.constant is None and not _is_subject(subject):
            raise self._template.refusal(subject, SUBJECTS)
        return subject


def matches(pattern: str, subject: str) -> bool:
    """Return whether a subject with wildcards matches one without."""
    tokens = [{"*": r"[^.]+", ">": ".+"}.get(token) or re.escape(token) for token in pattern.split(".")]
    return re.fullmatch(r"\.".join(tokens), subject) is not None


@lru_cache(maxsize=256)
def _is_subject(subject: str) -> bool:
    return subject.isprintable() and len(subject.encode()) <= LONGEST and _SUBJECT.fullmatch(subject) is not None


def _escape(text: str) -> str:
    return _UNUSUAL.sub(_escape_character, text)


def _escape_character(found: re.Match[str]) -> str:
    character = found[0]
    return character if character.isprintable() and not character.isascii() else quote(character, safe="")
