"""Splits SQL text into tokens, to compare it, or to find the columns that it names."""

from __future__ import annotations

import re
from typing import Final

_TOKEN: Final = re.compile(
    r"""[Ee]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"(?:[^"]|"")*"|(\$\w*\$).*?\1|--[^\r\n]*|/\*.*?\*/|\w+|\S""", re.DOTALL
)
"""A string in one of its three forms, a quoted name, a comment, a word, or any other character."""


def code_tokens(source: str) -> list[str]:
    """Split SQL into tokens, without its comments and white space."""
    return [match[0] for match in _TOKEN.finditer(source) if not match[0].startswith(("--", "/*"))]


def names_in(source: str) -> set[str]:
    """Return the words and quoted names of SQL text, spelled as in the system catalog."""
    return {name for token in code_tokens(source) if (name := name_of(token))}


def name_of(token: str) -> str | None:
    """Return a word or a quoted name as the system catalog spells it; None for any other token."""
    if len(token) > 1 and token.startswith('"'):
        return token[1:-1].replace('""', '"')
    return token.lower() if re.fullmatch(r"[^\W\d]\w*", token) else None


def strings_in(source: str) -> list[str]:
    """Return the values of the plain string constants in SQL text."""
    return [token[1:-1].replace("''", "'") for token in code_tokens(source) if len(token) > 1 and token[0] == "'"]


def conjuncts(source: str) -> list[str]:
    """Split a condition at each top-level `and`. A condition with a top-level `or` is returned whole."""
    terms, start, depth, in_between = [], 0, 0, False
    for match in _TOKEN.finditer(source):
        word = match[0].lower()
        depth += (word in ("(", "[", "case")) - (word in (")", "]", "end"))
        if depth or word not in ("and", "or", "between"):
            continue
        if word == "or":
            return [source]
        if word == "and" and not in_between:
            terms.append(source[start : match.start()])
            start = match.end()
        in_between = word == "between"
    return [*terms, source[start:]]


def is_one_expression(source: str) -> bool:
    """Return whether SQL text stays inside parentheses that are put around it. Its syntax is not checked further."""
    depth, tokens = 0, code_tokens(source)
    for lexeme in tokens:
        depth += (lexeme == "(") - (lexeme == ")")
        if depth < 0 or lexeme in (";", "'", '"'):
            return False
    return depth == 0 and bool(tokens)
