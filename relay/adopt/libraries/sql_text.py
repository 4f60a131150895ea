"""Splits SQL text into tokens, to compare it, or to find the columns that it names."""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

_TOKEN: Final = re.compile(
    r"""[Ee]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"(?:[^"]|"")*"|(\$\w*\$).*?\1|--[^\r\n]*|/\*|\w+|\S""", re.DOTALL
)
"""A string in one of its three forms, a quoted name, a line comment, the start of a block comment, a word, or any other
character.
"""
_COMMENT_DELIMITER: Final = re.compile(r"/\*|\*/")
_WHOLE_SPAN: Final = re.compile(r".*", re.DOTALL)
_UNCLOSED_COMMENT: Final = "/*"
RESERVED_WORDS: Final = frozenset(
    "all analyse analyze and any array as asc asymmetric authorization binary both case cast check collate collation "  # noqa: SIM905
    "column concurrently constraint create cross current_catalog current_date current_role current_schema "
    "current_time current_timestamp current_user default deferrable desc distinct do else end except false fetch for "
    "foreign freeze from full grant group having ilike in initially inner intersect into is isnull join lateral "
    "leading left like limit localtime localtimestamp natural not notnull null offset on only or order outer overlaps "
    "placing primary references returning right select session_user similar some symmetric system_user table "
    "tablesample then to trailing true union unique user using variadic verbose when where window with".split()
)
"""The words that name a column only in quotes or after a dot."""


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


def _matches(source: str) -> Iterator[re.Match[str]]:
    """Yield the tokens and comments of SQL. A comment that is never closed gives the last token, `/*`."""
    position = 0
    while match := _TOKEN.search(source, position):
        if match[0] == "/*":
            comment = _block_comment(source, match.start())
            if comment is None:
                yield match
                return
            match = comment
        yield match
        position = match.end()


def _block_comment(source: str, start: int) -> re.Match[str] | None:
    """Return the comment that opens at `start`, with the comments nested in it; None if it is never closed."""
    depth = 0
    for delimiter in _COMMENT_DELIMITER.finditer(source, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return _WHOLE_SPAN.match(source, start, delimiter.end())
    return None


def _is_comment(token: str) -> bool:
    return token.startswith(("--", "/*")) and token != _UNCLOSED_COMMENT


def keyword_of(token: re.Match[str]) -> str:
    """Return a keyword or a sign in lower case; an empty text for a name after a dot, as in `t.end`."""
    is_qualified = token.string.endswith(".", 0, token.start()) and name_of(token[0]) is not None
    return "" if is_qualified else token[0].lower()


def code_matches(source: str) -> list[re.Match[str]]:
    """Return the tokens of SQL with their positions, without its comments and white space."""
    return [match for match in _matches(source) if not _is_comment(match[0])]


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
    tokens = code_matches(source)
    for qualifier, dot, column in reversed(list(zip(tokens, tokens[1:], tokens[2:], strict=False))):
        if dot[0] == "." and name_of(qualifier[0]) == name:
            rest = source[dot.end() :]
            if not replacement and column[0].lower() in RESERVED_WORDS:
                rest = f'"{column[0].lower()}"{source[column.end() :]}'
            source = source[: qualifier.start()] + replacement + rest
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
        if keyword_of(match) in separators:
            parts.append((separator, source[start : match.start()].strip()))
            separator = match[0].lower()
            start = match.end()
    return [*parts, (separator, source[start:].strip())]


def top_level_tokens(source: str) -> Iterator[re.Match[str]]:
    """Yield the tokens outside all parentheses, brackets and CASE expressions, and the tokens that close those."""
    openers: list[str] = []
    for match in _matches(source):
        word = keyword_of(match)
        ends_case = word == "end" and openers[-1:] == ["case"]
        if word in ("(", "[", "case"):
            openers.append(word)
        elif openers and (word in (")", "]") or ends_case):
            openers.pop()
        if not openers:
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
        word = keyword_of(match)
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


def comparisons_in(source: str) -> list[str]:
    """Return the operands of a condition's `and` and `or`, at any depth."""
    inner = unwrapped(source)
    branches = [branch for _, branch in split_at(inner, "or")]
    operands = branches if len(branches) > 1 else conjuncts(inner)
    if len(operands) == 1:
        return [inner]
    return [comparison for operand in operands for comparison in comparisons_in(operand)]


def is_one_expression(source: str) -> bool:
    """Return whether SQL text stays inside parentheses that are put around it. Its syntax is not checked further."""
    tokens = code_tokens(source)
    if not tokens or any(lexeme in (";", "'", '"', _UNCLOSED_COMMENT) for lexeme in tokens):
        return False
    depths = depths_after(tokens)
    return min(depths) >= 0 and depths[-1] == 0
