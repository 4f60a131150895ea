"""Maps a message's kind to the name that a consumer has for it: a Sidekiq class, a Celery task, or a BullMQ job."""

import re
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Annotated, Any, ClassVar, Final, Literal

from pydantic import BeforeValidator, Field

from sinks.contract.options import SinkOptions
from sinks.wire import quoted

Naming = Literal["unchanged", "PascalCase", "camelCase", "snake_case", "kebab-case"]

NAMING_KEYS: Final = ("names", "naming", "name_separator", "name_prefix", "name_suffix")
MAX_LISTED_KINDS: Final = 20
"""The maximum number of kinds that one warning lists."""

_BETWEEN_NAMESPACES: Final = re.compile(r"[./:\\]+")
_BETWEEN_WORDS: Final = re.compile(r"[\s_-]+")
_CHANGE_OF_CASE: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


def _check_flat(names: Any) -> Any:
    if isinstance(names, dict) and any(isinstance(name, dict) for name in names.values()):
        raise ValueError('a name for each kind, with quotes around a kind that has dots: { "order.paid" = "Paid" }')
    return names


class NamingOptions(SinkOptions):
    """The keys of a sink whose consumers find a job's code by its name. See docs/sinks/names.md."""

    names_ruby_classes: ClassVar[bool] = False
    """True if the sink's usual consumers resolve a job's name as a Ruby class."""

    names: Annotated[dict[str, Annotated[str, Field(min_length=1)]], BeforeValidator(_check_flat)] = Field(default={})
    """The consumer's name for each of these kinds, such as `{ send_receipt = "Billing::Receipt" }`."""
    naming: Naming = "unchanged"
    """The spelling of a kind that `names` does not list. `"PascalCase"` turns `send_receipt` into `SendReceipt`."""
    name_separator: str = "."
    """The namespace separator for `naming`. It replaces the dots, slashes, backslashes and colons in a kind."""
    name_prefix: str = ""
    """A prefix for the name of any kind that `names` does not list, such as a module."""
    name_suffix: str = ""
    """A suffix for the name of any kind that `names` does not list, such as `Job`."""

    def name_of(self, kind: str) -> str:
        """Return the consumer's name for a kind."""
        return self.names.get(kind) or _apply_naming(
            kind, self.naming, self.name_separator, self.name_prefix, self.name_suffix
        )


def name_warnings(options: SinkOptions, kinds: Iterable[str]) -> list[str]:
    """Return a warning with its remedy if the sink needs Ruby class names, and some kinds map to invalid names."""
    if not (isinstance(options, NamingOptions) and options.names_ruby_classes):
        return []
    invalid_kinds = sorted({kind for kind in kinds if not is_ruby_class(options.name_of(kind))})
    if not invalid_kinds:
        return []
    rule = "" if options.naming == "PascalCase" else 'naming = "PascalCase", or '
    remedy = f'give the sink {rule}names = {{ {listed(invalid_kinds[:1])} = "TheClass" }}'
    return [f"a worker raises NameError for kinds that give no Ruby class: {listed(invalid_kinds)}; {remedy}"]


def listed(names: Sequence[str]) -> str:
    """Return the first `MAX_LISTED_KINDS` names in quotes, and the number of the others."""
    text = ", ".join(map(quoted, names[:MAX_LISTED_KINDS]))
    omitted_count = len(names) - MAX_LISTED_KINDS
    if omitted_count > 0:
        text += f" and {omitted_count:,} more"
    return text


def are_class_names(kinds: Iterable[str]) -> bool:
    """Return whether all kinds are Ruby classes as they are. `SMS` is one, but `SEND_MAIL` is rather a constant."""
    return all(is_ruby_class(kind) and not (kind.isupper() and "_" in kind) for kind in kinds)


def is_ruby_class(name: str) -> bool:
    """Return whether `name` can be the name of a Ruby class, such as `Billing::Receipt`."""
    return all(part[:1].isupper() and part.isidentifier() for part in name.removeprefix("::").split("::"))


@lru_cache(maxsize=4096)
def _apply_naming(kind: str, naming: Naming, separator: str, prefix: str, suffix: str) -> str:
    # Keep a kind that is already a class name, because such jobs may share the sink with others. An all-uppercase kind
    # is more likely an enum value, so it is converted.
    if naming == "PascalCase" and is_ruby_class(kind) and not kind.isupper():
        return kind
    name = kind
    if naming != "unchanged":
        parts = [_convert_case(part, naming) for part in _BETWEEN_NAMESPACES.split(kind)]
        name = separator.join(filter(None, parts)) or kind
    if not prefix[-1:].isalnum():
        # Do not repeat a module prefix that the kind already has. A prefix without a separator is always added, because
        # `App` matches `Apply` only by chance.
        name = name.removeprefix(prefix)
    return prefix + name.removesuffix(suffix) + suffix


def _convert_case(text: str, naming: Naming) -> str:
    if naming in ("snake_case", "kebab-case"):
        words = _BETWEEN_WORDS.split(_CHANGE_OF_CASE.sub("_", text).lower())
        return ("_" if naming == "snake_case" else "-").join(filter(None, words))
    words = [word.lower() if word.isupper() else word for word in _BETWEEN_WORDS.split(text)]
    name = "".join(word[:1].upper() + word[1:] for word in words)
    return name if naming == "PascalCase" else name[:1].lower() + name[1:]
