"""Head starts: a trigger delays new jobs of the share by a few seconds, so that a relay takes them first.

Native workers know nothing of shares, and an idle one would take a new job before any relay sees it. So a trigger on
the native table gives each new job of the share a time a few seconds ahead; to the library it is a scheduled job.
Relays publish these times (see `renewal`), and take a job with such a time at once. If no relay renews the time,
it passes: native workers run the jobs, and the trigger changes no more of them.

The time column of a custom table may be too coarse for this, so such a table uses the trigger in `delays`. Its setting
`head_start_by` can choose a `claim_condition` or `reservations` instead.

The head start ends with the cut-over, unless native workers remain. A cut-over works without the trigger, so a failure
to create or drop it is a warning, and fails no step.
"""

import hashlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors as pg
from psycopg.sql import SQL, Composable, Identifier, Literal

from relay.adopt.cutover import delays, producers, reservations, stranded
from relay.adopt.libraries import table_checks
from relay.adopt.libraries.sql_text import code_tokens
from relay.adopt.libraries.table import Table
from relay.adopt.libraries.table_locks import begin_moving
from relay.adopt.library import HeadStartMethod, TimeColumn, identifier
from relay.adopt.polling.conversion import MoveMode
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.database.locks import NoticeCallback, retry_for_locks
from relay.errors import SETUP_COMMAND, RelayError
from relay.runtime.terminal import one_line

LOCK_WAIT_S: Final = 10.0
JOBS_PER_TRANSACTION: Final = 5000
"""The maximum number of new jobs per transaction that a gated trigger examines. Relays could not take more in time."""
APPEND_ONLY: Final = (
    "a reserved job reads as done from its commit on. So your application must only append to the table: it must not "
    "save, cancel or poll a job after inserting it, and no unique index may keep out duplicates of a waiting job"
)
LOW_SHARE_WARNING: Final = (
    "your idle workers take jobs before a relay sees them, so expect a rollout percentage near 0 % while they keep up "
    "with new jobs. The full percentage applies only to a backlog"
)


class Trigger(NamedTuple):
    """The head-start trigger of one adoption."""

    source: str
    """The body of the trigger function."""
    create: list[str]
    """The statements that install the trigger. They drop the function first, as replacing it would keep its owner."""


class _InstalledTrigger(NamedTuple):
    source: str
    is_deferred: bool
    has_gate: bool


def names(adoption: AdoptionSettings) -> dict[str, Any]:
    """Return the parameters for `head_start.sql`: `schema`, `table`, `adoption`, `trigger` (a name) and `seconds`."""
    schema, table = adoption.adapter.table
    trigger_params = {
        "adoption": adoption.name,
        "trigger": f"relay_head_start_{adoption.name}",
        "seconds": adoption.head_start,
    }
    return {"schema": schema, "table": table, **trigger_params}


