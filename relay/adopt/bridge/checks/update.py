"""Checks that a row is really finished after `done`. The update is evaluated on copies, and never executed."""

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg.sql import SQL, Composable, Identifier

from relay.adopt.libraries.custom_table.checks import REFUSALS
from relay.adopt.libraries.custom_table.fragments import AND, TRUE, literal
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression
from relay.adopt.libraries.custom_table.trials.clock import with_clock
from relay.adopt.libraries.custom_table.trials.generated_rows import RowGenerator
from relay.adopt.libraries.custom_table.trials.trial import Outcome, Probe, Trial, as_sql, check_sql
from relay.adopt.libraries.sql_text import conjunction, names_in, on_one_line
from relay.adopt.libraries.table import Table
from relay.errors import ActionRequired

STILL_WAITS: Final = (
    "done: a sent row would still meet the condition afterwards. Give the update that finishes a row, and not the one "
    "that claims it. If your poller leaves its rows as they are, add a column such as sent_at"
)
_TOO_LONG: Final = "the new value of {} would be too long"


def row_condition(trial: Trial, table: Table, *, with_due_time: bool) -> str:
    """Return the SQL text by which the relay selects rows."""
    terms = [*table.sql.waiting_by_source().values(), table.names()["due"] if with_due_time else TRUE]
    return _as_text(trial, table, AND.join(terms))


def check_update(trial: Trial, table: Table) -> str | None:
    """Return the problem that a sent row would be due again later, if it would.

    Raises:
        ActionRequired: PostgreSQL would refuse the update, or the row would still wait, which stops the relay.
    """
    if not table.options.changes:
        return None
    _parse(trial, table)
    _check_lengths(trial, table)
    waits, is_due = (row_condition(trial, table, with_due_time=with_due_time) for with_due_time in (False, True))
    _check_constraints(trial, table, waits)
    unknown_columns = table.options.changes.keys() - _evaluated_changes(trial, table)
    if not unknown_columns.isdisjoint(names_in(is_due)):
        return None
    later_clock = check_sql("later_clock").as_string()
    is_due_later = check_sql("at_a_later_time", condition=as_sql(with_clock(is_due, later_clock))).as_string()
    probes = [_after_update(trial, table, test) for test in (waits, is_due_later)]
    real_rows = _real_outcomes(trial, probes, is_due)
    new_rows = _new_row_outcomes(trial, table, probes, is_due)

    def holds(probe_index: int) -> bool:
        holds_for_all_new_rows = {row[probe_index] for row in new_rows} == {True}
        return holds_for_all_new_rows or any(row[probe_index] is True for row in real_rows)

    still_waits, is_repeated = map(holds, range(len(probes)))
    if still_waits:
        raise ActionRequired(STILL_WAITS)
    if is_repeated:
        return (
            "a sent row would meet the condition again later, and be sent again and again. Give the update that "
            "finishes a row, and not the one that claims it"
        )
    return None


def unindexed_id_warning(table: Table) -> str | None:
    """Warn if the relay would scan the table to find a row that it marks or deletes."""
    id_columns = table.sql.id_columns()
    if table.definition is None or not id_columns or table.definition.is_indexed(id_columns):
        return None
    return f"no index finds a row by {', '.join(sorted(id_columns))}, which makes a large table very slow. Create one"


def _parse(trial: Trial, table: Table) -> None:
    """Let PostgreSQL check the types of the real update."""
    update = psycopg.ClientCursor(trial.conn).mogrify(table.statement("update"), {**table.values(), "ids": []})
    try:
        # The setup grants a missing privilege, or says who must. The rollback releases the update's lock on the table.
        with suppress(psycopg.errors.InsufficientPrivilege), trial.conn.transaction(force_rollback=True):
            trial.conn.execute(check_sql("parse", statement=as_sql(update)), prepare=False)
            trial.conn.execute(check_sql("forget_parsed"), prepare=False)
    except REFUSALS as error:
        raise ActionRequired(f"done: {error.diag.message_primary}") from error


def _check_lengths(trial: Trial, table: Table) -> None:
    """Raise `ActionRequired` if a constant is too long for its column, which parsing does not show."""
    for name, value in table.options.changes.items():
        is_constant = not isinstance(value, Expression) and value not in (NOW, NULL)
        if is_constant and len(str(value).rstrip(" ")) > trial.max_lengths.get(name, math.inf):
            raise ActionRequired(f"done: {_TOO_LONG.format(name)}")


