"""Head starts: a trigger delays new jobs of the share by a few seconds, so that a relay takes them first.

Native workers know nothing of shares, and an idle one would take a new job before any relay sees it. So a trigger on
the native table gives each new job of the share a time a few seconds ahead; to the library it is a scheduled job.
Relays publish these times in `relay.head_starts`, and take a job with such a time at once. If no relay renews the time,
it passes: native workers run the jobs, and the trigger changes no more of them.

A table of your own whose jobs cannot be delayed in this way gets the trigger of `reservations` instead.

A cut-over works without the trigger, so a failure to create or drop it is a warning, and fails no step.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL, Identifier, Literal

from relay.adopt import table_checks
from relay.adopt.cutover import producers, reservations
from relay.adopt.library import Library, identifier
from relay.adopt.sql_text import code_tokens
from relay.adopt.transfer import MoveMode, filters
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.database.locks import NoticeCallback, retry_for_locks
from relay.errors import RelayError
from relay.statements import statement
from relay.terminal import one_line
from relay.timers import Interval

RENEW_INTERVAL_S: Final = 0.25
"""Seconds between renewals of a head start. Also the longest pause between a mover's polls while it has one."""
LOCK_WAIT_S: Final = 10.0
LOW_SHARE_WARNING: Final = (
    "idle native workers take jobs before a relay sees them, so expect a share near 0 % while they keep up with new "
    "jobs, and the full share only of a backlog"
)


class Trigger(NamedTuple):
    """The head-start trigger of one adoption."""

    source: str
    """The body of the trigger function."""
    create: list[str]
    """The statements that install it. The first drops the function: a replaced one would keep its old owner."""


def names(adoption: AdoptionSettings) -> dict[str, Any]:
    """Return the parameters for `head_start.sql`: `schema`, `table`, `adoption`, `trigger` (a name) and `seconds`."""
    schema, table = adoption.at.table
    ours = {"adoption": adoption.name, "trigger": f"relay_head_start_{adoption.name}", "seconds": adoption.head_start}
    return {"schema": schema, "table": table, **ours}


