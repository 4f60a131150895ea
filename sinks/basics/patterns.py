"""Patterns of kinds and other names: `*` stands for any text, `?` for one character, and nothing else is special.

SQL has the same rule in `relay.like_of`.
"""

from fnmatch import fnmatchcase


def matches(pattern: str, name: str) -> bool:
    """Return whether the pattern matches the whole name. Case matters."""
    return fnmatchcase(name, pattern.replace("[", "[[]"))


def overlap(first: str, second: str) -> bool:
    """Return whether some name matches both patterns."""
    # A pair (i, j) means that some text matches both `first[:i]` and `second[:j]`.
    matching_prefixes = {(0, 0)}
    for i in range(len(first) + 1):
        for j in range(len(second) + 1):
            if (i, j) in matching_prefixes:
                characters = first[i : i + 1], second[j : j + 1]
                if "*" in characters:
                    matching_prefixes |= {(i + 1, j), (i, j + 1)}
                elif characters[0] == characters[1] or "?" in characters:
                    matching_prefixes.add((i + 1, j + 1))
    return (len(first), len(second)) in matching_prefixes


def like(pattern: str) -> str:
    """Translate a kind pattern with `*` and `?` into a pattern for SQL's LIKE."""
    for character in ("\\", "%", "_"):
        pattern = pattern.replace(character, f"\\{character}")
    return pattern.replace("*", "%").replace("?", "_")


def covers(pattern: str, kind: str) -> bool:
    """Return whether `pattern` matches every kind that the pattern `kind` matches.

    A `pattern` with `?` covers only itself. Otherwise its `?` would match a `*` in `kind`, although `*` can stand for
    more than one character.
    """
    return pattern == kind or ("?" not in pattern and matches(pattern, kind))