def _evaluated_changes(trial: Trial, table: Table) -> dict[str, Any]:
    """Return the changes that name no object of the application, whose code would run with this role's rights."""
    return {
        name: value
        for name, value in table.options.changes.items()
        if not (isinstance(value, Expression) and trial.names_application_object(value.sql))
    }


def _check_constraints(trial: Trial, table: Table, waits: str) -> None:
    """Raise `ActionRequired` if the update would fail for all sampled rows. Single rows may fail, and are reported."""
    violations = dict(_violations(trial, table))
    probes = [_after_update(trial, table, test) for test in violations.values()]
    rows = _real_outcomes(trial, probes, waits) if probes else []
    for description, outcomes in zip(violations, zip(*rows, strict=True), strict=False):
        if set(outcomes) == {True}:
            raise ActionRequired(f"done: {description}")
        if all(isinstance(outcome, str) and outcome.startswith("22") for outcome in outcomes):
            raise ActionRequired(f"done: a new value cannot be computed for the waiting rows ({outcomes[0]})")


def _violations(trial: Trial, table: Table) -> Iterator[tuple[str, str]]:
    """Yield a description and a test for each constraint on a computed value. `Checks` tries the constants."""
    columns = trial.definition.columns
    changes = _evaluated_changes(trial, table)
    computed_names = [name for name, value in changes.items() if isinstance(value, Expression)]
    unknown_columns = table.options.changes.keys() - changes
    for column in map(columns.__getitem__, computed_names):
        test = f"{column.quoted} is null and {column.not_null}"
        yield f"the column {column.name} cannot be null, but its new value would be", test
        if length := trial.max_lengths.get(column.name):
            yield _TOO_LONG.format(column.name), f"length(rtrim({column.quoted})) > {length}"
    for check in trial.definition.checks:
        # Any other constraint could run its owner's code with this role's rights.
        is_testable = check.is_plain and unknown_columns.isdisjoint(check.columns)
        if is_testable and not set(check.columns).isdisjoint(computed_names):
            yield f"the new values would violate the constraint {check.name}", f"({check.sql}) is false"


def _real_outcomes(trial: Trial, probes: Sequence[Probe], among: str) -> list[tuple[Outcome, ...]]:
    try:
        return trial.on_real_rows(probes, among)
    except psycopg.DataError:  # The condition fails for some row, which the review reports.
        return []


def _new_row_outcomes(trial: Trial, table: Table, probes: Sequence[Probe], is_due: str) -> list[tuple[Outcome, ...]]:
    """Return the outcomes for the due rows that are closest to the table's defaults. Other rows may never occur."""
    new_values = [value.sql for value in _evaluated_changes(trial, table).values() if isinstance(value, Expression)]
    # A new value may be null only because a generated row lacks what the application always fills in.
    is_realistic = conjunction([is_due, *(f"({on_one_line(value)}) is not null" for value in new_values)])
    rows = RowGenerator(trial, is_realistic, table.options.time_zone or "UTC").new_rows()
    for distance in sorted({distance for distance, _ in rows}):
        candidates = [row for row_distance, row in rows if row_distance == distance][:200]
        outcomes = trial.on_generated_rows([Probe(is_realistic), *probes], candidates)
        if due_rows := [row[1:] for row in outcomes if row[0] is True]:
            return due_rows
    return []


def _after_update(trial: Trial, table: Table, condition: str) -> Probe:
    columns = SQL(", ").join(_updated_column(trial, table, name) for name in trial.definition.columns)
    return Probe(check_sql("after_update", columns=columns, condition=as_sql(condition)).as_string(trial.conn))


def _updated_column(trial: Trial, table: Table, name: str) -> Composable:
    column = Identifier(name)
    changes = _evaluated_changes(trial, table)
    if name not in changes:
        return check_sql("same_column", column=column)
    # An update can assign a number or a boolean to a text column.
    new_value = literal(str(changes[name]).lower()) if isinstance(changes[name], int) else table.sql.new_value(name)
    value = as_sql(_as_text(trial, table, new_value))
    if name in trial.types:
        return check_sql("cast", value=value, type=Identifier(trial.types[name]), column=column)
    return check_sql("like_column", value=value, column=column)


def _as_text(trial: Trial, table: Table, fragment: Composable) -> str:
    return psycopg.ClientCursor(trial.conn).mogrify(SQL("{}").format(fragment), table.values())
