"""Reads a CloudEvent in the JSON format. Its data is cut out instead of parsed and dumped, so that it keeps its bytes.

Source: cloudevents/spec v1.0.2, `formats/json-format.md`.
"""

import base64
import json
import re
from typing import Any, Final, NamedTuple, NoReturn

from sinks.base import read_headers
from sinks.shared.envelopes.cloudevents import JSON_TYPE

_SPACE: Final = " \t\n\r"
_STRING: Final = r'"(?:[^"\\]++|\\.)*+"'
_NAME: Final = re.compile(rf"[{_SPACE}]*+({_STRING})[{_SPACE}]*+:([{_SPACE}]*+)")
_SEPARATOR: Final = re.compile(rf"[{_SPACE}]*+([,}}])")
_STRING_OR_BRACKET: Final = re.compile(rf"{_STRING}|[][{{}}]")
_DEPTHS: Final = {"[": 1, "{": 1, "]": -1, "}": -1}
_RELAY_PREFIX: Final = '{"specversion":"1.0","id":"'


class Malformed(Exception):
    """A document is not a CloudEvent. The error gives the reason, and never quotes the document."""


class Event(NamedTuple):
    """A CloudEvent that was read."""

    attributes: dict[str, Any]
    data: bytes
    is_text: bool = False
    """True if the data is known not to be JSON, even if it looks so."""


def _refuse_constant(constant: str) -> NoReturn:
    raise ValueError(constant)


_CHECKER: Final = json.JSONDecoder(parse_int=len, parse_float=len, parse_constant=_refuse_constant)
"""A decoder that accepts the same texts as PostgreSQL's type `json`: numbers of any length, and no NaN."""


def is_json(data: bytes) -> bool:
    """Return whether `data` can be the payload of a message."""
    try:
        _CHECKER.decode(data.decode())
    except ValueError, RecursionError:
        return False
    return True


def read_event(document: bytes) -> Event:
    """Return the event in a document, without the attributes that are null. Raises `Malformed`."""
    try:
        text = document.decode("utf-8-sig")
        members = _members_of(text)
        data = members.pop("data", None)
        attributes = {name: value for name, raw in members.items() if (value := read_headers(raw)) is not None}
    except ValueError, RecursionError:
        raise Malformed("it is not one JSON object in UTF-8") from None
    stripped_data = None if data is None else data.strip(_SPACE)
    if "data_base64" in attributes:
        if stripped_data not in (None, "null"):
            raise Malformed("it has both data and data_base64")
        return Event(attributes, _decode_base64(attributes.pop("data_base64")))
    if data is None or stripped_data is None:
        return Event(attributes, b"")
    if attributes.get("specversion") == "0.3" and attributes.pop("datacontentencoding", None):
        return Event(attributes, _decode_base64(json.loads(stripped_data)))
    if stripped_data.startswith('"') and not JSON_TYPE.fullmatch(
        str(attributes.get("datacontenttype") or "application/json")
    ):
        return Event(attributes, json.loads(stripped_data).encode(), is_text=True)
    # The relay adds no whitespace, so in its own events any whitespace around the data belongs to the payload.
    return Event(attributes, (data if text.startswith(_RELAY_PREFIX) else stripped_data).encode())


def _members_of(text: str) -> dict[str, str]:
    """Return the text of each member of a JSON object, with the spaces around it. Raises `ValueError`."""
    text = text.strip(_SPACE)
    if not text.startswith("{"):
        raise ValueError("no object")
    members = {}
    position = 1
    while name := _NAME.match(text, position):
        separator = _SEPARATOR.match(text, _end_of_value(text, name.end()))
        if not separator:
            break
        members[json.loads(name[1])] = text[name.start(2) : separator.start(1)]
        position = separator.end()
        if separator[1] == "}":
            if position == len(text):
                return members
            break
    raise ValueError("no object")


def _end_of_value(text: str, start: int) -> int:
    try:
        return _CHECKER.raw_decode(text, start)[1]
    except RecursionError:
        # PostgreSQL takes payloads that are nested more deeply than Python can parse.
        depth = 0
        for match in _STRING_OR_BRACKET.finditer(text, start):
            depth += _DEPTHS.get(match[0], 0)
            if not depth:
                return match.end()
        raise


def _decode_base64(text: Any) -> bytes:
    try:
        # Without `validate`, Python would skip invalid characters and return wrong data.
        return base64.b64decode("".join(text.split()), validate=True)
    except ValueError, AttributeError:
        raise Malformed("its data is not in base64") from None
