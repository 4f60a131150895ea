"""Finds the rows of an outbox that a former poller has claimed, and never finished.

The relay does not send them by itself, because it cannot know whether the poller has sent them, or still runs.
"""

import re
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.fragments import AND, TRUE, part, raw
from relay.adopt.libraries.custom_table.options import NULL, Expression, Source, can_change, columns_of
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.telemetry.source_tables import MOST_COUNTED

SMALL_TABLE_BYTES: Final = 8 * 2**20
"""The size of the largest table that a health check searches.

The search may need a full scan, because no index covers states that the configuration does not list.
"""
_FINAL_STATES: Final = [
    *(state for meaning in ("done", "failed", "withheld") for state in words.STATES[meaning]),
    *("true", "skipped", "ignored", "expired", "archived"),
]
_LOCK: Final = re.compile(r"(?<!b)lock|(?<!re)lease|claim|^owner|worker|poller")
_LOCK_HOLDER: Final = re.compile(
    rf"(?:{_LOCK.pattern})(?:e?d)?(?:by|owner|holder|node)?(?:id|name|host|pid|uuid|token)?$|(?<!b)lockstat(?:e|us)$"
)
"""Matches a column that tells if a row is held, such as `worker_id`, and not its group, such as `worker_pool`."""
_CONSTANT: Final = re.compile(r"'\w(?:[^']|'')*'|-?\b[1-9]\d*")
"""Matches a text or a number, unless it is empty or zero."""
_FALSE: Final[Composable] = SQL("false")


class Abandoned(NamedTuple):
    rows: int
    """The number of abandoned rows, capped at `MOST_COUNTED`."""
    text: str
    """A line for an operator, with some ids and the remedy."""


def is_searchable(adoption: AdoptionSettings) -> bool:
    """Return whether the adoption bridges a custom table. Only then can a search tell which rows nobody sends."""
    return adoption.is_bridge and isinstance(adoption.adapter, Table)


def is_small(conn: psycopg.Connection[Any], table: Table) -> bool:
    params = {"table": Identifier(*table.table).as_string(conn), "bytes": SMALL_TABLE_BYTES}
    return conn.execute(statement("adopt/inventory/abandoned/is_small"), params).fetchone() == (True,)


def find_abandoned(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> Abandoned | None:
    """Search a custom table for abandoned rows, which may need a full scan. Call `table_checks.check` first."""
    table = Table.of(adoption.adapter)
    options = table.options
    sql = table.sql
    conditions = sql.waiting_by_source()
    locks = {source: columns for source in conditions if (columns := _lock_columns(table, source))}

    def waits_without(*sources: Source | None) -> Composable:
        return AND.join([condition for source, condition in conditions.items() if source not in sources] or [TRUE])

    state = raw(options.state) if isinstance(options.state, str) else SQL("null")
    unlisted_sql = locked_sql = running_sql = _FALSE
    if isinstance(options.state, str) and options.state in conditions:
        done_value = options.changes.get(options.state, NULL)
        done_states = () if done_value == NULL or isinstance(done_value, Expression) else (str(done_value),)
        is_listed = SQL(" or ").join([conditions[options.state], sql.among(options.failed), sql.among(done_states)])
        if options.changes.get(options.state) == NULL:
            is_listed = SQL(" or ").join([is_listed, part("empty", state)])
        other_conditions = waits_without(options.state, *locks)
        unlisted_sql = _sql("unlisted", otherwise_waiting=other_conditions, listed=is_listed, state=state)
    if locks:
        locked_sql = _sql(
            "locked", otherwise_waiting=waits_without(*locks), free=AND.join(conditions[source] for source in locks)
        )
    if options.running:
        running_sql = sql.running()
    if all(condition is _FALSE for condition in (unlisted_sql, locked_sql, running_sql)):
        return None
    fragments = {
        "name": sql.row_name(),
        "state": state,
        "running": running_sql,
        "unlisted": unlisted_sql,
        "locked": locked_sql,
    }
    params = {**table.values(), **adoption.filters, "final_states": _FINAL_STATES, "limit": MOST_COUNTED}
    ((row_count, ids, states, is_locked),) = conn.execute(_sql("find", **{**table.names(), **fragments}), params)
    if not row_count:
        return None
    symptoms = [
        f"{options.state} {state_name}" if isinstance(options.state, str) else "a running state"
        for state_name in states
        if state_name
    ]
    if is_locked:
        symptoms += [f"{name} set" for columns in locks.values() for name in columns]
    text = f"rows with {' or '.join(symptoms)} are never sent: {row_count:,}, with ids such as {', '.join(ids)}. "
    if options.key:
        text += "Later rows of their keys wait for those that match the setting 'running', and overtake the others. "
    text += "Once their poller has stopped, reset them so that they wait again, or mark them as sent"
    if any(states):
        text += f". If such a state is final, list it in failed of [adopt.{adoption.name}]"
    return Abandoned(row_count, text)


def _lock_columns(table: Table, source: Source) -> list[str]:
    """Return the columns of a condition if all of them are lock markers, such as `locked_by`; else an empty list."""
    options = table.options
    columns = sorted(columns_of(source) & table.installed.get(table.table, {}).keys())
    are_locks = all(
        _tests_lock(table, source, column) and options.changes.get(column, NULL) in (NULL, False) for column in columns
    )
    if not are_locks or source == options.state:
        return []
    # A lease or another time-dependent condition expires by itself, so it cannot leave a row locked forever.
    if source == options.locked_until or can_change(source):
        return []
    return columns


def _tests_lock(table: Table, source: Source, column: str) -> bool:
    """Return whether a condition asks that the column, as a lock, is unset."""
    name = words.plain(column)
    if words.meaning_of_mark(column) == "running":
        return True
    values = _constants_in(source.sql) if isinstance(source, Expression) else set()
    if not values:
        return bool(_LOCK.search(name))
    # A value usually selects a part of the rows. But the default of a lock's holder, such as 'none', stands for nobody.
    definition = table.definition.columns.get(column) if table.definition else None
    default = definition.default if definition else None
    return bool(_LOCK_HOLDER.search(name)) and values <= _constants_in(default or "")


def _constants_in(sql: str) -> set[str]:
    # PostgreSQL prints a negative default in quotes.
    return {constant.strip("'") for constant in _CONSTANT.findall(sql)}


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/inventory/abandoned/{name}")).format(**parts)
