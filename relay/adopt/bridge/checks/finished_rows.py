"""Checks that the rows which the old poller has finished agree with the proposal."""

from typing import Any, Final

import psycopg

from relay.adopt.bridge.review import Counts
from relay.adopt.inventory.row_counts import count_done, has_unfinished_row
from relay.adopt.inventory.sample import MIN_SAMPLE_ROWS
from relay.adopt.libraries.custom_table.options import Expression, TableOptions, columns_of
from relay.adopt.libraries.custom_table.readable import waiting_terms
from relay.adopt.libraries.sql_text import names_in, terms_of
from relay.adopt.libraries.table import Table
from relay.config.adoptions import AdoptionSettings

SAMPLE_ROWS: Final = 1000
MIN_ROWS: Final = 3
"""The number of finished rows from which their agreement on a value counts as evidence."""


def unmet_term_question(conn: psycopg.Connection[Any], adoption: AdoptionSettings) -> str | None:
    """Ask about a term of the condition that no row meets, although the poller has taken the finished ones."""
    table = Table.of(adoption.adapter)
    if table.definition is None or count_done(conn, adoption, SAMPLE_ROWS) < MIN_ROWS:
        return None
    changed_columns = _changed_by_poller(table.options) & table.definition.columns.keys()
    for term in waiting_terms(table.definition, table.sql):
        is_constant = changed_columns.isdisjoint(names_in(term))
        if is_constant and not (
            count_done(conn, adoption, SAMPLE_ROWS, term) or has_unfinished_row(conn, adoption, term)
        ):
            return f"None of the finished rows meets {term}. Does your poller really require that of a new row?"
    return None


def other_mark_warning(conn: psycopg.Connection[Any], adoption: AdoptionSettings, counts: Counts) -> str | None:
    """Warn if few of the rows that no longer wait look as `done` would leave them."""
    taken_rows = min((counts.done_rows or 0) + sum((counts.excluded_rows or {}).values()), SAMPLE_ROWS)
    if not Table.of(adoption.adapter).options.changes or taken_rows < MIN_SAMPLE_ROWS:
        return None
    if count_done(conn, adoption, SAMPLE_ROWS) * 10 >= taken_rows:
        return None
    return (
        "most rows that no longer wait have other values than this update writes. Check that it is not only the claim"
    )


def _changed_by_poller(options: TableOptions) -> set[str]:
    """Return the names of the columns that a poller changes after it has selected a row."""
    # A drafted condition for running rows begins with the column of the claim.
    claim = names_in(terms_of(options.running.sql)[0]) if isinstance(options.running, Expression) else set()
    counters_and_lease = map(columns_of, (options.attempts, options.max_attempts, options.locked_until))
    return claim.union(options.changes, *counters_and_lease)
