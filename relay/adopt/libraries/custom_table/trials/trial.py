"""Evaluates SQL on copies of a table's rows, in which values can be replaced, and with a simulated clock."""

import json
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from functools import cached_property
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Composed, Identifier, Literal

from relay.adopt.libraries.custom_table.catalog import Definition
from relay.adopt.libraries.custom_table.checks import JSON_TYPES, expression_type
from relay.adopt.libraries.custom_table.options import Expression
from relay.adopt.libraries.custom_table.trials.clock import with_clock
from relay.adopt.libraries.sql_text import Reference, is_one_expression, qualified_names, substitute
from relay.basics.statements import statement
from relay.database.failures import is_row_error

CLOCK: Final = "relay_clock"
"""The variable of the statement `trial` that holds the simulated time."""
SAMPLE_ROWS: Final = 100
TIME_LIMIT_S: Final = 3
"""Seconds after which a trial skips its remaining rows. A subquery may scan a large table for each of them."""
TIME_TYPES: Final = ("timestamp", "timestamptz", "date")
NUMBER_TYPES: Final = ("int2", "int4", "int8", "numeric", "float4", "float8")
TEXT_TYPES: Final = ("text", "varchar", "bpchar")
_GENERATED_TYPES: Final = (*TIME_TYPES, *NUMBER_TYPES, *TEXT_TYPES, *JSON_TYPES, "bool")

Outcome = bool | str
"""Whether a test is true for a row, or else the SQLSTATE of its error."""


class Session(NamedTuple):
    """The settings of a connection that affect what a condition means. The defaults are the relay's."""

    time_zone: str | None = None
    """None stands for the zone of the trial."""
    interval_style: str | None = "postgres"
    """None stands for the database's default."""
    search_path: str = "pg_catalog,pg_temp"


class Probe(NamedTuple):
    """A condition on the row `t`, and the session in which it is evaluated."""

    sql: str
    session: Session = Session()


class Row(NamedTuple):
    """A generated row. Columns without a value keep that of a sampled row, or are null if the table is empty."""

    clock: datetime
    values: Mapping[str, str | None]


