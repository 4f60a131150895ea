"""Masks values in JSON text by their path.

The text is scanned as tokens instead of being parsed and serialized again. Unmasked values therefore keep their exact
bytes, duplicate names are all masked, and deeply nested or truncated text needs no special handling.
"""

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

MASK: Final = b'"***"'
MAX_INDENT: Final = 20
ARGUMENT_KEYS: Final = ("args", "kwargs", "arguments")
"""The keys under which the payloads of job libraries hold a job's arguments. A path may leave them out."""
_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.?)*+"?|[{}\[\]:,]|[^\s"{}\[\]:,]+', re.DOTALL)

Suffixes = frozenset[tuple[str, ...]]
"""What remains to be matched of each mask path at one place in a JSON document, as tuples of names: inside `card`, the
path `card.number` leaves `("number",)`. An empty tuple means that the value at this place is masked."""


@dataclass(slots=True)
class _Level:
    suffixes: Suffixes
    index: int | None
    """The index of the current item in a list; None in an object."""


def paths_under(root: str, paths: Iterable[str]) -> Suffixes:
    """Return the rest of each dotted mask path that applies inside `root` (`payload` or `headers`), for `masked`. Empty
    if nothing there is masked."""
    all_paths = list(paths)
    if all_paths:
        # A Celery task's headers repeat its arguments inside a string, which no path can match. Mask them entirely.
        all_paths.append("headers.celery.headers")
    # "card.**" also stands for "card" itself, which may be a string.
    trimmed_paths = (re.sub(r"(\.\*\*)+$", "", path) for path in all_paths)
    suffixes = _step(frozenset(tuple(path.casefold().split(".")) for path in trimmed_paths), root)
    if root == "payload":
        suffixes |= {(key, *suffix) for key in ARGUMENT_KEYS for suffix in suffixes}
    return suffixes


def masked(text: bytes, suffixes: Suffixes, encoding: str = "utf-8") -> bytes:
    """Return the JSON `text`, which may be cut off, with each value that `suffixes` (from `paths_under`) match replaced
    by `"***"`. Names match in any case; all other bytes are kept."""
    pieces = []
    kept_from = 0
    if suffixes:
        for start, end in _spans(text, suffixes, encoding):
            pieces += [text[kept_from:start], MASK]
            kept_from = end
    return b"".join([*pieces, text[kept_from:]])


def indented(text: bytes) -> bytes:
    """Indent JSON text to one value a line, leaving its tokens unchanged."""
    pieces = []
    depth = 0
    previous_token = b""
    for token in _TOKEN.findall(text):
        closes = token in b"}]"
        opened = previous_token in (b"{", b"[")
        if closes:
            depth -= 1
        if previous_token == b"," or closes != opened:
            pieces.append(b"\n" + b"  " * min(depth, MAX_INDENT))
        pieces.append(b": " if token == b":" else token)
        if token in b"{[":
            depth += 1
        previous_token = token
    return b"".join(pieces)


def _spans(text: bytes, suffixes: Suffixes, encoding: str) -> Iterator[tuple[int, int]]:
    levels: list[_Level] = []
    tokens = _TOKEN.finditer(text)
    expects_name = False
    for match in tokens:
        token = match[0]
        if token in b"}]":
            levels.pop()
        elif token == b",":
            level = levels[-1]
            expects_name = level.index is None
            if level.index is not None:
                level.index += 1
                suffixes = _step_into_item(level.suffixes, level.index)
        elif expects_name:
            suffixes = _step_by_name(levels[-1].suffixes, _name(token, encoding))
            expects_name = False
        elif token == b":":
            continue
        elif () in suffixes:
            yield match.start(), _end_of(match, tokens, len(text))
        elif token in b"{[":
            expects_name = token == b"{"
            levels.append(_Level(suffixes, None if expects_name else 0))
            suffixes = _step_into_item(suffixes, 0)


def _end_of(first: re.Match[bytes], tokens: Iterator[re.Match[bytes]], length: int) -> int:
    """Return the offset at which the JSON value that begins with the token `first` ends, consuming its `tokens`. Return
    `length`, that of the whole text, if the value is cut off."""
    if first[0] not in b"{[":
        return first.end()
    depth = 1
    for match in tokens:
        if match[0] in b"{[":
            depth += 1
        elif match[0] in b"}]":
            depth -= 1
        if not depth:
            return match.end()
    return length


def _name(token: bytes, encoding: str) -> str:
    try:
        return str(json.loads(token.decode(encoding, errors="replace"))).casefold()
    except ValueError:
        return ""  # The text was cut off in this name, so no value follows.


def _step_by_name(suffixes: Suffixes, name: str) -> Suffixes:
    """Return the suffixes that remain below the object key `name`. A mask path cannot tell the one key `a.b` from `b`
    inside `a`, so a key with dots is matched both whole and part by part."""
    whole = _step(suffixes, name)
    for part in name.split("."):
        if () not in suffixes:
            suffixes = _step(suffixes, part)
    return whole | suffixes


def _step_into_item(suffixes: Suffixes, index: int) -> Suffixes:
    """Return the suffixes that remain in an item of a list. A path that gives no index applies to every item."""
    without_index = {suffix for suffix in suffixes if not suffix[0].isdecimal()}
    return _step(suffixes, str(index)) | without_index


def _step(suffixes: Suffixes, name: str) -> Suffixes:
    """Return the suffixes one level down, below `name`. `*` stands for any one name or index, `**` for any number of
    them."""
    next_suffixes: set[tuple[str, ...]] = set()
    for suffix in suffixes:
        while suffix[:1] == ("**",):
            next_suffixes |= {suffix} if len(suffix) > 1 else {()}
            suffix = suffix[1:]
        if suffix and suffix[0] in ("*", name):
            next_suffixes.add(suffix[1:])
    return frozenset(next_suffixes)
