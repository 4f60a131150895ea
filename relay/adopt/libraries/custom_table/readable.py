"""Writes the settings of a custom table as the SQL that a person would write."""

from collections.abc import Sequence

from psycopg.sql import Literal

from relay.adopt.libraries.custom_table.catalog import Definition
from relay.adopt.libraries.custom_table.fragments import LOCAL, Fragments
from relay.adopt.libraries.custom_table.options import Scalar, Source
from relay.adopt.libraries.sql_text import quoted, terms_of


def source_sql(definition: Definition, source: Source) -> str:
    return definition.columns[source].quoted if isinstance(source, str) else f"({source.sql})"


def state_condition(definition: Definition, state: Source, states: Sequence[Scalar]) -> str:
    return f"{source_sql(definition, state)} in ({', '.join(Literal(value).as_string() for value in states)})"


def now_for(sql: Fragments, source: Source) -> str:
    """Return the current time in the type of a column or an expression."""
    return f"now() at time zone {quoted(str(sql.options.time_zone))}" if sql.types.get(source) == LOCAL else "now()"


def has_passed(definition: Definition, sql: Fragments, source: Source) -> str:
    """Return the condition that a time is null or in the past."""
    time = source_sql(definition, source)
    comparison = f"{time} <= {now_for(sql, source)}"
    if isinstance(source, str) and definition.columns[source].not_null:
        return comparison
    return f"{time} is null or {comparison}"


def waiting_terms(definition: Definition, sql: Fragments) -> list[str]:
    """Return the conditions that a waiting row meets, whether or not it is due."""
    options = sql.options
    terms = []
    if options.state and isinstance(options.waiting, tuple):
        terms.append(state_condition(definition, options.state, options.waiting))
    terms += [term for condition in options.conditions for term in terms_of(condition.sql)]
    terms += [f"{source_sql(definition, source)} is null" for source in options.empty]
    if options.locked_until:
        terms.append(has_passed(definition, sql, options.locked_until))
    return terms
