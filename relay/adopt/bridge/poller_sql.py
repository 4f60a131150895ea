"""Reads the SQL that a user has copied from their poller: a whole statement, or only the clause that matters."""

import re
from collections.abc import Callable, Collection
from itertools import pairwise
from typing import Final

from relay.adopt.bridge.logged_sql import ONE_WRITE, check_depth, is_write, statement_in
from relay.adopt.libraries.sql_text import (
    code_matches,
    code_tokens,
    conjunction,
    is_one_expression,
    keyword_of,
    name_of,
    names_in,
    on_one_line,
    split_at,
    terms_of,
    top_level_tokens,
    without_qualifier,
)
from relay.errors import UsageError

_FOLLOWERS_OF_QUOTES: Final = ("", *".,:;()[]=<>!~+-*/|&@?#%^")
"""The characters that SQL can have directly after a closing quote."""
_QUERY_KEYWORDS: Final = ("select", "order", "limit", "offset", "fetch", "for")
_CTE: Final = re.compile(r"(?i)with (?P<name>\S+) as ?(?:(?:not )?materialized ?)?\((?P<query>.*)\)")
_JOINED_QUERY: Final = re.compile(r"(?i) (?:from|using) ?\( ?(?P<query>select .*)\) ?(?:as )?(?P<name>\S+)$")
_MEMBERSHIP: Final = re.compile(r"""(?i)(?P<columns>[\w".]+|\([\w"., ]+\)) ?(?:\bin|= ?any|=) ?(?P<set>\(.*\))""")
_COLUMN: Final = re.compile(r"""(?i)(?:[\w".]+\.)?(?P<name>[\w"]+|\*)(?: as (?P=name))?""")
_EQUAL_COLUMNS: Final = re.compile(r"""[\w".]+?\.(?P<column>[\w"]+) ?= ?[\w".]+\.(?P=column)""")

IsKey = Callable[[Collection[str]], bool]
"""Returns whether these columns identify one row of the table."""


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


def query_clauses(source: str, relation: tuple[str, str], is_key: IsKey) -> dict[str, str]:
    """Return the clauses with which a condition, a query or a claim selects the table's rows, by keyword."""
    statement = statement_in(source)
    name, query, statement = _split_cte(statement)
    if is_write(statement):
        return _claim_clauses(statement, relation, is_key, name, query)
    if not name:
        return _clauses(statement, relation, "where", *_QUERY_KEYWORDS)
    if _selects_all_of(name, split_at(statement, "order")[0][1]):
        return query_clauses(query, relation, is_key)
    raise UsageError("expected a query on the table itself, or only its WHERE clause")


def update_clauses(source: str, relation: tuple[str, str]) -> dict[str, str]:
    """Return the clauses of a list of assignments, or of an UPDATE or a DELETE, by keyword."""
    _, query, statement = _split_cte(statement_in(source))
    if is_write(statement) and query and not query.lower().startswith(("select", "values")):
        raise UsageError(ONE_WRITE)
    if query and not is_write(statement):
        statement = query
    parts = _clauses(statement, relation, "set", "delete", "update", "where", "returning")
    if "set" in parts:
        parts["set"] = _without_from(parts["set"])
    return parts


def _split_cte(statement: str) -> tuple[str, str, str]:
    """Return the name and the query of a statement's WITH clause, which may be empty, and the rest of the statement."""
    if code_tokens(statement)[0].lower() != "with":
        return "", "", statement
    head = split_at(statement, "select", "update", "delete")[0][1]
    match = _CTE.fullmatch(head)
    if not (match and is_one_expression(match["query"]) and head != statement):
        raise UsageError("expected a statement with at most one CTE, or only the clause that matters")
    return name_of(match["name"]) or "", match["query"].strip(), statement.removeprefix(head).strip()


