"""Accounts for the rows of a custom table, so that a wrong condition cannot hide or repeat rows unnoticed.

Call `table_checks.check` first. These functions may read the whole table.
"""

import re
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.custom_table.fragments import AND, TRUE, literal, part, raw
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression
from relay.adopt.libraries.custom_table.readable import waiting_terms
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.failures import is_row_error
from relay.runtime.terminal import counted

MAX_REASONS: Final = 8


class Progress(NamedTuple):
    """What the rows show about the work of the table's present reader."""

    done_rows: int | None = None
    passed_over: int = 0
    """The number of due rows that the reader seems to have given up on."""
    most_attempts: int = 0
    """The highest attempt count of a due row."""
    oldest_seconds: float | None = None
    """The seconds for which the oldest row has been due; None if that is unknown."""


def passed_over_question(rows: int) -> str:
    return (
        f"Your poller seems to have skipped or given up on {counted(rows, 'row')} that the relay would send. Should "
        "they be sent? If not, exclude them with where."
    )


def read_progress(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> Progress:
    options = Table.of(adoption.adapter).options
    rows = _query(conn, adoption, "progress", has_limit=literal(bool(options.max_attempts or options.failed)))
    return Progress(*rows[0]) if rows else Progress()


def count_excluded(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> dict[str, int] | None:
    """Count the rows that are neither done nor waiting, by reason. Returns None if the condition fails for a row."""
    table = Table.of(adoption.adapter)
    terms = _terms(table)
    if not (terms or adoption.kinds or adoption.queues):
        return {}
    reasons = [_sql("reason", term=_all_of([term]), reason=_reason(table, term)) for term in terms or ["true"]]
    if (rows := _query(conn, adoption, "excluded", reasons=SQL(" ").join(reasons), terms=_all_of(terms))) is None:
        return None
    counts = dict(rows[:MAX_REASONS])
    if other_count := sum(count for _, count in rows[MAX_REASONS:]):
        counts["other reasons"] = other_count
    return counts


def count_done(conn: psycopg.Connection[Any], adoption: AdoptionSettings, limit: int, term: str = "true") -> int:
    """Count the finished rows that meet `term`, among the first `limit` finished rows."""
    rows = _query(conn, adoption, "done_sample", term=_all_of([term]), limit=literal(limit))
    return rows[0][0] if rows else 0


def has_unfinished_row(conn: psycopg.Connection[Any], adoption: AdoptionSettings, term: str) -> bool:
    """Return whether a row that lacks the marks of `done` meets `term`."""
    return bool(_query(conn, adoption, "unfinished_row", term=_all_of([term])))


def exhausted_warnings(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[str]:
    """Return a warning if waiting jobs of a custom table have used all of their attempts."""
    table = adoption.adapter
    if not (isinstance(table, Table) and table.options.attempts and table.options.max_attempts):
        return []
    return [
        f"{counted(count, 'row')} would be sent after reaching max_attempts. If such rows have failed for good, "
        "exclude them with where"
        for (count,) in _query(conn, adoption, "exhausted") or ()
        if count
    ]


def _terms(table: Table) -> list[str]:
    return waiting_terms(table.definition, table.sql) if table.definition else []


def _all_of(terms: list[str]) -> Composable:
    return AND.join([raw(Expression(sql=term)) for term in terms] or [TRUE])


def _reason(table: Table, term: str) -> Composable:
    """Return the SQL that says why a row fails `term`. Only states are quoted, because other values may be private."""
    state = table.options.state
    if isinstance(state, str) and state in names_in(term):
        return _sql("state", name=literal(state), column=raw(state))
    return literal(re.sub(r'^not \(([\w"]+) is null\)$', r"\1 is not null", f"not ({term})"))


def _not_done(table: Table) -> Composable:
    """Return the condition that a row lacks the marks of `done`, in the columns that decide whether it waits."""
    changes = table.options.changes
    state = table.options.state
    terms = [term for term in _terms(table) if names_in(term) & changes.keys()]
    names = [name for name in changes if any(name in names_in(term) for term in terms)]
    state_names = [name for name in names if name == state]
    time_names = [name for name in names if changes[name] == NOW]
    # Beside a state or a time, other changes only reset a lock, an error or a counter.
    marks = state_names or time_names or names
    conditions = [_all_of(terms)]
    for name in marks:
        value = changes[name]
        if value == NOW or isinstance(value, Expression):
            conditions.append(part("empty", raw(name)))
        else:
            conditions.append(_sql("differs", column=raw(name), value=literal(None if value == NULL else str(value))))
    return SQL(" or ").join(conditions)


def _query(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, name: str, **parts: Composable
) -> list[Any] | None:
    """Return a statement's rows; None if the configured SQL fails for a row, which the relay may never read."""
    table = Table.of(adoption.adapter)
    query = _sql(name, **table.names(), not_done=_not_done(table), **parts)
    try:
        with conn.transaction():
            return conn.execute(query, {**table.values(), **adoption.filters}, prepare=False).fetchall()
    except psycopg.Error as error:
        if not is_row_error(error):
            raise
        return None


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/inventory/row_counts/{name}")).format(**parts)
