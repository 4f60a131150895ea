"""Splits SQL text into tokens, to compare it, or to find the columns that it names."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import pairwise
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


def quoted(text: str) -> str:
    """Return `text` as an SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


def on_one_line(source: str) -> str:
    """Return SQL without its comments, and with single spaces for the white space between its tokens."""
    tokens = [match for match in _TOKEN.finditer(source) if not match[0].startswith(("--", "/*"))]
    ends = {match.end() for match in tokens}
    return "".join(" " * (match.start() not in ends) + match[0] for match in tokens).strip()


def without_qualifier(source: str, name: str, replacement: str = "") -> str:
    """Remove the table name or alias `name` from the column references in SQL text, or put `replacement` there."""
    for token, dot in reversed(list(pairwise(_TOKEN.finditer(source)))):
        if dot[0] == "." and name_of(token[0]) == name:
            source = source[: token.start()] + replacement + source[dot.end() :]
    return source


def unwrapped(source: str) -> str:
    """Return an expression without the parentheses around it. A subquery keeps them."""
    source = source.strip()
    is_wrapped = source[:1] + source[-1:] == "()" and is_one_expression(source[1:-1])
    return (
        unwrapped(source[1:-1]) if is_wrapped and name_of(code_tokens(source)[1]) not in ("select", "with") else source
    )


def split_at(source: str, *separators: str) -> list[tuple[str, str]]:
    """Split SQL at these top-level tokens. Returns each part after its separator, which is empty for the first."""
    parts, separator, start = [], "", 0
    for match in _top_level_tokens(source):
        if match[0].lower() in separators:
            parts.append((separator, source[start : match.start()].strip()))
            separator, start = match[0].lower(), match.end()
    return [*parts, (separator, source[start:].strip())]


def _top_level_tokens(source: str) -> Iterator[re.Match[str]]:
    depth = 0
    for match in _TOKEN.finditer(source):
        word = match[0].lower()
        depth += (word in ("(", "[", "case")) - (word in (")", "]", "end"))
        if not depth:
            yield match


def conjunction(terms: Sequence[str]) -> str:
    """Join conditions with `and`, and add the parentheses that are needed."""
    return " and ".join(f"({term})" if len(terms) > 1 and len(split_at(term, "or")) > 1 else term for term in terms)


def conjuncts(source: str) -> list[str]:
    """Split a condition at each top-level `and`. A condition with a top-level `or` is returned whole."""
    terms, start, in_between = [], 0, False
    for match in _top_level_tokens(source):
        if (word := match[0].lower()) not in ("and", "or", "between"):
            continue
        if word == "or":
            return [source]
        if word == "and" and not in_between:
            terms.append(source[start : match.start()])
            start = match.end()
        in_between = word == "between"
    return [*terms, source[start:]]


def terms_of(source: str) -> list[str]:
    """Return the `conjuncts` of a condition at any depth of parentheses, each on one line."""
    terms = conjuncts(unwrapped(on_one_line(source)))
    return terms if len(terms) == 1 else [inner_term for term in terms for inner_term in terms_of(term)]


def is_one_expression(source: str) -> bool:
    """Return whether SQL text stays inside parentheses that are put around it. Its syntax is not checked further."""
    depth, tokens = 0, code_tokens(source)
    for lexeme in tokens:
        depth += (lexeme == "(") - (lexeme == ")")
        if depth < 0 or lexeme in (";", "'", '"'):
            return False
    return depth == 0 and bool(tokens)
