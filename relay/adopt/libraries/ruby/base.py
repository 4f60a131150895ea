"""`RubyLibrary`: the base class of adapters whose statements depend on the columns of the installed version.

Statements get these placeholders:

`{ordinary}`: the condition that no `Rule` holds for job `j`.
`{reason}`: the reason of the first rule that holds for job `j`, else null.
`{zone_COLUMN}`, and `{zone_TABLE_COLUMN}` for other tables than the main one: the `at time zone` clause that converts
    between that column and timestamptz. It is empty if the column has a time zone.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import ClassVar, Final, NamedTuple

from psycopg.sql import SQL, Composable, Literal

from relay.adopt.library import Library, TimeColumn, identifier

TIME: Final = (
    "timestamp without time zone|timestamp(6) without time zone|timestamp with time zone|timestamp(6) with time zone"
)
"""The PostgreSQL types of Rails' `datetime`, separated by "|".

One table may mix them, because Rails' setting `datetime_type` affects only new columns.
"""
TEXT: Final = "character varying|character varying(255)|text"
"""The PostgreSQL types of Rails' `string`, separated by "|"."""


class Rule(NamedTuple):
    """A condition under which a row is no ordinary job and is skipped, with the reason to report."""

    condition: Composable
    """SQL on the row `j`. The row is skipped if this is true or null."""
    reason: str


def has_value(column: str, reason: str) -> Rule:
    """Return a rule that skips rows in which `column` is not null."""
    return Rule(SQL("j.{} is not null").format(identifier(column)), reason)


class RubyLibrary(Library):
    """Base class for adapters of Ruby queues, whose SQL depends on the columns that the installed version has.

    Until the catalog is read, it assumes that the tables match `columns`.
    """

    newer_tables: ClassVar[Collection[str]] = ()
    """Placeholders of the tables that older versions lack."""
    newer_columns: ClassVar[Mapping[str, Collection[str]]] = {}
    """The entries of `columns` that older versions lack, by table placeholder."""

    def types(self, table: str = "jobs") -> Mapping[str, str]:
        """Return the column types of the table with this placeholder; empty if the table does not exist."""
        if self.installed is Library.installed:  # The catalog has not been read yet.
            return self.columns.get(table, {})
        return self.installed.get(self.relations()[table], {})

    def rules(self) -> Sequence[Rule]:
        """Return the rules for rows that are always skipped."""
        return ()

    def has_steps_for(self, sink_type: str | None) -> bool:
        return sink_type == "sidekiq"

    def expected(self) -> Mapping[tuple[str, str], Mapping[str, str]]:
        expected_tables = {}
        for table, relation in self.relations().items():
            types = self.types(table)
            if not types and table in self.newer_tables:
                continue
            newer_columns = self.newer_columns.get(table, ())
            expected_tables[relation] = {
                column: type_name
                for column, type_name in self.columns[table].items()
                if column in types or column not in newer_columns
            }
        return expected_tables

    def time_column(self) -> TimeColumn | None:
        column = super().time_column()
        return TimeColumn(column.name, None) if column and self._has_zone("jobs", column.name) else column

    def names(self) -> Mapping[str, Composable]:
        rules = self.rules()
        # Negate each rule separately, because the planner cannot estimate the selectivity of a CASE expression.
        ordinary: list[Composable] = [SQL("not ({})").format(rule.condition) for rule in rules]
        reasons = [SQL("when ({}) is not false then {}").format(rule.condition, Literal(rule.reason)) for rule in rules]
        zones = {}
        for table, columns in self.columns.items():
            prefix = "zone" if table == "jobs" else f"zone_{table}"
            for column, type_name in columns.items():
                if type_name == TIME:
                    has_zone = self._has_zone(table, column)
                    zones[f"{prefix}_{column}"] = SQL("" if has_zone else "at time zone %(time_zone)s")
        return {
            **super().names(),
            **zones,
            "ordinary": SQL("({})").format(SQL(" and ").join(ordinary or [SQL("true")])),
            "reason": SQL("case {} end").format(SQL(" ").join(reasons)) if reasons else SQL("null::text"),
        }

    def _has_zone(self, table: str, column: str) -> bool:
        return "without" not in self.types(table).get(column, TIME)
