"""Head starts: a trigger delays new jobs of the share by a few seconds, so that a relay takes them first.

Native workers know nothing of shares, and an idle one would take a new job before any relay sees it. So a trigger on
the native table gives each new job of the share a time a few seconds ahead; to the library it is a scheduled job.
Relays publish these times in `relay.head_starts`, and take a job with such a time at once. If no relay renews the time,
it passes: native workers run the jobs, and the trigger changes no more of them.

A cut-over works without the trigger, so a failure to create or drop it is a warning, and fails no step.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL, Identifier, Literal

from relay.adopt import table_checks
from relay.adopt.library import Library, identifier
from relay.adopt.transfer import filters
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
    "idle native workers take jobs before a relay sees them, so far fewer jobs can move than the share says"
)
_TOKEN: Final = re.compile(r"""[Ee]'(?:[^'\\]|\\.|'')*'|'(?:[^']|'')*'|"(?:[^"]|"")*"|--[^\r\n]*|\w+|\S""", re.DOTALL)
"""A string with escapes, a plain string, a quoted name, a comment, a word, or any other character."""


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
    library: Library = adoption.at
    column = library.time_column()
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
    return (
        SQL(statement(f"adopt/cutover/head_start/{name}")).format(**parts, body=Literal(source)).as_string(conn).strip()
    )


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

        Does nothing if `head_start` is 0, or within `RENEW_INTERVAL_S` of the last renewal. Call this only while the
        mover can take jobs. Raises as `Database.query` does.
        """
        if not self._adoption.head_start or not self._renewal.fire():
            return
        ((self.on,),) = self._database.query(statement("adopt/cutover/head_start/renew"), names(self._adoption))


def turn_on(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Create the head-start trigger on the native table, or replace it if the configuration needs other code.

    If no head start is possible or configured, or creating the trigger fails, `on_notice` gets a warning. If the tables
    do not match the library, this silently does nothing.
    """
    with database.transaction() as conn:
        if table_checks.problems(conn, adoption.at):
            return
        trigger = trigger_of(conn, adoption)
    if trigger is None or not adoption.head_start:
        reason = "head_start is 0" if trigger else f"{adoption.at.title} allows no head start"
        on_notice(f"warning: {LOW_SHARE_WARNING}: {reason}; see: relay docs migrating/cutover.md#head-start")
        return
    if code_tokens(_installed(database, adoption) or "") != code_tokens(trigger.source):
        _alter(
            database, trigger.create, on_notice, f"{LOW_SHARE_WARNING}. The trigger for a head start was not created"
        )
    for (role,) in database.query(statement("adopt/cutover/head_start/roles"), names(adoption)):
        on_notice(
            one_line(f'warning: jobs of role "{role}" get no head start until you run: grant relay_writer to "{role}"')
        )


def turn_off(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Wait up to 10 seconds for the head start to end, and drop its trigger, if the native table has it.

    The share must be 0, or the cut-over finished. If the drop fails, `on_notice` gets a warning and the SQL to run.
    """
    if _installed(database, adoption) is None:
        return
    database.query(statement("adopt/cutover/head_start/wait"), names(adoption))
    drop = definition(database.connection(), adoption, "drop")
    _alter(database, [drop], on_notice, "the trigger for a head start changes no more jobs, but was not dropped")


def missing(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return a list with one warning if the native table should have a head-start trigger and lacks it, else []."""
    if not adoption.head_start or adoption.at.time_column() is None or _installed(database, adoption) is not None:
        return []
    return [
        f"{LOW_SHARE_WARNING}: the table has no trigger for a head start; "
        "relay cutover set creates it, or prints its SQL"
    ]


def code_tokens(source: str) -> list[str]:
    """Split SQL into tokens, without its `--` comments and white space.

    The trigger's source includes the comments of its statements, which differ between releases. Replacing the trigger
    for that would lock the native table, and would need its owner.
    """
    return [token for token in _TOKEN.findall(source) if not token.startswith("--")]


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
