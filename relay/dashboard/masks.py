"""Masks by path in JSON text.

The text is never parsed into values and written again. So all that is not masked keeps its exact bytes, a name that
occurs twice is masked twice, and neither depth nor a text that was cut off is a problem.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

MASK: Final = b'"***"'
DEEPEST_INDENT: Final = 20
_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.?)*+"?|[{}\[\]:,]|[^\s"{}\[\]:,]+', re.DOTALL)

Rests = frozenset[tuple[str, ...]]
"""What is left of each path at a place in the document. An empty rest: this value is masked."""


@dataclass(slots=True)
class _Level:
    rests: Rests
    index: int | None
    """Of the current item of a list; None in an object."""


def rests_at(root: str, paths: Iterable[str]) -> Rests:
    """What the paths say about `payload` or `headers`; empty: nothing there is masked."""
    # "card.**" also stands for "card" itself, which may be a string.
    return _step(frozenset(tuple(re.sub(r"(\.\*\*)+$", "", path).casefold().split(".")) for path in paths), root)


def masked(text: bytes, rests: Rests, encoding: str = "utf-8") -> bytes:
    """Valid JSON text, or its beginning, with `"***"` for each value that a path names."""
    pieces, kept_from = [], 0
    for start, end in _spans(text, rests, encoding) if rests else ():
        pieces += [text[kept_from:start], MASK]
        kept_from = end
    return b"".join([*pieces, text[kept_from:]])


def indented(text: bytes) -> bytes:
    """The same tokens, one value a line."""
    pieces, depth, before = [], 0, b""
    for token in _TOKEN.findall(text):
        closes, opened = token in b"}]", before in (b"{", b"[")
        depth -= closes
        if before == b"," or closes != opened:
            pieces.append(b"\n" + b"  " * min(depth, DEEPEST_INDENT))
        pieces.append(b": " if token == b":" else token)
        depth += token in b"{["
        before = token
    return b"".join(pieces)


def _spans(text: bytes, rests: Rests, encoding: str) -> Iterator[tuple[int, int]]:
    levels: list[_Level] = []
    tokens = _TOKEN.finditer(text)
    expects_name = False
    for found in tokens:
        token = found[0]
        if token in b"}]":
            levels.pop()
        elif token == b",":
            level = levels[-1]
            expects_name = level.index is None
            if level.index is not None:
                level.index += 1
                rests = _step(level.rests, str(level.index))
        elif expects_name:
            rests, expects_name = _step_by_name(levels[-1].rests, _name(token, encoding)), False
        elif token == b":":
            continue
        elif () in rests:
            yield found.start(), _end_of(found, tokens, len(text))
        elif token in b"{[":
            expects_name = token == b"{"
            levels.append(_Level(rests, None if expects_name else 0))
            rests = _step(rests, "0")


def _end_of(first: re.Match[bytes], tokens: Iterator[re.Match[bytes]], length: int) -> int:
    """Where the value ends that begins with this token."""
    depth = int(first[0] in b"{[")
    if not depth:
        return first.end()
    for found in tokens:
        depth += (found[0] in b"{[") - (found[0] in b"}]")
        if not depth:
            return found.end()
    return length


def _name(token: bytes, encoding: str) -> str:
    try:
        return str(json.loads(token.decode(encoding, errors="replace"))).casefold()
    except ValueError:
        return ""  # The text was cut off in this name, so no value follows.


def _step_by_name(rests: Rests, name: str) -> Rests:
    """A path cannot tell the one name `a.b` from `b` inside `a`, so it masks both."""
    whole = _step(rests, name)
    for part in name.split("."):
        rests = rests if () in rests else _step(rests, part)
    return whole | rests


def _step(rests: Rests, name: str) -> Rests:
    """The rests one level down. `*` stands for any one name or index, `**` for any number of them."""
    found: set[tuple[str, ...]] = set()
    for rest in rests:
        while rest[:1] == ("**",):
            found |= {rest} if len(rest) > 1 else {()}
            rest = rest[1:]
        if rest and rest[0] in ("*", name):
            found.add(rest[1:])
    return frozenset(found)