class Trial:
    """Evaluates SQL for one table, in the connection's open transaction, which should be read-only."""

    def __init__(
        self, conn: psycopg.Connection[Any], table: tuple[str, str], definition: Definition, zone: str = "UTC"
    ) -> None:
        self.conn = conn
        self.table = table
        self.definition = definition
        self.zone = zone

    @cached_property
    def types(self) -> dict[str, str]:
        """The base type of each column that can get generated values. A cast to such a type runs nobody's code."""
        names_by_oid = {self.conn.adapters.types[name].oid: name for name in _GENERATED_TYPES}
        return {
            column.name: names_by_oid[column.type_code] for column in self._columns if column.type_code in names_by_oid
        }

    @cached_property
    def max_lengths(self) -> dict[str, int]:
        """The number of characters that fit into each text column with a limit."""
        text_columns = (column for column in self._columns if self.types.get(column.name) in TEXT_TYPES)
        return {column.name: column.display_size for column in text_columns if column.display_size}

    @cached_property
    def _columns(self) -> list[psycopg.Column]:
        return self.conn.execute(check_sql("columns", jobs=Identifier(*self.table)), prepare=False).description or []

    @cached_property
    def _application_schemas(self) -> set[str]:
        return {name for (name,) in self.conn.execute(check_sql("application_schemas"), prepare=False)}

    def names_application_object(self, source: str) -> bool:
        """Return whether SQL names a function, a table or a type that is not built into PostgreSQL."""
        return any(qualifier in self._application_schemas for qualifier, _ in qualified_names(source))

    def type_of(self, source: str) -> str:
        """Return the type of an expression without evaluating it. Raises `psycopg.Error` if it is invalid."""
        return expression_type(self.conn, self.table, Expression(sql=source))

    def has_type(self, source: str, type_name: str) -> bool:
        """Return whether an expression is valid, and has this type."""
        try:
            return self.type_of(source) == type_name
        except psycopg.ProgrammingError, psycopg.DataError:
            return False

    def any_row(self, condition: Composable) -> Outcome:
        """Return whether one of the table's first rows meets a condition."""
        query = check_sql("any_row", jobs=Identifier(*self.table), condition=condition)
        try:
            with self.conn.transaction():
                return self.conn.execute(query, prepare=False).fetchone() == (True,)
        except psycopg.Error as error:
            if not is_row_error(error):
                raise
            return str(error.sqlstate)

    def on_generated_rows(
        self, probes: Sequence[Probe], rows: Sequence[Row], *, is_sampled: bool = True
    ) -> list[tuple[Outcome, ...]]:
        """Return the outcomes of the probes for each row. The list is shorter than `rows` if the time runs out.

        Without `is_sampled`, the table counts as empty, and no privilege on it is needed.
        """
        items = [{"clock": row.clock.isoformat(), "values": row.values} for row in rows]
        return self._run(probes, items, "true" if is_sampled else None, {name for row in rows for name in row.values})

    def on_real_rows(self, probes: Sequence[Probe], among: str) -> list[tuple[Outcome, ...]]:
        """Return the outcomes of the probes for some of the rows that meet the condition `among`."""
        return self._run(probes, [{}] * SAMPLE_ROWS, among, ())

    def _run(
        self, probes: Sequence[Probe], items: Sequence[Any], among: str | None, generated_columns: Collection[str]
    ) -> list[tuple[Outcome, ...]]:
        columns = SQL(", ").join(self._column(name, name in generated_columns) for name in self.definition.columns)
        tests = [
            check_sql(
                "test",
                test=as_sql(with_clock(without_locks(probe.sql), CLOCK)),
                columns=columns,
                time_zone=Literal(probe.session.time_zone or self.zone),
                interval_style=Literal(probe.session.interval_style),
                search_path=Literal(probe.session.search_path),
            )
            for probe in probes
        ]
        jobs = Identifier(*self.table)
        body = check_sql(
            "trial",
            jobs=check_sql("no_rows", jobs=jobs) if among is None else jobs,
            among=as_sql(without_locks(among or "true")),
            samples=Literal(SAMPLE_ROWS),
            rows=Literal(json.dumps(items, ensure_ascii=False)),
            tests=SQL("\n").join(tests),
            seconds=Literal(TIME_LIMIT_S),
        )
        # The rollback restores the session's settings.
        with self.conn.transaction(force_rollback=True):
            self.conn.execute(check_sql("run", body=Literal(body.as_string(self.conn))), prepare=False)
            ((texts,),) = self.conn.execute(check_sql("outcomes"), prepare=False)
        outcomes: list[Outcome] = [{"true": True, "false": False}.get(text, text) for text in texts]
        return [tuple(outcomes[start : start + len(probes)]) for start in range(0, len(outcomes), len(probes))]

    def _column(self, name: str, is_generated: bool) -> Composable:
        parts: dict[str, Composable] = {"column": Identifier(name), "name": Literal(name)}
        if not is_generated:
            return check_sql("sampled_column", **parts)
        value: Composable = SQL("null")
        if name in self.types:
            value = check_sql("generated_value", type=Identifier(self.types[name]), **parts)
        elif self.definition.columns[name].labels:
            value = check_sql("generated_label", **parts)
        return check_sql("generated_column", value=value, **parts)


def without_locks(source: str) -> str:
    """Return a condition in which every advisory lock counts as granted. A real one would hide rows from the poller."""

    def grant(reference: Reference) -> str | None:
        return "true" if reference.is_call and reference.name.startswith("pg_try_advisory") else None

    return substitute(source, grant) if "advisory" in source.lower() and is_one_expression(source) else source


def as_sql(source: str) -> Composable:
    """Return SQL text for a statement without parameters."""
    text: Any = f"{source}\n" if "--" in source else source
    return SQL(text)


def check_sql(name: str, /, **parts: Composable) -> Composed:
    """Return a statement of `sql/adopt/bridge_checks.sql`, with its placeholders filled."""
    return SQL(statement(f"adopt/bridge_checks/{name}").rstrip()).format(**parts)
