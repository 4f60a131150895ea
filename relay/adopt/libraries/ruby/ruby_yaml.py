"""Safely reads YAML that Ruby's Psych wrote. No object is instantiated, and only allow-listed tags are accepted.

libyaml's events are converted to plain values by the rules of Psych's `ScalarScanner` (`lib/psych/scalar_scanner.rb`),
which differ from PyYAML's. A Ruby symbol, date or object raises `Unreadable`, because it is safer to skip a job than to
run it with altered arguments.
"""

import base64
import calendar
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import yaml

LARGEST: Final = 1_048_576
"""The maximum number of characters in a document, both as YAML and as JSON with its aliases expanded."""
DEEPEST: Final = 100
"""The maximum nesting depth of arrays and hashes, as in Ruby's JSON library."""

OBJECT: Final = "!ruby/object:"
_HASHES: Final = frozenset({"tag:yaml.org,2002:map", "!ruby/hash:ActiveSupport::HashWithIndifferentAccess"})
"""The tags of mappings that become plain JSON objects."""
_STRINGS: Final = frozenset({"tag:yaml.org,2002:str", "!"})
_BINARY: Final = frozenset({"tag:yaml.org,2002:binary", "!binary"})

_NULL: Final = frozenset({"", "~", "null"})
_TRUE: Final = frozenset({"yes", "true", "on"})
_FALSE: Final = frozenset({"no", "false", "off"})
_INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,999})")
_FLOAT: Final = re.compile(r"-?[0-9]{1,400}\.[0-9]{1,400}(?:e[+-][0-9]{1,3})?")
_DATE: Final = re.compile(r"(\d{4})-(\d{1,2})-(\d{1,2})", re.ASCII)
_TIME: Final = re.compile(
    r"-?\d{4}-(\d{1,2})-(\d{1,2})(?:[Tt]|\s+)(\d{1,2}):(\d\d):(\d\d)(?:\.\d*)?(?:\s*(?:Z|[-+]\d{1,2}:?(?:\d\d)?))?",
    re.ASCII,
)
_NOT_TEXT: Final = re.compile(
    r":.+"  # a symbol
    r"|(?i:[-+]?\.inf|\.nan)"
    r"|[-+]?\d[\d_]*(?::[0-5]?\d){1,2}(?:\.[\d_]*)?"  # base 60
    r"|(?![-+]?\.$)[-+]?(?:\d[\d_,]*)?\.\d*(?:[eE][-+]\d+)?"
    r"|[-+]?(?:0b[01_,]+|0[0-7_,]+|0|[1-9](?:[,_]?\d)*|0x[\da-fA-F_,]+)",
    re.ASCII | re.DOTALL,
)
"""Matches scalars that Psych reads as a symbol, or as a number in a notation that it never writes."""

_Loader: Final[Any] = getattr(yaml, "CLoader", yaml.Loader)  # only its parser is used: no value is constructed


class Unreadable(ValueError):
    """The YAML is invalid, too large, or has other values than JSON can hold, such as a Ruby symbol or object.

    The error's text gives the reason, and quotes nothing of the document but tags.
    """


class RubyObject(NamedTuple):
    """A Ruby object's class name and instance variables, as read from YAML."""

    name: str
    """The name of the object's class."""
    attributes: dict[str, Any]


def class_of(text: str) -> str:
    """Return the Ruby class in the document's first tag, without parsing the rest; "" if there is no such tag."""
    match = re.match(r"\s*---\s+!ruby/[\w-]+:([A-Za-z_][\w:]*)", text[:1000])
    return match[1] if match else ""


def read_object(text: str, name: str) -> RubyObject:
    """Read a document that is one object of the class `name`, made of plain values.

    Raises:
        Unreadable: the text is not valid YAML for such an object; it contains a symbol, a date or another object; or it
            is larger than `LARGEST` or deeper than `DEEPEST`.
    """
    if len(text) > LARGEST:
        raise Unreadable(f"{len(text)} characters of YAML; at most {LARGEST} are read")
    try:
        return _Reader(text).document(name)
    except (yaml.YAMLError, UnicodeError) as error:
        problem = getattr(error, "problem", None) or getattr(error, "reason", None) or "unreadable"
        raise Unreadable(f"no YAML of Ruby: {problem}") from None  # the error's own text quotes the document


class _Value(NamedTuple):
    value: Any
    size: int
    """A lower bound of the value's length in JSON, in characters."""
    levels: int = 0
    """The nesting depth of the arrays and hashes in the value."""


