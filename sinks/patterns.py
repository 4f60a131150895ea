"""Patterns of kinds and other names: `*` stands for any text, `?` for one character, and nothing else is special.

SQL has the same rule in `relay.like_of`.
"""

from __future__ import annotations

from fnmatch import fnmatchcase


def matches(pattern: str, name: str) -> bool:
    """Return whether the pattern matches the whole name. Case matters."""
    return fnmatchcase(name, pattern.replace("[", "[[]"))


def like(pattern: str) -> str:
    """Translate a kind pattern with `*` and `?` into a pattern for SQL's LIKE."""
    for mark in ("\\", "%", "_"):
        pattern = pattern.replace(mark, f"\\{mark}")
    return pattern.replace("*", "%").replace("?", "_")


def covers(pattern: str, kind: str) -> bool:
    """Return whether `pattern` matches every kind that the pattern `kind` matches.

    A `pattern` with `?` covers only itself, because `?` would match a `*` in `kind`, which stands for more.
    """
    return pattern == kind or ("?" not in pattern and matches(pattern, kind))
