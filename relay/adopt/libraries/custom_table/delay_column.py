"""Finds the column through which a trigger can delay a new job, and the form in which that column holds a time.

The settings `run_at` and `locked_until` may be any SQL expression. Instead of parsing the expression, this module
evaluates it with a test time in each of its columns, in each common format, until it returns that same time.

A delay changes a value that the application has written. Jobs are therefore delayed by default only if the catalog
shows nothing else that depends on the column.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, LiteralString, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.libraries.custom_table.fragments import AND, COMMA, LOCAL, TRUE, ZONED, Fragments, literal, raw
from relay.adopt.libraries.custom_table.options import Expression, Source, columns_of
from relay.adopt.libraries.sql_text import code_tokens, name_of, strings_in
from relay.adopt.library import identifier
from relay.basics.statements import statement
from relay.database.failures import is_row_error

TYPES: Final[Mapping[str, LiteralString]] = {
    name: name for name in (ZONED, LOCAL, "integer", "bigint", "numeric", "double precision")
}
"""The supported types of a delay column. Each maps to a constant, so that catalog text is never put into SQL."""
UNITS_PER_SECOND: Final = (1, 10**3, 10**6, 10**9)
"""The common resolutions of a Unix timestamp, from seconds to nanoseconds."""


class DelayColumn(NamedTuple):
    """A column that hides a job from its workers while it holds a future time."""

    name: str
    type: LiteralString
    time: Composable
    """The SQL of the timestamptz that the workers read from the row `t`."""
    unit: int | str | None
    """Units per second for a Unix timestamp, the time zone for a `timestamp` column, or None for a timestamptz."""
    checks: tuple[str, ...] = ()
    """The SQL of each check constraint that names this column."""
    risk: str | None = None
    """The reason why a delay of this column may change what the application does; None if the catalog shows none."""
    is_in_use: bool = False
    """True if a trigger delays the table's new jobs already."""

    def passes_checks(self) -> Composable:
        """Return the condition that the row `t` passes the `checks`."""
        if not self.checks:
            return TRUE
        return AND.join(_sql("passes", check=raw(Expression(sql=check))) for check in self.checks)

    def value(self, moment: Composable) -> Composed:
        """Return the SQL of the column's value for the timestamptz `moment`."""
        if self.unit is None:
            form = "zoned"
        elif isinstance(self.unit, str):
            form = "local"
        else:
            form = "number"
        return _sql(form, moment=moment, unit=literal(self.unit))


def find_delay_column(conn: psycopg.Connection[Any], table: tuple[str, str], sql: Fragments) -> DelayColumn | str:
    """Return the column that a head start can set, or the reason why the table has none. No job is read."""
    options = sql.options
    table_params = {"schema": table[0], "table": table[1]}
    # If the column also serves in one of these settings, a delay would change the job's id, key or state, or would keep
    # the job hidden after the delay has ended.
    other_uses = (*options.id_parts, options.key, options.state, *options.empty)
    reasons = []
    for key, source in (("run_at", options.run_at), ("locked_until", options.locked_until)):
        if source is None:
            continue
        reason = f"{key} is neither a time column nor a Unix timestamp"
        for column in _candidate_columns(conn, table, sql, source):
            ((obstacle, checks),) = conn.execute(_sql("constraints"), {**table_params, "column": column.name})
            if any(column.name in columns_of(use) for use in other_uses):
                obstacle = "is also named in id, key, state or empty"
            if obstacle is None:
                ((dependents, is_in_use),) = conn.execute(_sql("dependents"), {**table_params, "column": column.name})
                risk = _risk(column.name, dependents, is_lease=key == "locked_until")
                return column._replace(checks=tuple(checks), risk=risk, is_in_use=is_in_use)
            reason = f"the column {column.name} {obstacle}"
        reasons.append(reason)
    return ", and ".join(reasons) or "the table has neither run_at nor locked_until"


def _risk(column: str, dependents: Sequence[str], *, is_lease: bool) -> str | None:
    risks = [f"a delay of {column} may affect {', '.join(dependents)}"] if dependents else []
    if is_lease:
        risks.append(f"workers that claim only where {column} is null would never run a job that no relay takes")
    return ", and ".join(risks) or None


def find_deferred_check(conn: psycopg.Connection[Any], table: tuple[str, str]) -> str | None:
    """Return the name of a deferrable constraint or a constraint trigger that concerns the table; None if none does."""
    ((name,),) = conn.execute(_sql("deferred_check"), {"schema": table[0], "table": table[1]})
    return None if name is None else str(name)


def _candidate_columns(
    conn: psycopg.Connection[Any], table: tuple[str, str], sql: Fragments, source: Source
) -> Iterator[DelayColumn]:
    """Yield each column that determines the time of `source`, with its format, in order of appearance."""
    words = [source] if isinstance(source, str) else map(name_of, code_tokens(source.sql))
    names = [name for name in dict.fromkeys(words) if name and name in sql.types]
    zones = [sql.options.time_zone, "UTC"] if sql.options.time_zone else ["UTC"]
    if not isinstance(source, str):
        zones += strings_in(source.sql)
    for name in names:
        if (type_name := TYPES.get(sql.types[name])) is None:
            continue
        units: Sequence[int | str | None]
        if type_name == ZONED:
            units = [None]
        elif type_name == LOCAL:
            units = zones
        else:
            units = UNITS_PER_SECOND
        for unit in units:
            column = DelayColumn(name, type_name, sql.time(source), unit)
            if isinstance(source, str) or _time_round_trips(conn, table, column, names, sql.options.time_zone):
                yield column
                break


def _time_round_trips(
    conn: psycopg.Connection[Any], table: tuple[str, str], column: DelayColumn, names: list[str], zone: str | None
) -> bool:
    test_column = _sql(
        "tried", value=column.value(_sql("moment")), type=SQL(column.type), column=identifier(column.name)
    )
    null_columns = (
        _sql("unset", jobs=identifier(*table), column=identifier(name)) for name in names if name != column.name
    )
    probe = _sql("probe", time=column.time, columns=COMMA.join([test_column, *null_columns]))
    try:
        with conn.transaction():
            return conn.execute(probe, {"time_zone": zone}, prepare=False).fetchone() == (True,)
    except psycopg.Error as error:
        if is_row_error(error) or isinstance(error, psycopg.ProgrammingError):
            return False
        raise


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/libraries/custom_table/delay_column/{name}").rstrip()).format(**parts)
