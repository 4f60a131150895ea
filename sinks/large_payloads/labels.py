"""The label in an object's name, by which an erasure finds the object after the database has forgotten its message.

A label is `CREATED.KIND.HASHES`: the time of the insert in microseconds, the kind in base32, and a hash of the key and
of each header. A kind or hashes that do not fit are replaced by `_`. Labels are stored, so this format cannot change.
"""

import json
import re
from base64 import b32decode, b32encode
from collections.abc import Iterable
from hashlib import sha256
from typing import Any, Final, NamedTuple

from sinks.base import Message
from sinks.basics.patterns import matches

LONGEST: Final = 255
"""The maximum length of a label. Some storage servers use the label as the name of a directory."""
_LONGEST_KIND: Final = 96
_HASH_LENGTH: Final = 10
_OMITTED: Final = "_"
_RELAY_HEADER_PREFIX: Final = "relay."
"""The prefix of the headers that are left out, so that a replay has the label of the original."""
_FORMAT: Final = re.compile(r"(-?[0-9]+)\.(_|(?:[A-Z2-7]{8})*)\.([A-Z2-7]+_?)")


class Label(NamedTuple):
    """A parsed label. A method returns None if the label omits the information that the method needs."""

    created_us: int
    kind: str | None
    hashes: list[str]

    @classmethod
    def parse(cls, text: str) -> Label | None:
        if not (parts := _FORMAT.fullmatch(text)):
            return None
        kind = None if parts[2] == _OMITTED else b32decode(parts[2]).rstrip(b"\0").decode(errors="replace")
        return cls(int(parts[1]), kind, re.findall(f".{{1,{_HASH_LENGTH}}}", parts[3]))

    def has_key(self, key: str) -> bool:
        return self.hashes[0] == _hash(self.created_us, None, key)

    def has_header(self, name: str, values: Iterable[Any]) -> bool | None:
        """Return whether the header has one of these values."""
        if any(_hash(self.created_us, name, value) in self.hashes for value in values):
            return True
        return None if _OMITTED in self.hashes or name.startswith(_RELAY_HEADER_PREFIX) else False

    def has_kind(self, pattern: str) -> bool | None:
        """Return whether the kind matches a pattern with `*` and `?`."""
        return None if self.kind is None else matches(pattern, self.kind)


def label_of(message: Message) -> str:
    """Return the text of a message's label."""
    data = message.kind.encode(errors="replace")
    kind = b32encode(data + bytes(-len(data) % 5)).decode()  # Whole groups of five bytes need no "=".
    start = f"{message.created_us}.{kind if len(kind) <= _LONGEST_KIND else _OMITTED}."
    names = sorted(name for name in message.headers if not name.startswith(_RELAY_HEADER_PREFIX))
    pairs = [(None, message.key), *((name, message.headers[name]) for name in names)]
    max_hashes = (LONGEST - len(start) - len(_OMITTED)) // _HASH_LENGTH
    hashes = "".join([_hash(message.created_us, name, value) for name, value in pairs[:max_hashes]])
    return start + hashes + (_OMITTED if len(pairs) > max_hashes else "")


def _hash(created_us: int, name: str | None, value: Any) -> str:
    """Hash a header, or the key if `name` is None. The time is a salt, so equal values get different hashes."""
    try:
        text = json.dumps([created_us, name, json.loads(json.dumps(value), parse_float=_number)], sort_keys=True)
    # The value is nested too deeply or has too many digits, so an erasure cannot specify it either.
    except RecursionError, ValueError:
        text = ""
    return b32encode(sha256(text.encode()).digest())[:_HASH_LENGTH].decode()


def _number(text: str) -> float:
    """Parse a number, and return 7 for 7.0, because PostgreSQL treats them as equal."""
    number = float(text)
    return int(number) if number.is_integer() else number
