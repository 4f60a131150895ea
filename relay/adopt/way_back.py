"""Messages of adopted jobs go back into the library's table, as the jobs that they were."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import psycopg
from psycopg.sql import SQL, Composed

from relay.adopt.library import Library, identifier
from relay.errors import ActionRequired
from relay.statements import statement


def saving(library: Library) -> Composed:
    """The statement that reads jobs as their table has them."""
    if library.has("save"):
        return library.statement("save")
    return SQL(statement("adopt/way_back/save")).format(**library.names())


def restore(conn: psycopg.Connection[Any], library: Library, places: Sequence[str]) -> int:
    """Put the jobs of messages back, in the transaction that is open on `conn`, and delete the messages.

    Args:
        places: `ctid` of each message; one that is gone is left out.

    Returns:
        How many there were.

    Raises:
        psycopg.IntegrityError: the table does not take one of them, such as a unique job of which there is a new one.
        ActionRequired: a trigger or a rule of the table is in the way.
    """
    schema, table = library.table
    columns = conn.execute(statement("adopt/way_back/columns"), {"schema": schema, "table": table}).fetchall()
    conn.execute(statement("adopt/enter_schema"), {"schema": schema})
    row = conn.execute(_restoring(library, columns), {"places": list(places)}).fetchone()
    ids, back = row or (None, 0)
    if back != len(ids or ()):
        raise ActionRequired(
            f"expected to put {len(ids or ())} jobs back into {schema}.{table}, got {back}: a trigger, a rule or row "
            "security of the table is in the way; nothing was changed"
        )
    if ids and library.has("restored"):
        conn.execute(library.statement("restored"), {**library.values(), "ids": ids})
    conn.execute(statement("adopt/leave_schema"))
    return back


def _restoring(library: Library, columns: Sequence[tuple[str, bool, bool, bool]]) -> Composed:
    names, values, changes = [], [], []
    for name, can_change, is_json, not_null in columns:
        column = identifier(name)
        names.append(column)
        # What SQL calls null and what JSON does look alike in a saved row.
        template = "coalesce(r.{column}, 'null')" if is_json and not_null else "r.{column}"
        values.append(SQL(template).format(column=column))
        if can_change and name not in library.identity():
            template = "{column} = coalesce(r.{column}, j.{column})" if is_json else "{column} = r.{column}"
            changes.append(SQL(template).format(column=column))
    same = [
        SQL("j.{column} operator(pg_catalog.=) r.{column}").format(column=identifier(name))
        for name in library.identity()
    ]
    comma = SQL(", ")
    return SQL(statement("adopt/way_back/restore")).format(
        jobs=library.names()["jobs"],
        columns=comma.join(names),
        values=comma.join(values),
        changes=comma.join(changes),
        same=SQL(" and ").join(same),
    )
