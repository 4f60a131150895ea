"""Installs the database objects that bridges need.

The setup only adds objects, is idempotent, and may run in several processes at once.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import psycopg
from psycopg.sql import Identifier

from relay.admin import apply
from relay.admin.apply_plan import difference
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.custom_table.indexes import needed_indexes
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import Settings
from relay.database import schema
from relay.database.concurrent import only_builder
from relay.database.connection import Database
from relay.database.failures import translated
from relay.database.locks import NoticeCallback, retry_for_locks
from relay.errors import ActionRequired, RelayError, SchemaMismatch


class Step(NamedTuple):
    """One statement of the setup."""

    sql: str
    is_required: bool
    """False if the bridge also works without this step, although more slowly."""
    is_automatic: bool
    """False if this role may not run the statement, or if the statement would block the application."""
    is_concurrent: bool = False


class OwnerNeeded(ActionRequired):
    """This role lacks the privileges for a required part of the setup."""

    def __init__(self, steps: Sequence[Step]) -> None:
        super().__init__("this role may not finish the setup: run the printed SQL as the owner, and then try again")
        self.steps = steps


def configured_bridges(settings: Settings) -> list[AdoptionSettings]:
    """Return the adoptions of custom tables that have neither another reader nor a cut-over."""
    return [
        adoption
        for adoption in settings.adopt.values()
        if isinstance(adoption.adapter, Table) and adoption.native_workers == "none" and adoption.cutover is None
    ]


def owner_script(steps: Sequence[Step]) -> str:
    """Return the steps as input for psql."""
    set_timeout, reset_timeout = (
        f"{statement(f'adopt/cutover/head_start/{name}').strip()};" for name in ("wait_briefly", "reset_wait")
    )
    locking_statements = [step.sql for step in steps if not step.is_concurrent]
    return "\n".join(
        [
            *([set_timeout, *locking_statements, reset_timeout] if locking_statements else []),
            *(step.sql for step in steps if step.is_concurrent),
        ]
    )


def needs_migration(database: Database) -> bool:
    """Return whether the relay's schema is missing or outdated; False if this role lacks the privileges to check."""
    try:
        schema.check_version(database)
    except SchemaMismatch:
        return True
    except ActionRequired as error:
        if not _is_denied(error):
            raise
    return False


def table_steps(database: Database, table: tuple[str, str], *, deletes: bool = True) -> list[Step]:
    """Return the missing grants and the wake trigger. `deletes` is False if sent rows stay in the table."""
    parameters = {"schema": table[0], "table": table[1], "deletes": deletes}
    return [Step(*row) for row in database.query(statement("adopt/bridge/steps"), parameters)]


def pending_steps(database: Database, adoption: AdoptionSettings) -> list[Step]:
    """Return a table's remaining setup steps. Raises `ActionRequired` if the adoption does not fit the table."""
    table = Table.of(adoption.adapter)
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/report/begin"))
        if problems := table_checks.problems(conn, table, may_be_hidden=True):
            raise ActionRequired(f'adoption "{adoption.name}": {"; ".join(problems)}')
    steps = table_steps(database, table.table, deletes=not table.options.changes)
    for index in needed_indexes(table):
        parameters = {"schema": table.table[0], "table": table.table[1], "index": index.name}
        ((is_owner, is_valid),) = database.query(statement("adopt/bridge/index"), parameters)
        drop = (
            statement("adopt/bridge/drop_index")
            .strip()
            .format(index=Identifier(table.table[0], index.name).as_string())
        )
        # An interrupted build leaves an invalid index behind.
        statements = [] if is_valid else [index.named_sql] if is_valid is None else [f"{drop};", index.named_sql]
        steps += [Step(sql, False, is_owner and not table.is_partitioned, is_concurrent=True) for sql in statements]
    return steps


def install(
    database: Database, settings: Settings, bridges: Sequence[AdoptionSettings], on_notice: NoticeCallback
) -> list[Step]:
    """Install the schema and the sinks, and prepare the tables of `bridges`. Returns the optional steps that remain.

    Raises:
        OwnerNeeded: this role may not take a required step.
    """

    def all_pending_steps() -> list[Step]:
        return list(dict.fromkeys(step for adoption in bridges for step in pending_steps(database, adoption)))

    try:
        if needs_migration(database):
            # If several relays start together, only the first migrates. A second migration would renew the grants while
            # the first relay is already running.
            with only_builder(database.connection(), database.query_on_new_connection, on_notice):
                if needs_migration(database):
                    schema.migrate(database, on_notice=on_notice)
    except ActionRequired as error:
        if _is_denied(error):
            raise OwnerNeeded(all_pending_steps()) from error
        raise
    if any(step.is_automatic for step in all_pending_steps()):
        with only_builder(database.connection(), database.query_on_new_connection, on_notice):
            for adoption in bridges:
                _run_steps(database, adoption, on_notice)
    remaining_steps = all_pending_steps()
    if any(step.is_required for step in remaining_steps):
        raise OwnerNeeded(remaining_steps)
    apply.add_missing(database, settings, {adoption.sink for adoption in bridges if adoption.sink}, on_notice)
    if difference(database.query, settings):
        on_notice(
            "Warning: the database has other sinks, routes or schedules than this configuration, and they were left as "
            "they are. Keep all of them in one file, because relay apply removes the rest: see relay apply --dry-run"
        )
    return remaining_steps


def _run_steps(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    for step in pending_steps(database, adoption):
        if not step.is_automatic:
            continue
        if step.is_concurrent:
            on_notice(f"This waits for older transactions, but does not block writers: {step.sql}")
        try:
            retry_for_locks(partial(_execute, database, step), database, on_notice, schema=adoption.adapter.table[0])
        except RelayError as error:
            # The step stays pending, so the caller reports it.
            on_notice(f"Warning: {error}")


def _execute(database: Database, step: Step) -> None:
    conn = database.connection()
    sql = step.sql.encode(conn.info.encoding)
    if step.is_concurrent:
        try:
            conn.execute(sql, prepare=False)
        except psycopg.Error as error:
            raise translated(error, "owner") from error
        return
    with database.transaction():
        conn.execute(statement("admin/apply/begin"))
        conn.execute(sql, prepare=False)


def _is_denied(error: RelayError) -> bool:
    return isinstance(error.__cause__, psycopg.errors.InsufficientPrivilege)
