"""Patterns of kinds and other names: `*` stands for any text, `?` for one character, and nothing else is special.

SQL has the same rule in `relay.like_of`.
"""

from __future__ import annotations

from fnmatch import fnmatchcase


def matches(pattern: str, name: str) -> bool:
    """Return whether the pattern matches the whole name. Case matters."""
    return fnmatchcase(name, pattern.replace("[", "[[]"))


def overlap(first: str, second: str) -> bool:
    """Return whether some name matches both patterns."""
    # Each pair has the lengths of two beginnings that can stand for the same text.
    reached = {(0, 0)}
    for one in range(len(first) + 1):
        for other in range(len(second) + 1):
            if (one, other) in reached:
                marks = first[one : one + 1], second[other : other + 1]
                if "*" in marks:
                    reached |= {(one + 1, other), (one, other + 1)}
                elif marks[0] == marks[1] or "?" in marks:
                    reached.add((one + 1, other + 1))
    return (len(first), len(second)) in reached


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
