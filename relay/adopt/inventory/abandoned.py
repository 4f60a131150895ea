"""Finds the rows of an outbox that a former poller has claimed, and never finished.

The relay does not send them by itself, because it cannot know whether the poller has sent them, or still runs.
"""

from __future__ import annotations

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
"""The size up to which a health check searches a table itself. No index finds a state that nobody has listed."""
_FINAL_STATES: Final = [
    *(state for meaning in ("done", "failed", "withheld") for state in words.STATES[meaning]),
    *("true", "skipped", "ignored", "expired", "archived"),
]
_LOCK: Final = re.compile(r"(?<!b)lock|(?<!re)lease|claim|^owner|worker|poller")
_FALSE: Final[Composable] = SQL("false")


class Abandoned(NamedTuple):
    rows: int
    """Their number, up to `MOST_COUNTED`."""
    text: str
    """A line for an operator, with some ids and the remedy."""


def is_small(conn: psycopg.Connection[Any], table: Table) -> bool:
    asked = {"table": Identifier(*table.table).as_string(conn), "bytes": SMALL_TABLE_BYTES}
    return conn.execute(statement("adopt/inventory/abandoned/is_small"), asked).fetchone() == (True,)


def find_abandoned(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> Abandoned | None:
    """Search the adoption's custom table, which may read all of it. Call `table_checks.check` first."""
    table = Table.of(adoption.adapter)
    given, sql = table.options, table.sql
    parts = sql.waiting_by_source()
    locks = {source: columns for source in parts if (columns := _lock_columns(table, source))}

    def waits_without(*sources: Source | None) -> Composable:
        return AND.join([one for source, one in parts.items() if source not in sources] or [TRUE])

    state = raw(given.state) if isinstance(given.state, str) else SQL("null")
    unlisted = locked = running = _FALSE
    if isinstance(given.state, str) and given.state in parts:
        done = given.changes.get(given.state, NULL)
        final = () if done == NULL or isinstance(done, Expression) else (str(done),)
        listed = SQL(" or ").join([parts[given.state], sql.among(given.failed), sql.among(final)])
        if given.changes.get(given.state) == NULL:
            listed = SQL(" or ").join([listed, part("empty", state)])
        others = waits_without(given.state, *locks)
        unlisted = _sql("unlisted", otherwise_waiting=others, listed=listed, state=state)
    if locks:
        locked = _sql("locked", otherwise_waiting=waits_without(*locks), free=AND.join(parts[one] for one in locks))
    if given.running:
        running = sql.running()
    if unlisted is locked is running:
        return None
    ours = {"name": sql.row_name(), "state": state, "running": running, "unlisted": unlisted, "locked": locked}
    asked = {**table.values(), **adoption.filters, "final_states": _FINAL_STATES, "limit": MOST_COUNTED}
    ((rows, ids, states, is_locked),) = conn.execute(_sql("find", **{**table.names(), **ours}), asked)
    if not rows:
        return None
    marks = [f"{given.state} {one}" if isinstance(given.state, str) else "a running state" for one in states if one]
    marks += [f"{name} set" for columns in locks.values() for name in columns if is_locked]
    if_final = f". If such a state is final, list it in failed of [adopt.{adoption.name}]" if any(states) else ""
    of_keys = "Later rows of their keys wait for those that match the setting 'running', and overtake the others. "
    of_keys = of_keys if given.key else ""
    return Abandoned(
        rows,
        f"rows with {' or '.join(marks)} are never sent: {rows:,}, with ids such as {', '.join(ids)}. {of_keys}"
        f"Once their poller has stopped, reset them so that they wait again, or mark them as sent{if_final}",
    )


def _lock_columns(table: Table, source: Source) -> list[str]:
    """Return the columns of a condition if they only say that a worker has the row, and otherwise none."""
    given = table.options
    columns = sorted(columns_of(source) & table.installed.get(table.table, {}).keys())
    are_locks = all(
        (words.meaning_of_mark(one) == "running" or _LOCK.search(words.plain(one)))
        and given.changes.get(one, NULL) in (NULL, False)
        for one in columns
    )
    # A lease ends by itself.
    return columns if are_locks and source not in (given.state, given.locked_until) and not can_change(source) else []


def _sql(name: str, /, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/inventory/abandoned/{name}")).format(**parts)
