"""Finds the rows for which an expression fails. One such row would fail every statement that reads it."""

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Literal

from relay.adopt.libraries.custom_table.fragments import COMMA, Fragments, raw
from relay.adopt.libraries.custom_table.options import Expression
from relay.basics.statements import statement
from relay.errors import ActionRequired

MAX_FAILING_ROWS: Final = 10_000
"""The maximum number of failing rows that can be skipped. The limit exists because every statement lists them."""


class FailingRow(NamedTuple):
    """A row for which an expression fails."""

    name: str
    """The row's `Fragments.row_name`, which is usually the job's id."""
    reason: str
    may_wait: bool
    """False if the job is known to run or to have failed, so that it would not move anyway."""
    key: str | None = None
    """The job's key; None if it has none, or if that cannot be computed either."""


def try_all(jobs: Composable, unguarded_sql: Fragments) -> Composed:
    """Return a statement that fails if a value cannot be computed for any unfinished job of the table `jobs`."""
    values = COMMA.join(value for _, value in _computed_values(unguarded_sql))
    return _sql(
        "try_all",
        jobs=jobs,
        candidates=unguarded_sql.candidates(),
        unfinished=unguarded_sql.unfinished(),
        values=values,
    )


def search(
    conn: psycopg.Connection[Any], jobs: Composable, unguarded_sql: Fragments, parameters: Mapping[str, Any]
) -> list[FailingRow]:
    """Evaluate the expressions for each unfinished job alone, and return the rows for which one fails. It only reads.

    Raises:
        ActionRequired: more than `MAX_FAILING_ROWS` rows fail.
    """
    body = _sql(
        "search",
        jobs=jobs,
        candidates=unguarded_sql.candidates(),
        waiting=unguarded_sql.waiting(),
        unfinished=unguarded_sql.unfinished(),
        row_name=unguarded_sql.row_name(),
        job_key=_sql("sendable", value=unguarded_sql.values()["key"]),
        tries=SQL("").join(
            _sql("try_one", key=Literal(key), value=value) for key, value in _computed_values(unguarded_sql)
        ),
    )
    source = psycopg.ClientCursor(conn).mogrify(body, {**parameters, "most": MAX_FAILING_ROWS})
    conn.execute(_sql("run", body=Literal(source)), prepare=False)
    ((text,),) = conn.execute(statement("adopt/libraries/custom_table/failing_rows/result"))
    failures = [
        FailingRow(name, _reason(part, state), bool(waits), key) for name, part, state, waits, key in json.loads(text)
    ]
    if len(failures) > MAX_FAILING_ROWS:
        raise ActionRequired(
            f"more than {MAX_FAILING_ROWS:,} jobs cannot be read, such as {failures[0].name}: {failures[0].reason}; "
            "correct that key"
        )
    return failures


def _computed_values(unguarded_sql: Fragments) -> list[tuple[str, Composable]]:
    """Return a (setting, SQL) pair for each value that the statements compute for an unfinished job."""
    options = unguarded_sql.options
    expressions = [
        (key, _sql("has_id", value=raw(source)) if key == "id" else raw(source))
        for key, source in options.sources()
        if isinstance(source, Expression) and key not in ("done", "notify", "where", "waiting", "empty")
    ]
    values = unguarded_sql.values()
    # A body or headers can fail only in an expression, or in their conversion for the relay.
    checked_values = [(key, value) for key, value in values.items() if key not in ("body", "headers")]
    if not unguarded_sql.is_utf8:
        texts = ["id", "kind", "key", "queue", "headers", "message_id"]
        if unguarded_sql.types.get(options.body) != "bytea":
            texts.append("body")
        checked_values += [(key, _sql("sendable", value=values[key])) for key in texts]
    return [*expressions, *checked_values]


def _reason(key: str, sqlstate: str) -> str:
    # The error's text is left out, because it quotes the value.
    try:
        name = psycopg.errors.lookup(sqlstate).__name__
    except KeyError:
        name = "an error"
    subject = "the condition for waiting jobs" if key == "where" else f"the SQL for {key}"
    return f"{subject} cannot be computed for it: {name} ({sqlstate})"


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/libraries/custom_table/failing_rows/{name}")).format(**parts)
