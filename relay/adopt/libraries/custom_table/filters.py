"""Separates the conditions that filter an adoption's rows from those that only track whether a row was sent."""

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Definition
from relay.adopt.libraries.custom_table.options import Expression, TableOptions, columns_of
from relay.adopt.libraries.sql_text import conjuncts, names_in


def filter_columns(definition: Definition, options: TableOptions) -> set[str]:
    """Return the columns by which the adoption leaves rows out, without the poller's own bookkeeping."""
    bookkeeping_columns = set(options.changes).union(*map(columns_of, (options.attempts, options.max_attempts)))
    condition_columns = {name for source in (*options.conditions, *options.empty) for name in columns_of(source)}
    return {
        column
        for column in (condition_columns & definition.columns.keys()) - bookkeeping_columns
        if words.meaning_of_mark(column) in (None, "withheld")
    }


def filter_terms(definition: Definition, options: TableOptions, condition: Expression) -> list[Expression]:
    """Return the parts of a condition that are still true for a row after it has been sent."""
    bookkeeping = definition.columns.keys() - filter_columns(definition, options)
    return [Expression(sql=term) for term in conjuncts(condition.sql) if names_in(term).isdisjoint(bookkeeping)]