def trigger_of(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> Trigger | None:
    """Return the SQL of the adoption's head-start trigger, without installing it; None if the table allows none.

    Call `table_checks.problems` first.
    """
    library: Library = adoption.at.for_new_rows()
    column = library.time_column()
    if library.reserves_jobs():
        source = reservations.trigger_source(conn, adoption)
        parts: tuple[str, ...] = ("drop", "reserving_function", "returning_trigger", "deferred_trigger")
        return Trigger(source, [definition(conn, adoption, name, source) for name in parts])
    if column is None:
        return None
    sample = library.statement("sample", jobs=SQL(statement("adopt/cutover/head_start/new_row").strip()))
    usual = SQL(statement("adopt/cutover/head_start/delay")).format(column=identifier(column.name))
    delay = library.statement("delay") if library.has("delay") else usual
    body = SQL(statement("adopt/cutover/head_start/body")).format(sample=sample, delay=delay)
    values = {**library.values(), **filters(adoption), **names(adoption), "zone": column.zone}
    source = psycopg.ClientCursor(conn).mogrify(body, {**values, "limit": 1, "copying": True})
    parts = ("drop", "function", "deferred_trigger" if library.delays_at_commit else "trigger")
    return Trigger(source, [definition(conn, adoption, name, source) for name in parts])


def definition(conn: psycopg.Connection[Any], adoption: AdoptionSettings, name: str, source: str = "") -> str:
    """Return the DDL statement `name` of `head_start.sql`, with `source` as the function's body."""
    schema, table = adoption.at.table
    trigger = names(adoption)["trigger"]
    parts = {"function": Identifier(schema, trigger), "trigger": Identifier(trigger), "jobs": Identifier(schema, table)}
    parts["returning"] = Identifier(f"relay_return_{adoption.name}")
    return (
        SQL(statement(f"adopt/cutover/head_start/{name}")).format(**parts, body=Literal(source)).as_string(conn).strip()
    )


def is_possible(adoption: AdoptionSettings) -> bool:
    """Return whether the configuration and the native table allow a head start. Call `table_checks.problems` first."""
    return bool(adoption.head_start and (adoption.at.time_column() or adoption.at.reserves_jobs()))


def why_none(adoption: AdoptionSettings) -> str:
    """Return the warning for an adoption whose head start is not possible: the share to expect, and the reason."""
    reason = adoption.at.no_head_start() if adoption.head_start else "head_start is 0"
    return f"{LOW_SHARE_WARNING}: {reason}; see: relay docs migrating/cutover.md#head-start"


def missing_grants(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[producers.Lack]:
    """Return each role whose jobs would get no head start. The schema need not exist."""
    library: Library = adoption.at
    if library.reserves_jobs():
        on_native = ["select", "insert", *library.finishing()]
        return producers.lacks(conn, library, ["head_starts", "own_reserved_jobs"], on_native)
    return producers.lacks(conn, library, ["head_starts"], [])


class HeadStart:
    """Keeps one adoption's head start active for a mover, by renewing its row in `relay.head_starts`."""

    def __init__(self, adoption: AdoptionSettings, database: Database) -> None:
        self.on = False
        """True if the native table had the trigger at the last renewal, and the share was above 0."""
        self._adoption = adoption
        self._database = database
        self._renewal = Interval(RENEW_INTERVAL_S)

    def renew(self) -> None:
        """Extend the time until which the trigger delays new jobs, and update `on`.

        Does nothing without a head start, or within `RENEW_INTERVAL_S` of the last renewal. Call this only while the
        mover can take jobs. Raises as `Database.query` does.
        """
        if not is_possible(self._adoption) or not self._renewal.fire():
            return
        if self._adoption.at.reserves_jobs():
            self._database.query(statement("adopt/cutover/reservations/hold_lock"), names(self._adoption))
        ((self.on,),) = self._database.query(statement("adopt/cutover/head_start/renew"), names(self._adoption))


def turn_on(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Create the head-start trigger on the native table, or replace it if the configuration needs other code.

    If no head start is possible or configured, or creating the trigger fails, `on_notice` gets a warning. If the tables
    do not match the library, this silently does nothing.
    """
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/begin"))
        if table_checks.problems(conn, adoption.at):
            return
        trigger, lacks = trigger_of(conn, adoption), missing_grants(conn, adoption)
    if trigger is None or not adoption.head_start:
        on_notice(one_line(f"warning: {why_none(adoption)}"))
        return
    if not is_installed(database, adoption, trigger):
        _alter(
            database, trigger.create, on_notice, f"{LOW_SHARE_WARNING}. The trigger for a head start was not created"
        )
    for lack in lacks:
        on_notice(one_line(f"warning: {lack.warning('head start')}"))


def is_installed(database: Database, adoption: AdoptionSettings, trigger: Trigger) -> bool:
    """Return whether the native table has this trigger.

    Comments do not count, because they differ between releases. Replacing the trigger for them would lock the native
    table, and would need its owner.
    """
    return code_tokens(_installed(database, adoption) or "") == code_tokens(trigger.source)


def turn_off(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Wait up to 10 seconds for the head start to end, drop its trigger, and return any jobs that it has reserved.

    The share must be 0, or the cut-over finished. If the drop fails, `on_notice` gets a warning and the SQL to run.
    """
    if _installed(database, adoption) is not None:
        database.query(statement("adopt/cutover/head_start/wait"), names(adoption))
        drop = definition(database.connection(), adoption, "drop")
        _alter(database, [drop], on_notice, "the trigger for a head start changes no more jobs, but was not dropped")
    returned = 1
    while returned:
        with database.transaction() as conn:
            conn.execute(statement("adopt/transfer/begin"), names(adoption))
            returned = reservations.Reservations(adoption).return_late(conn, MoveMode(0, may_return=True))


def overdue(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return a list with one warning if reserved jobs have neither moved nor returned to their table, else []."""
    ((jobs,),) = database.query(statement("adopt/cutover/reservations/overdue"), names(adoption))
    if not jobs:
        return []
    return [
        f"new jobs that wait in relay.reserved_jobs: {jobs:,}. No relay has taken them, and they have not returned to "
        f"their table; start a relay, or run: relay cutover rollback {adoption.name}"
    ]


def missing(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return a list with one warning if the native table should have a head-start trigger and lacks it, else []."""
    if not is_possible(adoption) or _installed(database, adoption) is not None:
        return []
    return [
        f"{LOW_SHARE_WARNING}: the table has no trigger for a head start; "
        "relay cutover set creates it, or prints its SQL"
    ]


def _installed(database: Database, adoption: AdoptionSettings) -> str | None:
    found = database.query(statement("adopt/cutover/head_start/installed"), names(adoption))
    return found[0][0] if found else None


def _alter(database: Database, changes: Sequence[str], on_notice: NoticeCallback, otherwise: str) -> None:
    def work() -> None:
        with database.transaction() as conn:
            conn.execute(statement("apply/begin"))
            for change in changes:
                conn.execute(change.encode(conn.info.encoding))

    try:
        retry_for_locks(work, database, on_notice, LOCK_WAIT_S)
    except RelayError as error:
        reason = "this role lacks the rights" if isinstance(error.__cause__, pg.InsufficientPrivilege) else error
        on_notice(one_line(f"warning: {otherwise}: {reason}. Run this as the owner of the table:"))
        on_notice("".join(f"{change};\n" for change in changes))
