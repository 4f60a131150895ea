"""Finds the rows for which an expression fails. One such row would fail every statement that reads it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Literal

from relay.adopt.libraries.custom_table.fragments import COMMA, Fragments, raw
from relay.adopt.libraries.custom_table.options import Expression
from relay.basics.statements import statement
from relay.errors import ActionRequired

MOST: Final = 10_000
"""The most failing rows that can be left out. Their names are part of every statement."""


class FailingRow(NamedTuple):
    """A row for which an expression fails."""

    name: str
    """Its `Fragments.row_name`, which is usually the job's id."""
    reason: str
    may_wait: bool
    """False if the job is known to run or to have failed, so that it would not move anyway."""
    key: str | None = None
    """The job's key; None if it has none, or if that cannot be computed either."""


def try_all(jobs: Composable, plain: Fragments) -> Composed:
    """Return a statement that fails if a value cannot be computed for any unfinished job of the table `jobs`."""
    values = COMMA.join(value for _, value in _values(plain))
    return _sql("try_all", jobs=jobs, candidates=plain.candidates(), unfinished=plain.unfinished(), values=values)


def search(
    conn: psycopg.Connection[Any], jobs: Composable, plain: Fragments, parameters: Mapping[str, Any]
) -> list[FailingRow]:
    """Evaluate the expressions for each unfinished job alone, and return the rows for which one fails. It only reads.

    Raises:
        ActionRequired: more than `MOST` rows fail.
    """
    body = _sql(
        "search", jobs=jobs, candidates=plain.candidates(), waiting=plain.waiting(), unfinished=plain.unfinished(),
        row_name=plain.row_name(), job_key=plain.values()["key"],
        tries=SQL("").join(_sql("try_one", key=Literal(key), value=value) for key, value in _values(plain)),
    )  # fmt: skip
    source = psycopg.ClientCursor(conn).mogrify(body, {**parameters, "most": MOST})
    conn.execute(_sql("run", body=Literal(source)), prepare=False)
    ((text,),) = conn.execute(statement("adopt/libraries/custom_table/failing_rows/result"))
    found = [
        FailingRow(name, _reason(part, state), bool(waits), key) for name, part, state, waits, key in json.loads(text)
    ]
    if len(found) > MOST:
        raise ActionRequired(
            f"more than {MOST:,} jobs cannot be read, such as {found[0].name}: {found[0].reason}; correct that key"
        )
    return found


def _values(plain: Fragments) -> list[tuple[str, Composable]]:
    """Return all that statements compute for an unfinished job, each with its key."""
    given = plain.given
    others = [
        (key, _sql("has_id", value=raw(source)) if key == "id" else raw(source))
        for key, source in given.sources()
        if isinstance(source, Expression) and key not in ("done", "notify", "where", "waiting", "empty")
    ]
    return [*others, *((key, value) for key, value in plain.values().items() if key not in ("body", "headers"))]


def _reason(key: str, sqlstate: str) -> str:
    # The error's text is left out, because it quotes the value.
    try:
        name = psycopg.errors.lookup(sqlstate).__name__
    except KeyError:
        name = "an error"
    what = "the condition for waiting jobs" if key == "where" else f"the key {key}"
    return f"{what} cannot be computed for it: {name} ({sqlstate})"


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/libraries/custom_table/failing_rows/{name}")).format(**parts)
