"""Finds the statement in a line from an ORM's log, and the placeholders that its driver has left in it."""

import re
from typing import Final

from relay.adopt.libraries.sql_text import (
    code_matches,
    code_tokens,
    depths_after,
    is_one_expression,
    on_one_line,
    split_at,
    top_level_tokens,
)
from relay.errors import UsageError

MAX_DEPTH: Final = 200
"""The deepest nesting of parentheses in an answer."""
ONE_WRITE: Final = (
    "expected a statement that only updates or deletes the row. The relay cannot write to another table, so do that in "
    "a trigger"
)
_COLOR: Final = re.compile(r"\x1b\[[\d;]*m")
_LOG_HEAD: Final = re.compile(r"[^'\n]*?\b(?:TRACE|DEBUG|INFO)\s+(?:\d+\s+)?---?\s")
"""Matches a log line up to the dashes after its level, which would start a comment in SQL."""
_OTHER_WRITE: Final = re.compile(r'(?i)(?:insert|merge)\s+into\b|call\s+[\w".]+\s*\(')
_BEFORE_SUBQUERY: Final = ("in", "exists", "any", "all", "=", "<", ">", "union", "except", "intersect")
"""The tokens after which a query is a part of a condition. No log's prefix ends with one."""
_PSQL_PROMPT: Final = "=>"
_STARTS: Final = (r"select\b", r"delete\s+from\b", r'update\s+([\w".]+\s+){1,3}?set\b', r"with\s+\S+\s+as\b")
_STATEMENT: Final = re.compile("|".join(_STARTS), re.IGNORECASE)
"""Matches the start of a statement. One word is not enough, because Rails logs labels such as `Job Update`."""
_LOG_TAIL: Final = re.compile(r"(?im)(?<!array)\s+(?:\[.*\]\s*$|↳)")
"""Matches what Rails and Ecto log after a statement: the values of its parameters, or its place in the code."""
_PARAMETER: Final = re.compile(r"\$\d+|\?\d*|%(?:\(\w+\))?s\b|(?<![:\w]):\w+|@\w+|[#$]?\{\w*\}")
"""Matches the placeholders of the drivers. Some of them are also valid SQL."""
_SILENT_PARAMETER: Final = re.compile(r"\$\d+|(?<![<@])@\w+")
"""Matches those that cause no error. `$1` would get a value of the relay's statement, and `@n` is `abs(n)`."""


def check_depth(source: str) -> None:
    """Raise `UsageError` if SQL is nested too deeply to be read."""
    if max(depths_after(code_tokens(source)), default=0) > MAX_DEPTH:
        raise UsageError(f"expected at most {MAX_DEPTH} levels of parentheses, got more")


def parameters_in(source: str) -> list[str]:
    """Return everything outside quotes that looks like a driver's placeholder."""
    return _matches_in(source, _PARAMETER)


def silent_parameters_in(source: str) -> list[str]:
    """Return the placeholders that PostgreSQL may accept with another meaning."""
    return _matches_in(source, _SILENT_PARAMETER)


def _matches_in(source: str, pattern: re.Pattern[str]) -> list[str]:
    starts = (token.start() for token in code_matches(source))
    return [match[0] for start in starts if (match := pattern.match(source, start))]


def statement_in(source: str) -> str:
    """Return SQL on one line, without the text that a log has before and after a statement."""
    check_depth(source)
    text = _COLOR.sub("", source)
    if head := _LOG_HEAD.match(text):
        text = text[head.end() :]
    starts = [token.start() for token in top_level_tokens(text)]
    if any(_OTHER_WRITE.match(text, start) for start in starts):
        raise UsageError(ONE_WRITE)
    start = next((start for start in starts if _STATEMENT.match(text, start)), None)
    if start is not None:
        prefix = text[:start].rstrip().removesuffix(_PSQL_PROMPT)
        if any(token.lower() in _BEFORE_SUBQUERY for token in code_tokens(prefix)[-1:]):
            raise UsageError("expected parentheses around the subquery")
        (_, text), *rest = split_at(text[start:], ";")
        if any(_STATEMENT.match(other) for _, other in rest):
            raise UsageError("expected one statement, got several")
        ends = (token.end() for token in top_level_tokens(text))
        text = text[: next((end for end in ends if _LOG_TAIL.match(text, end)), None)]
    text = on_one_line(text).removesuffix(";")
    if not is_one_expression(text):
        raise UsageError("expected SQL with matching quotes, parentheses and /* */")
    return text


def is_write(statement: str) -> bool:
    """Return whether SQL is an UPDATE or a DELETE, and not a condition on a column with such a name."""
    return statement.lower().startswith(("update", "delete")) and _STATEMENT.match(statement) is not None
