"""Splits SQL text into tokens, to compare it, or to find the columns that it names."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

_TOKEN: Final = re.compile(
    r"""[Ee]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"(?:[^"]|"")*"|(\$\w*\$).*?\1|--[^\r\n]*|/\*.*?\*/|\w+|\S""", re.DOTALL
)
"""A string in one of its three forms, a quoted name, a comment, a word, or any other character."""


class Reference(NamedTuple):
    """A use of a column, a keyword or a function in SQL text."""

    name: str
    text: str
    """The reference as it is written, with its arguments and any qualifier `t` or `pg_catalog`."""
    is_call: bool
    before: list[str]
    """The two tokens before the reference."""
    after: list[str]
    """The three tokens after it."""


def code_matches(source: str) -> list[re.Match[str]]:
    """Return the tokens of SQL with their positions, without its comments and white space."""
    return [match for match in _TOKEN.finditer(source) if not match[0].startswith(("--", "/*"))]


def code_tokens(source: str) -> list[str]:
    """Split SQL into tokens, without its comments and white space."""
    return [match[0] for match in code_matches(source)]


def depths_after(tokens: Sequence[str]) -> list[int]:
    """Return the number of parentheses that are open after each token."""
    depths = []
    depth = 0
    for lexeme in tokens:
        if lexeme == "(":
            depth += 1
        elif lexeme == ")":
            depth -= 1
        depths.append(depth)
    return depths


def substitute(source: str, replacement_of: Callable[[Reference], str | None]) -> str:
    """Replace each reference for which `replacement_of` returns a text. The parentheses of `source` must match."""
    matches = code_matches(source)
    tokens = [match[0] for match in matches]
    depths = depths_after(tokens)
    pieces = []
    copied_up_to = 0
    for index, token in enumerate(tokens):
        name = name_of(token)
        qualifier = [word.lower() for word in tokens[max(index - 2, 0) : index]]
        is_qualified = qualifier in (["t", "."], ["pg_catalog", "."])
        first = index - 2 if is_qualified else index
        before = tokens[max(first - 2, 0) : first]
        next_token = tokens[index + 1 : index + 2]
        is_other_name = before[-1:] in (["."], [":"]) or next_token == ["."]
        if name is None or is_other_name or matches[first].start() < copied_up_to:
            continue
        is_call = next_token == ["("]
        last = depths.index(depths[index], index + 1) if is_call else index
        start = matches[first].start()
        end = matches[last].end()
        replacement = replacement_of(Reference(name, source[start:end], is_call, before, tokens[last + 1 : last + 4]))
        if replacement is not None:
            pieces += [source[copied_up_to:start], replacement]
            copied_up_to = end
    return "".join([*pieces, source[copied_up_to:]])


def names_in(source: str) -> set[str]:
    """Return the words and quoted names of SQL text, spelled as in the system catalog."""
    return {name for token in code_tokens(source) if (name := name_of(token))}


def qualified_names(source: str) -> Iterator[tuple[str, str]]:
    """Yield each pair of names that a dot joins, such as a schema and a function."""
    tokens = code_tokens(source)
    for first, dot, second in zip(tokens, tokens[1:], tokens[2:], strict=False):
        qualifier = name_of(first)
        name = name_of(second)
        if dot == "." and qualifier and name:
            yield qualifier, name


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
    tokens = code_matches(source)
    ends = {match.end() for match in tokens}
    return "".join(match[0] if match.start() in ends else f" {match[0]}" for match in tokens).strip()


def without_qualifier(source: str, name: str, replacement: str = "") -> str:
    """Remove the table name or alias `name` from the column references in SQL text, or put `replacement` there."""
    for token, dot in reversed(list(pairwise(_TOKEN.finditer(source)))):
        if dot[0] == "." and name_of(token[0]) == name:
            source = source[: token.start()] + replacement + source[dot.end() :]
    return source


def parenthesized(source: str) -> str:
    """Return SQL in parentheses. A line break ends a comment in it."""
    return f"({source}\n)" if "--" in source else f"({source})"


def unwrapped(source: str) -> str:
    """Return an expression without the parentheses around it. A subquery keeps them."""
    source = source.strip()
    is_wrapped = source.startswith("(") and source.endswith(")") and is_one_expression(source[1:-1])
    if not is_wrapped:
        return source
    is_subquery = name_of(code_tokens(source)[1]) in ("select", "with")
    return source if is_subquery else unwrapped(source[1:-1])


def split_at(source: str, *separators: str) -> list[tuple[str, str]]:
    """Split SQL at these top-level tokens. Returns each part after its separator, which is empty for the first."""
    parts = []
    separator = ""
    start = 0
    for match in top_level_tokens(source):
        if match[0].lower() in separators:
            parts.append((separator, source[start : match.start()].strip()))
            separator = match[0].lower()
            start = match.end()
    return [*parts, (separator, source[start:].strip())]


def top_level_tokens(source: str) -> Iterator[re.Match[str]]:
    """Yield the tokens outside all parentheses, brackets and CASE expressions, and the tokens that close those."""
    depth = 0
    for match in _TOKEN.finditer(source):
        word = match[0].lower()
        if word in ("(", "[", "case"):
            depth += 1
        elif word in (")", "]", "end"):
            depth -= 1
        if not depth:
            yield match


def conjunction(terms: Sequence[str]) -> str:
    """Join conditions with `and`, and add the parentheses that are needed."""
    if len(terms) == 1:
        return terms[0]
    return " and ".join(f"({term})" if len(split_at(term, "or")) > 1 else term for term in terms)


def conjuncts(source: str) -> list[str]:
    """Split a condition at each top-level `and`. A condition with a top-level `or` is returned whole."""
    terms = []
    start = 0
    in_between = False
    for match in top_level_tokens(source):
        word = match[0].lower()
        if word not in ("and", "or", "between"):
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


def map_comparisons(source: str, replacement_of: Callable[[str], str]) -> str:
    """Replace each operand of a condition's `and` and `or`, at any depth. If none changes, the text stays as it is."""
    inner = unwrapped(source)
    branches = [branch for _, branch in split_at(inner, "or")]
    operands = branches if len(branches) > 1 else [term.strip() for term in conjuncts(inner)]
    if len(operands) == 1:
        replacement = replacement_of(inner)
        return source if replacement == inner else replacement
    replacements = [map_comparisons(operand, replacement_of) for operand in operands]
    if replacements == operands:
        return source
    return " or ".join(replacements) if len(branches) > 1 else conjunction(replacements)


def comparisons_in(source: str) -> list[str]:
    """Return the operands of a condition's `and` and `or`, at any depth."""
    comparisons: list[str] = []

    def collect(comparison: str) -> str:
        comparisons.append(comparison)
        return comparison

    map_comparisons(source, collect)
    return comparisons


def is_one_expression(source: str) -> bool:
    """Return whether SQL text stays inside parentheses that are put around it. Its syntax is not checked further."""
    tokens = code_tokens(source)
    if not tokens or any(lexeme in (";", "'", '"') for lexeme in tokens):
        return False
    depths = depths_after(tokens)
    return min(depths) >= 0 and depths[-1] == 0