def _claim_clauses(claim: str, relation: tuple[str, str], is_key: IsKey, name: str, query: str) -> dict[str, str]:
    """Return the clauses of the query by which an UPDATE or a DELETE picks its rows. `name` is that query's CTE."""
    (_, head), *rest = split_at(claim, "where", "returning")
    if joined := _JOINED_QUERY.search(head):
        name = name_of(joined["name"]) or ""
        query = joined["query"]
    elif other_tables := _other_tables(head):
        if other_tables[0] != name or len(other_tables) > 2:
            raise UsageError(f"expected a statement on {relation[1]} alone. For a join, use EXISTS")
        name = other_tables[-1]
    own_terms = []
    joins = []
    for term in terms_of(dict(rest).get("where") or "true"):
        columns, subquery = _picking_subquery(term)
        if name and name in names_in(term):
            joins.append(_joined_columns(term, name))
        elif not query and is_key(columns) and relation[1] in names_in(_source_tables(subquery)):
            query = subquery
        else:
            own_terms.append(term)
    # A join by other columns also selects rows that the query does not.
    joined_columns = set[str]().union(*joins)
    if name and not (all(joins) and is_key(joined_columns) and _passes_on(_select_list(query), joined_columns)):
        raise UsageError(f"expected {name} to be joined by the table's key alone, or only the WHERE clause")
    target = split_at(split_at(head, "set", "using")[0][1], "update", "from")[-1][1]
    own_parts = _resolve_alias({"select": target, "where": conjunction(own_terms) or "true"}, relation, "where")
    if not query:
        return own_parts
    parts = _clauses(query, relation, "where", *_QUERY_KEYWORDS)
    return parts | {"where": conjunction([parts.get("where", "true"), own_parts["where"]])}


def _other_tables(head: str) -> list[str]:
    """Return the names, aliases and signs in the FROM clause of an UPDATE, or in the USING clause of a DELETE."""
    own_part = split_at(head, "using")[0][1] if head.lower().startswith("delete") else _without_from(head)
    tokens = code_tokens(head.removeprefix(own_part))[1:]
    return [name_of(token) or token for token in tokens if token.lower() != "as"]


def _source_tables(query: str) -> str:
    return dict(split_at(split_at(query, "where", "order")[0][1], "from")).get("from", "")


def _joined_columns(term: str, name: str) -> set[str]:
    """Return the columns by which a term joins all rows of the query `name`; none if the term does anything else."""
    if match := _EQUAL_COLUMNS.fullmatch(term):
        return names_in(match["column"])
    columns, subquery = _picking_subquery(term)
    return columns if _selects_all_of(name, subquery) else set()


def _picking_subquery(term: str) -> tuple[set[str], str]:
    """Return the columns and the query of a term such as `id in (select id ...)`. Both are empty for other terms."""
    if not (match := _MEMBERSHIP.fullmatch(term)):
        return set(), ""
    query = match["set"]
    while query[:1] + query[-1:] == "()" and is_one_expression(query[1:-1]):
        query = re.sub(r"(?i)^array ?", "", query[1:-1].strip())
    columns = {_column_name(text) for _, text in split_at(match["columns"].strip("()"), ",")}
    # Such a term ignores the subquery's aliases. Django calls the key "pk" there.
    items = [split_at(item, "as")[0][1] for item in _select_list(query)]
    return (columns, query) if _passes_on(items, columns) else (set(), "")


def _select_list(query: str) -> list[str]:
    source = dict(split_at(query, "select", "from")).get("select", "")
    return [item for _, item in split_at(source, ",")]


def _passes_on(select_list: list[str], columns: set[str]) -> bool:
    """Return whether a select list has these columns as they are, and under their own names."""
    selected_columns = set(map(_column_name, select_list))
    return "" not in columns and ("*" in selected_columns or columns <= selected_columns)


def _column_name(source: str) -> str:
    """Return the name of a column, which may be qualified or be `*`; an empty text for any other expression."""
    match = _COLUMN.fullmatch(source)
    return (name_of(match["name"]) or match["name"]) if match else ""


def _selects_all_of(name: str, query: str) -> bool:
    """Return whether a query has no other clause than `FROM name`."""
    return [name_of(token) for token in code_tokens(split_at(query, "from")[-1][1])] == [name]


