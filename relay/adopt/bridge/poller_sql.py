"""Reads the SQL that a user has copied from their poller: a whole statement, or only the clause that matters."""

from __future__ import annotations

import re
from collections.abc import Collection
from itertools import pairwise
from typing import Final

from relay.adopt.libraries.sql_text import (
    code_tokens,
    is_one_expression,
    name_of,
    names_in,
    on_one_line,
    split_at,
    without_qualifier,
)
from relay.errors import UsageError

_FOLLOWERS_OF_QUOTES: Final = ("", *".,:;()[]=<>!~+-*/|&@?#%^")
"""The characters that SQL can have directly after a closing quote."""


def without_outer_quotes(source: str, columns: Collection[str] = ()) -> str:
    """Remove the quotes around a whole answer, which `docker --env-file` keeps.

    SQL that merely begins and ends with a quote is returned as it is, and so is the quoted name of one of `columns`.
    """
    text = source.strip()
    quote = text[:1]
    if len(text) < 2 or quote not in ("'", '"') or not text.endswith(quote):
        return source
    tokens = code_tokens(text)
    is_sql = name_of(text) in columns if len(tokens) == 1 else not _has_stray_quote(text)
    if is_sql:
        return source
    return text[1:-1].replace('\\"', '"') if quote == '"' else text[1:-1]


def _has_stray_quote(source: str) -> bool:
    """Return whether a quote is unmatched, or ends right before a word, as happens if quotes are nested."""
    for token, next_token in pairwise([*code_tokens(source), ""]):
        if token in ("'", '"'):
            return True
        is_quoted = token[0] in ("'", '"')
        if is_quoted and next_token[:1] not in _FOLLOWERS_OF_QUOTES and token + next_token in source:
            return True
    return False


def clauses(source: str, relation: tuple[str, str], default_keyword: str, *keywords: str) -> dict[str, str]:
    """Return the clauses by keyword, without the table's alias. Text before any keyword counts as `default_keyword`."""
    source = on_one_line(source).removesuffix(";")
    if not is_one_expression(source):
        raise UsageError("expected SQL with matching quotes and parentheses")
    parts: dict[str, str] = {}
    for keyword, text in split_at(source, default_keyword, *keywords):
        if (keyword or default_keyword) in parts:
            raise UsageError(f"expected a single query without CTEs, or only its {default_keyword.upper()} clause")
        if keyword or text:
            parts[keyword or default_keyword] = text
    alias = _alias(parts, *relation)
    if "select" not in names_in(parts.get(default_keyword, "")):
        return {keyword: without_qualifier(text, alias) for keyword, text in parts.items()}
    # In a subquery, the row is `t`. If a subquery may bind either name itself, PostgreSQL gets the SQL as it is.
    renamed = {keyword: without_qualifier(text, alias, "t.") for keyword, text in parts.items()}
    return parts if "t" in names_in(source) or alias in names_in(renamed[default_keyword]) else renamed


def _alias(parts: dict[str, str], schema: str, table: str) -> str:
    """Return the name that a statement has for the table. Raises `UsageError` unless it reads only this table."""
    if not (head := parts.get("select") or parts.get("update") or parts.get("delete")):
        return table
    tokens = code_tokens(split_at(head, "from")[-1][1])
    has_schema = tokens[1:2] == ["."] and name_of(tokens[0]) == schema
    words = [name_of(token) for token in tokens[2 * has_schema :] if token.lower() != "as"]
    if words[:1] != [table] or len(words) > 2 or "distinct" in names_in(head):
        raise UsageError(f"expected a statement on {table} alone, without DISTINCT. For a join, use EXISTS")
    return words[-1] or table


def assignments(source: str, example: str) -> list[tuple[str, str]]:
    """Return the names and expressions of a list such as `a = 1, b = now()`."""
    pairs = []
    for _, text in split_at(on_one_line(source).removesuffix(";"), ","):
        name, _, value = map(str.strip, text.partition("="))
        if not (name_of(name) and is_one_expression(value)):
            raise UsageError(f"expected NAME = SQL with matching quotes and parentheses, as in: {example}")
        pairs.append((str(name_of(name)), value))
    return pairs


def constant(source: str) -> bool | int | str | None:
    """Return the value of a plain SQL literal; None for any other expression."""
    if re.fullmatch(r"'([^']|'')*'", source):
        return source[1:-1].replace("''", "'")
    return int(source) if re.fullmatch(r"-?\d{1,18}", source) else {"true": True, "false": False}.get(source.lower())
