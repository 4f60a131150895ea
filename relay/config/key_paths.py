"""Paths into the configuration's nested tables: `("sinks", "orders", "workers")` is `sinks.orders.workers`."""

import json
import re
from collections.abc import Collection, Iterable
from typing import Any, Final

KeyPath = tuple[str | int, ...]

MISSING: Final = object()

MAX_DEPTH: Final = 100
"""The maximum nesting depth of tables and lists in the configuration, and in a header on the command line."""

_BARE_KEY: Final = re.compile(r"[A-Za-z0-9_-]+")


def spell(path: KeyPath) -> str:
    """Format a path in TOML's notation: `sinks.orders.client."bootstrap.servers"`, `routes[0].kind`."""
    text = ""
    for part in path:
        if isinstance(part, int):
            text += f"[{part}]"
        else:
            if text:
                text += "."
            text += part if _BARE_KEY.fullmatch(part) else json.dumps(part, ensure_ascii=False)
    return text


def find(tree: Any, path: KeyPath) -> Any:
    """Return the value at `path` in the nested dicts and lists of `tree`, or `MISSING` if there is none."""
    value = tree
    for part in path:
        if isinstance(value, str):
            return MISSING
        try:
            value = value[part]
        except LookupError, TypeError:
            return MISSING
    return value


def put(tree: Any, path: KeyPath, value: Any) -> None:
    """Set the value at `path`, creating any missing tables on the way.

    Raises:
        ValueError: a value on the way is not a table. The message names its path.
    """
    for depth, part in enumerate(path[:-1], start=1):
        child = find(tree, (part,))
        if child is MISSING:
            child = tree[part] = {}
        if not isinstance(child, (dict, list)):
            raise ValueError(f"a table at {spell(path[:depth])}")
        tree = child
    tree[path[-1]] = value


def too_deep(value: Any) -> bool:
    """Return whether `value` has more than `MAX_DEPTH` levels of dicts and lists. It does not recurse."""
    level = [value]
    for _ in range(MAX_DEPTH):
        children: list[Any] = []
        for parent in level:
            if isinstance(parent, dict):
                children.extend(parent.values())
            elif isinstance(parent, list):
                children.extend(parent)
        level = children
    return any(isinstance(child, (dict, list)) for child in level)


def same_word(word: str, candidates: Iterable[str]) -> str | None:
    """Return the candidate that differs from `word` only in case, spaces, `-` and `_`; None without a clear match."""

    def letters(text: str) -> str:
        return re.sub(r"[\s_-]", "", text).lower()

    matches = [candidate for candidate in candidates if letters(candidate) == letters(word)]
    if word in matches:
        return word
    return matches[0] if len(matches) == 1 else None


def nearest(word: str, candidates: Collection[str]) -> str:
    """Return a hint for a misspelled `word`: the most similar of `candidates`, or the whole list if none is similar."""
    # difflib is imported late, because it is needed only to report an error.
    from difflib import get_close_matches

    matches = get_close_matches(word, candidates, n=1)
    if matches:
        return f'the nearest is "{matches[0]}"'
    return f"one of {', '.join(sorted(candidates))}" if candidates else "there is none"