def trigger_of(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> Trigger | None:
    """Return the SQL of the adoption's head-start trigger, or None if it gets no trigger. Nothing is installed.

    Call `table_checks.problems` first.
    """
    method = method_of(adoption)
    library = adoption.adapter.for_new_rows()
    column = library.time_column()
    delay_column = delays.column_of(library)
    gate = ("gate_function", "gate")
    if method == "reservation":
        source = reservations.trigger_source(conn, adoption)
        parts: tuple[str, ...] = (*gate, "reserving_function", "returning_trigger", "deferred_trigger")
    elif method == "delay" and delay_column:
        source = delays.trigger_source(conn, adoption, delay_column)
        parts = (*gate, "noting_function", "gated_trigger")
    elif method == "delay" and column:
        source = _delay_trigger_source(conn, adoption, column)
        # A gate stops the delays partway through a bulk insert, so the last jobs would overtake the first. Some
        # libraries promise an order, so only a trigger that runs at the commit gets a gate.
        parts = (*gate, "function", "deferred_trigger") if library.delays_at_commit else ("function", "trigger")
    else:
        return None
    return Trigger(source, [definition(conn, adoption, name, source) for name in ("drop", *parts)])


def _delay_trigger_source(conn: psycopg.Connection[Any], adoption: AdoptionSettings, column: TimeColumn) -> str:
    """Return the body of the trigger function that gives new jobs a published time.

    The trigger leaves out the jobs that the library knows to be untranslatable.
    """
    library = adoption.adapter.for_new_rows()
    new_row: Composable = SQL(statement("adopt/cutover/head_start/new_row").strip())
    if library.has("movable") and adoption.otherwise != "raw":
        new_row = library.statement("movable")
    sample = library.statement("sample", jobs=new_row)
    default_delay = SQL(statement("adopt/cutover/head_start/delay")).format(column=identifier(column.name))
    delay = library.statement("delay") if library.has("delay") else default_delay
    body = SQL(statement("adopt/cutover/head_start/body")).format(sample=sample, delay=delay)
    values = {**library.values(), **adoption.filters, **names(adoption), "zone": column.zone}
    return psycopg.ClientCursor(conn).mogrify(body, {**values, "limit": 1, "copying": True})


def definition(conn: psycopg.Connection[Any], adoption: AdoptionSettings, name: str, source: str = "") -> str:
    """Return the DDL statement `name` of `head_start.sql`, with `source` as the function's body."""
    schema, table = adoption.adapter.table
    trigger = names(adoption)["trigger"]
    # Triggers run in the order of their names, and the gate must be first.
    gate = f"relay_gate_{adoption.name}"
    counter = (
        f"relay.head_start_{hashlib.blake2b(adoption.name.encode(), digest_size=4, usedforsecurity=False).hexdigest()}"
    )
    values = {"adoption": adoption.name, "counter": counter, "jobs": JOBS_PER_TRANSACTION}
    text = SQL(statement(f"adopt/cutover/head_start/{name}")).format(
        jobs=Identifier(schema, table), returning=Identifier(f"relay_return_{adoption.name}"),
        trigger=Identifier(trigger), function=Identifier(schema, trigger), body=Literal(source),
        gate=Identifier(gate), gate_function=Identifier(schema, gate),
        gate_body=Literal(psycopg.ClientCursor(conn).mogrify(statement("adopt/cutover/head_start/gate_body"), values)),
        is_open=SQL(statement("adopt/cutover/head_start/is_open").strip()).format(counter=Literal(counter)),
    )  # fmt: skip
    return text.as_string(conn).strip()


def method_of(adoption: AdoptionSettings) -> HeadStartMethod | None:
    """Return how the adoption gets its head start; None if it gets none. Call `table_checks.problems` first."""
    library = adoption.adapter
    return library.head_start_method() if adoption.head_start else None


def is_possible(adoption: AdoptionSettings) -> bool:
    """Return whether the configuration and the native table allow a head start. Call `table_checks.problems` first."""
    return method_of(adoption) is not None


def no_head_start_warning(adoption: AdoptionSettings) -> str:
    """Return the warning for an adoption whose head start is not possible: the share to expect, and the reason."""
    reason = adoption.adapter.no_head_start() if adoption.head_start else "head_start is 0"
    return f"{LOW_SHARE_WARNING}: {reason}; see: relay docs migrating/cutover.md#head-start"


def questions(adoption: AdoptionSettings) -> list[str]:
    """Return the questions that the user must answer about delaying a custom table's jobs.

    Call `table_checks.problems` first.
    """
    table = adoption.adapter
    column = delays.column_of(table)
    if not (adoption.head_start and column and table.options.head_start_by == "auto"):
        return []
    name = column.name
    if method_of(adoption) is None:
        return [f"May a trigger set {name} ahead? Until you choose, few jobs move, as {table.delay_risk()}."]
    return [
        f"Does your application read {name} for anything but the claim, such as to see whether a job for that time "
        f'exists? A trigger will set it up to {adoption.head_start:g} s ahead. If so, set head_start_by = "condition".'
    ]


def delay_warnings(adoption: AdoptionSettings) -> list[str]:
    """Return a list with a warning if the adoption delays jobs despite a known risk, or else an empty list."""
    risk = adoption.adapter.delay_risk()
    if not risk or method_of(adoption) != "delay":
        return []
    return [
        f'a trigger delays new jobs, but {risk}. If that is harmless, set head_start_by = "delay". Otherwise set it '
        f'to "condition", restart the relays, and run relay cutover set {adoption.name} SHARE'
    ]


def missing_grants(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> list[producers.MissingPrivileges]:
    """Return each role that lacks a privilege for the head start. The schema need not exist."""
    library = adoption.adapter
    if method_of(adoption) == "condition":
        return producers.workers_missing_privileges(conn, library)
    if library.reserves_jobs():
        table_privileges = ["select", "insert", *library.finishing()]
        return producers.roles_missing_privileges(conn, library, ["head_starts", "own_reserved_jobs"], table_privileges)
    basic_missing_grants = producers.roles_missing_privileges(conn, library, ["head_starts"], [])
    if not isinstance(library, Table):
        return basic_missing_grants
    note_missing_grants = producers.roles_missing_privileges(
        conn, library, ["head_starts", "own_delayed_jobs"], ["select", "update"]
    )
    if not library.is_delay_precise():
        return note_missing_grants
    # With a time in microseconds, the trigger also works without notes. So report only the roles that lack the basic
    # privileges, but offer them the grants for notes too where that is safe.
    grantable_by_role = {privileges.role: privileges for privileges in note_missing_grants if not privileges.obstacle}
    return [grantable_by_role.get(privileges.role, privileges) for privileges in basic_missing_grants]


def turn_on(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Give the native table the head-start trigger that the configuration needs, and drop any other.

    If no head start is possible or configured, or a change fails, `on_notice` gets a warning. If the tables do not
    match the library, this silently does nothing.
    """
    with database.transaction() as conn:
        conn.execute(statement("adopt/inventory/report/begin"))
        if table_checks.problems(conn, adoption.adapter):
            return
        method = method_of(adoption)
        was_reserving = _is_reserving(adoption, _read_trigger(database, adoption))
        statements = changes(database, adoption)
        missing_privileges = missing_grants(conn, adoption) if method else []
    if statements:
        only_drops = len(statements) == 1
        if was_reserving or only_drops:
            warning = "the earlier trigger for a head start is still active"
        else:
            warning = f"{LOW_SHARE_WARNING}. The trigger for a head start was not created (see {SETUP_COMMAND})"
        _run_ddl_or_warn(database, statements, on_notice, warning)
    if was_reserving and not _is_reserving(adoption, _read_trigger(database, adoption)):
        on_notice('new jobs are no longer reserved, because head_start_by does not choose "reservation" or allow it')
        _return_reserved(database, adoption)
    if method is None and (adoption.head_start or not adoption.is_bridge):
        on_notice(one_line(f"warning: {no_head_start_warning(adoption)}"))
    for privileges in missing_privileges:
        text = privileges.worker_warning() if method == "condition" else privileges.warning("head start")
        on_notice(one_line(f"warning: {text}"))


def changes(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return the statements that `turn_on` would run. Call `table_checks.problems` first, in the same transaction."""
    conn = database.connection()
    installed = _read_trigger(database, adoption)
    trigger = trigger_of(conn, adoption)
    if trigger is None:
        return [definition(conn, adoption, "drop")] if installed else []
    lacks_gate = installed is not None and _is_reserving(adoption, installed) and not installed.has_gate
    return [] if is_installed(database, adoption, trigger) and not lacks_gate else trigger.create


def is_installed(database: Database, adoption: AdoptionSettings, trigger: Trigger) -> bool:
    """Return whether the native table has this trigger.

    Comments do not count, because they differ between releases. Replacing a trigger that works would lock the native
    table, and would need its owner.
    """
    installed = _read_trigger(database, adoption)
    return installed is not None and code_tokens(installed.source) == code_tokens(trigger.source)


def turn_off(database: Database, adoption: AdoptionSettings, on_notice: NoticeCallback) -> None:
    """Wait up to 10 seconds for the head start to end, drop its trigger, and undo its delays and reservations.

    The share must be 0, or the cut-over finished. If the drop fails, `on_notice` gets a warning and the SQL to run.
    """
    if _read_trigger(database, adoption) is not None:
        database.query(statement("adopt/cutover/head_start/wait"), names(adoption))
        drop = definition(database.connection(), adoption, "drop")
        _run_ddl_or_warn(
            database, [drop], on_notice, "the trigger for a head start changes no more jobs, but was not dropped"
        )
    ended_delays = delays.EndedDelays(notes=1)
    while ended_delays.notes:
        with database.transaction() as conn:
            begin_moving(conn, adoption.adapter, adoption.name)
            ended_delays = delays.Delays(adoption).end_late(conn, 0)
    _return_reserved(database, adoption)


def drop_unused(database: Database, table: str, on_notice: NoticeCallback) -> None:
    """Drop the triggers that finished cut-overs have left on `table`, a name with its schema, unless a relay uses them.

    If that fails, `on_notice` gets a warning and the SQL to run.
    """
    for name, schema in database.query(statement("adopt/cutover/head_start/of_former_adoptions"), {"table": table}):
        # The trigger also returns reserved jobs, whose rows look finished.
        if name in stranded.adoptions_with_jobs(database):
            on_notice(
                f'Warning: jobs of "{name}" that have not run are left in relay.reserved_jobs, so the trigger stays. '
                f"Run relay cutover recover {name} with the previous configuration. Then relay doctor shows how to "
                "drop the trigger"
            )
            continue
        drop = SQL(statement("adopt/cutover/head_start/drop")).format(
            function=Identifier(schema, f"relay_head_start_{name}"),
            gate_function=Identifier(schema, f"relay_gate_{name}"),
        )
        _run_ddl_or_warn(database, [drop.as_string().strip()], on_notice, "the head start's trigger was not dropped")


def _return_reserved(database: Database, adoption: AdoptionSettings) -> None:
    job_count = 1
    while job_count:
        with database.transaction() as conn:
            begin_moving(conn, adoption.adapter, adoption.name)
            job_count = reservations.Reservations(adoption).return_late(conn, MoveMode(0, may_return=True))


def missing(database: Database, adoption: AdoptionSettings) -> list[str]:
    """Return a list with one warning if the native table lacks the head-start trigger that it needs, else []."""
    if method_of(adoption) in (None, "condition"):
        return []
    if (installed := _read_trigger(database, adoption)) is None:
        reason = "the table has no trigger for a head start"
    elif (
        installed.has_gate
        and not installed.is_deferred
        and any(check not in installed.source for check in checks_of(adoption))
    ):
        reason = "the head start is off, because its trigger was created before a new check constraint"
    else:
        return []
    return [f"{LOW_SHARE_WARNING}: {reason}; relay cutover set creates it, or prints its SQL"]


def _read_trigger(database: Database, adoption: AdoptionSettings) -> _InstalledTrigger | None:
    rows = database.query(statement("adopt/cutover/head_start/installed"), names(adoption))
    return _InstalledTrigger(*rows[0]) if rows else None


def checks_of(adoption: AdoptionSettings) -> list[str]:
    """Return the check constraints, as SQL, that a custom table's trigger must evaluate before it delays a job."""
    column = delays.column_of(adoption.adapter)
    return list(column.checks) if column else []


def _is_reserving(adoption: AdoptionSettings, installed: _InstalledTrigger | None) -> bool:
    return installed is not None and installed.is_deferred and adoption.adapter.records_hidden_jobs


def _run_ddl_or_warn(database: Database, statements: Sequence[str], on_notice: NoticeCallback, warning: str) -> None:
    def work() -> None:
        with database.transaction() as conn:
            conn.execute(statement("admin/apply/begin"))
            for change in statements:
                conn.execute(change.encode(conn.info.encoding))

    try:
        retry_for_locks(work, database, on_notice, LOCK_WAIT_S)
    except RelayError as error:
        reason = "this role lacks the privileges" if isinstance(error.__cause__, pg.InsufficientPrivilege) else error
        on_notice(one_line(f"warning: {warning}: {reason}. Run this as the owner of the table:"))
        on_notice("".join(f"{change};\n" for change in statements))
