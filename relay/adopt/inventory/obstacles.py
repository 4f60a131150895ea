"""Checks the system catalog for problems that would fail a later step of a cut-over, to report them early."""

from typing import Any, Final

import psycopg

from relay.adopt.libraries import table_checks
from relay.adopt.library import Library
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.errors import ActionRequired

_UNSUPPORTED_RELATIONS: Final = {
    "v": "a view: a rollback cannot restore jobs through it, so name the table behind it, and filter with where",
    "m": "a materialized view: its rows can be neither locked nor changed, so name the table behind it",
    "f": "a foreign table: a job cannot leave it in the transaction that writes its message, so run the relay on the "
    "database that has the jobs",
}
"""A description and a remedy for each unsupported kind of relation, by `pg_class.relkind`."""


def relation_problem(conn: psycopg.Connection[Any], table: tuple[str, str]) -> str | None:
    """Return why a cut-over cannot move and restore this relation's jobs; None if it can, or if the relation is
    missing.
    """
    params = {"schema": table[0], "table": table[1]}
    for name, kind in conn.execute(statement("adopt/inventory/obstacles/no_table"), params):
        partition_note = "" if name is None else f"one whose part {name} is "
        return f"expected {'.'.join(table)} to be a table, got {partition_note}{_UNSUPPORTED_RELATIONS[kind]}"
    return None


def require_real_table(conn: psycopg.Connection[Any], library: Library) -> None:
    """Raise `ActionRequired` if the library's main table has a `relation_problem`."""
    # The installed version can decide which relation has the jobs.
    table_checks.adapt(conn, library)
    if obstacle := relation_problem(conn, library.table):
        raise ActionRequired(obstacle)


def missing_grants(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[str]:
    """Return the grants without which the connected role cannot move jobs. Call `table_checks.check` first.

    The list is empty unless the role is a member of relay_worker, because read-only roles may take an inventory too.
    """
    schema, table = adoption.adapter.table
    ((is_relay, may_lock),) = conn.execute(
        statement("adopt/inventory/obstacles/role"), {"schema": schema, "table": table}
    )
    # An adoption without a cut-over is never rolled back, so it may not need all the privileges.
    if not is_relay or (adoption.cutover is None and may_lock):
        return []
    return [text for text, is_missing in table_checks.grants(conn, adoption.adapter) if is_missing]