def _without_from(assignments_text: str) -> str:
    """Remove the FROM clause after a list of assignments."""
    for previous, token in pairwise(top_level_tokens(assignments_text)):
        if keyword_of(token) == "from" and keyword_of(previous) != "distinct":
            return assignments_text[: token.start()].strip()
    return assignments_text


def _clauses(source: str, relation: tuple[str, str], default_keyword: str, *keywords: str) -> dict[str, str]:
    """Return the clauses by keyword, without the table's alias. Text before any keyword counts as `default_keyword`."""
    parts: dict[str, str] = {}
    for keyword, text in split_at(source, default_keyword, *keywords):
        if (keyword or default_keyword) in parts:
            raise UsageError(f"expected a single query, or only its {default_keyword.upper()} clause")
        if keyword or text:
            parts[keyword or default_keyword] = text
    return _resolve_alias(parts, relation, default_keyword)


def _resolve_alias(parts: dict[str, str], relation: tuple[str, str], default_keyword: str) -> dict[str, str]:
    """Return the clauses as the relay's statements need them, which have another alias for the table."""
    parts = {keyword: _without_schema(text, relation) for keyword, text in parts.items()}
    alias = _alias(parts, *relation)
    if "select" not in names_in(parts.get(default_keyword, "")):
        return {keyword: without_qualifier(text, alias) for keyword, text in parts.items()}
    # In a subquery, the row is `t`. If a subquery may bind either name itself, PostgreSQL gets the SQL as it is.
    renamed = {keyword: without_qualifier(text, alias, "t.") for keyword, text in parts.items()}
    is_ambiguous = "t" in names_in(" ".join(parts.values())) or alias in names_in(renamed[default_keyword])
    return parts if is_ambiguous else renamed


def _without_schema(source: str, relation: tuple[str, str]) -> str:
    """Shorten each reference of the form `schema.table.column` to `table.column`."""
    tokens = code_matches(source)
    names = [name_of(token[0]) or token[0] for token in tokens]
    for index in reversed(range(len(tokens))):
        if names[index : index + 4] == [relation[0], ".", relation[1], "."]:
            source = source[: tokens[index].start()] + source[tokens[index + 2].start() :]
    return source


def _alias(parts: dict[str, str], schema: str, table: str) -> str:
    """Return the name that a statement has for the table. Raises `UsageError` unless it reads only this table."""
    if not (head := parts.get("select") or parts.get("update") or parts.get("delete")):
        return table
    tokens = code_tokens(split_at(split_at(head, "using")[0][1], "from")[-1][1])
    has_schema = tokens[1:2] == ["."] and name_of(tokens[0]) == schema
    unqualified_tokens = tokens[2:] if has_schema else tokens
    words = [name_of(token) for token in unqualified_tokens if token.lower() != "as"]
    if words[:1] != [table] or len(words) > 2:
        raise UsageError(f"expected a statement on {table} alone. For a join, use EXISTS, and name each table's schema")
    if "distinct" in names_in(head):
        raise UsageError("expected a query without DISTINCT")
    return words[-1] or table


def assignments(source: str, example: str) -> list[tuple[str, str]]:
    """Return the names and expressions of a list such as `a = 1, b = now()`."""
    check_depth(source)
    pairs = []
    for _, text in split_at(on_one_line(source).removesuffix(";"), ","):
        name, _, value = map(str.strip, text.partition("="))
        if not (name_of(name) and is_one_expression(value)):
            raise UsageError(f"expected NAME = SQL with matching quotes, parentheses and /* */, as in: {example}")
        pairs.append((str(name_of(name)), value))
    return pairs


def constant(source: str) -> bool | int | str | None:
    """Return the value of a plain SQL literal; None for any other expression."""
    if re.fullmatch(r"'([^']|'')*'", source):
        return source[1:-1].replace("''", "'")
    return int(source) if re.fullmatch(r"-?\d{1,18}", source) else {"true": True, "false": False}.get(source.lower())
