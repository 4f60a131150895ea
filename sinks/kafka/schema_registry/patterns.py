r"""The regular expressions of JSON Schema, which are ECMAScript's.

The library jsonschema reads them as Python's: `\p{L}` is an error there, `\d` takes the digits of every script, and `$`
allows a final line break. It has no option for another engine, and four of its keywords match patterns. So its modules
get a stand-in for `re`, which differs from `re` only inside `as_ecmascript`.

The library jsonschema-rs needs no stand-in, but it refuses common patterns, such as those with `[\w-.]` or `(?i)`.
Revisit this if jsonschema gets such an option.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from importlib import import_module
from typing import Any, Final

from jsonschema import FormatChecker
from regress import Regex, RegressError

from relay.basics.private_api import private_api
from sinks.kafka.schema_registry.registry import SchemaUnavailable

_ACTIVE: Final = ContextVar("ecmascript_patterns", default=False)
_SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_ESCAPE: Final = re.compile(r"(?P<set>\\[dDsSwW]|\\[pP]\{[^}]*\})-|\\(?P<sign>[ -/:-@\[-`{-~])")
_IGNORE_CASE: Final = "(?i)"


@lru_cache(maxsize=1024)
def compiled(pattern: str) -> Callable[[str], object]:
    r"""Return a function whose result is true if a pattern matches somewhere in a text. Raises `SchemaUnavailable`.

    Registries check patterns with Java, so schemas have forms that ECMAScript's Unicode mode refuses. `\_`, `[\w-.]`
    and a leading `(?i)` are respelled. Python's engine gets what remains, such as `\A` or a lone brace.
    """
    with suppress(RegressError, UnicodeError):
        respelled = _ESCAPE.sub(_respell, pattern.removeprefix(_IGNORE_CASE))
        regex = Regex(respelled, "ui" if pattern.startswith(_IGNORE_CASE) else "u")
        return lambda text: regex.find(_SURROGATE.sub("\ufffd", text)) is not None
    try:
        return re.compile(pattern, 0 if pattern.startswith("(?u)") else re.ASCII).search
    except re.error, ValueError:
        raise SchemaUnavailable(f"the schema's pattern {pattern[:100]} is no regular expression") from None


def _respell(match: re.Match[str]) -> str:
    return rf"{match['set']}\x2d" if match["set"] else rf"\x{ord(match['sign']):02x}"


FORMAT_CHECKER: Final = FormatChecker(formats=())
"""The format checker for validating a schema itself. It compiles each pattern, and checks no other format."""
FORMAT_CHECKER.checks("regex")(lambda pattern: not isinstance(pattern, str) or bool(compiled(pattern)))


@contextmanager
def as_ecmascript() -> Iterator[None]:
    """Make jsonschema match patterns by `compiled`, in this thread only."""
    token = _ACTIVE.set(True)
    try:
        yield
    finally:
        _ACTIVE.reset(token)


class _Re:
    """The module `re`, as jsonschema sees it."""

    def search(self, pattern: str, text: str, *flags: int) -> object:
        return compiled(pattern)(text) if _ACTIVE.get() else re.search(pattern, text, *flags)

    def __getattr__(self, name: str) -> Any:
        return getattr(re, name)


with private_api("jsonschema"):
    for _name in ("_keywords", "_legacy_keywords", "_utils"):
        _module = import_module(f"jsonschema.{_name}")
        _ = _module.re
        vars(_module)["re"] = _Re()