class _Reader:
    """Builds the values of one document from its events."""

    def __init__(self, text: str) -> None:
        self._events: Iterator[Any] = yaml.parse(text, Loader=_Loader)
        self._anchors: dict[str, _Value | None] = {}
        """Values by anchor name. None while a value is being read, as an alias to it would be a cycle."""

    def document(self, name: str) -> RubyObject:
        event: Any = None
        for expected in (yaml.StreamStartEvent, yaml.DocumentStartEvent, yaml.MappingStartEvent):
            event = next(self._events, None)
            if not isinstance(event, expected):
                raise Unreadable(f"expected an object of {name}")
        if event.tag != OBJECT + name:
            raise Unreadable(f"expected an object of {name}, not {event.tag or 'a hash'}")
        attributes = self._mapping(event.anchor, 1).value
        for expected in (yaml.DocumentEndEvent, yaml.StreamEndEvent):
            if not isinstance(next(self._events, None), expected):
                raise Unreadable("expected one document")
        return RubyObject(name, attributes)

    def _read_value(self, event: Any, depth: int) -> _Value:
        """Read the YAML value that begins with the parser's `event`, and is nested in `depth` arrays and hashes."""
        if isinstance(event, yaml.AliasEvent):
            target = self._anchors.get(event.anchor)
            if target is None:
                raise Unreadable("an alias of a value that contains it, or of none")
            if depth + target.levels > DEEPEST:
                raise Unreadable(f"more than {DEEPEST} levels deep")
            return target
        if isinstance(event, yaml.ScalarEvent):
            return self._store_anchor(event.anchor, _Value(_scalar(event), len(event.value) + 1))
        if depth >= DEEPEST:
            raise Unreadable(f"more than {DEEPEST} levels deep")
        if isinstance(event, yaml.MappingStartEvent):
            if event.tag is not None and event.tag not in _HASHES:
                raise Unreadable(_describe_tag(event.tag))
            return self._mapping(event.anchor, depth + 1)
        if event.tag is not None and event.tag != "tag:yaml.org,2002:seq":
            raise Unreadable(_describe_tag(event.tag))
        return self._sequence(event.anchor, depth + 1)

    def _mapping(self, anchor: str | None, depth: int) -> _Value:
        mapping: dict[str, Any] = {}
        size = 1
        levels = 0
        self._open_anchor(anchor)
        for event in self._events:
            if isinstance(event, yaml.MappingEndEvent):
                break
            key, length, _ = self._read_value(event, depth)
            if not isinstance(key, str):
                raise Unreadable("a hash with a key that is no text")
            if key == "<<" and event.tag is None:
                raise Unreadable("a merge of hashes")
            mapping[key], value_size, value_levels = self._read_value(next(self._events), depth)
            size = _check_size(size + length + value_size)
            levels = max(levels, value_levels)
        return self._store_anchor(anchor, _Value(mapping, size, levels + 1))

    def _sequence(self, anchor: str | None, depth: int) -> _Value:
        elements: list[Any] = []
        size = 1
        levels = 0
        self._open_anchor(anchor)
        for event in self._events:
            if isinstance(event, yaml.SequenceEndEvent):
                break
            value, value_size, value_levels = self._read_value(event, depth)
            elements.append(value)
            size = _check_size(size + value_size)
            levels = max(levels, value_levels)
        return self._store_anchor(anchor, _Value(elements, size, levels + 1))

    def _open_anchor(self, anchor: str | None) -> None:
        if anchor is not None:
            self._anchors[anchor] = None

    def _store_anchor(self, anchor: str | None, value: _Value) -> _Value:
        if anchor is not None:
            self._anchors[anchor] = value
        return value


def _check_size(size: int) -> int:
    if size > LARGEST:
        raise Unreadable(f"more than {LARGEST} characters once its aliases are written out")
    return size


def _describe_tag(tag: str) -> str:
    return f"a value of {tag[:200]}"


def _scalar(event: Any) -> Any:
    text: str = event.value
    if event.tag in _BINARY:
        try:
            return base64.b64decode(text, validate=False).decode()
        except ValueError:
            raise Unreadable("a text of bytes that are no UTF-8") from None
    if event.tag is not None and event.tag not in _STRINGS:
        raise Unreadable(_describe_tag(event.tag))
    if event.tag is not None or event.style not in {None, ""}:
        return text
    return _plain_scalar(text)


def _plain_scalar(text: str) -> Any:
    """Return the null, boolean, number or text that Ruby reads from a scalar with neither quotes nor a tag.

    Raises `Unreadable` for a symbol, a date, a time, or a number in a notation that Ruby does not write.
    """
    lower = text.lower() if len(text) <= 5 else text
    if lower in _NULL:
        return None
    if lower in _TRUE:
        return True
    if lower in _FALSE:
        return False
    if _INTEGER.fullmatch(text):
        return int(text)
    if _FLOAT.fullmatch(text):
        number = float(text)
        if abs(number) != float("inf"):
            return number
    if _NOT_TEXT.fullmatch(text) or _is_date(text) or _is_time(text):
        raise Unreadable("a symbol, a date, a time or a number in another notation than Ruby writes")
    return text


def _is_date(text: str) -> bool:
    """Return whether Psych reads `text` as a date. An impossible day is a string, which Psych writes unquoted."""
    if (match := _DATE.fullmatch(text)) is None:
        return False
    year, month, day = map(int, match.groups())
    # Older versions of Psych have the Julian calendar up to 1582.
    is_leap = calendar.isleap(year) or (year <= 1582 and year % 4 == 0)
    return 1 <= month <= 12 and 1 <= day <= calendar.monthrange(2000 if is_leap else 2001, month)[1]


def _is_time(text: str) -> bool:
    """Return whether Psych reads `text` as a time. Ruby accepts day 31 of any month, 24:00:00, and a leap second."""
    if (match := _TIME.fullmatch(text)) is None:
        return False
    month, day, hour, minute, second = map(int, match.groups())
    if not (1 <= month <= 12 and 1 <= day <= 31):
        return False
    return (hour, minute, second) <= (24, 0, 0) and minute < 60 and second <= 60
