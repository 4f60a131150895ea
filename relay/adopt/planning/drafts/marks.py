"""Finds the column that marks finished rows by its values, if no name gives it away."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from psycopg.sql import Composable

from relay.adopt.inventory.sample import MIN_SAMPLE_ROWS, condition
from relay.adopt.libraries.custom_table.catalog import Column
from relay.adopt.libraries.custom_table.checks import NUMBERS, TIMES
from relay.adopt.libraries.custom_table.options import NOW, Scalar
from relay.adopt.planning.drafts.draft import Draft

MAX_UNMARKED_SHARE: Final = 0.2
"""The share of the older rows that may lack the mark, because their reader has failed on them."""
MAX_CHANCE: Final = 0.01
"""The highest accepted probability that the newest rows lack the mark by coincidence."""


class Mark(NamedTuple):
    column: Column
    value: Scalar
    """The value of a finished row, as `done` writes it."""
    test: Composable


def find_mark(draft: Draft) -> Mark | None:
    """Return a value of an unused column that nearly all older rows have, and that the newest rows lack."""
    columns = draft.definition.columns.values()
    counters = [column for column in columns if column.sequence == "ordered"]
    required_times = [column for column in columns if column.type in TIMES and column.not_null]
    age_column = next(filter(None, [*counters, draft.column_of("created_at"), *required_times]), None)
    marks = list(_candidates(draft))
    if age_column is None or not marks:
        return None
    rows = draft.sample.newest_and_oldest(age_column, [mark.test for mark in marks])
    return next((mark for index, mark in enumerate(marks) if _sets_apart([row[index] for row in rows])), None)


def _candidates(draft: Draft) -> Iterator[Mark]:
    for column in draft.unused_columns.values():
        if column.type in TIMES and not column.not_null:
            yield Mark(column, NOW, condition("is_set", column))
        elif column.type == "boolean":
            for value, text in ((True, "true"), (False, "false")):
                # New rows get the default, so it cannot mean that a row is finished.
                if column.default != text:
                    yield Mark(column, value, condition("is_among", column, values=[text[0]]))
        elif column.type in NUMBERS and column.default_number == 0 and draft.sample.largest(column) == 1:
            yield Mark(column, 1, condition("is_among", column, values=[1]))


def _sets_apart(has_mark: Sequence[bool]) -> bool:
    """Return whether the newest rows, which come first, lack a mark that the older ones have."""
    newest_count = len(list(takewhile(lambda is_marked: not is_marked, has_mark)))
    older_rows = has_mark[newest_count:]
    unmarked_share = (older_rows.count(False) + 1) / (len(older_rows) + 1)
    is_usual = len(older_rows) >= MIN_SAMPLE_ROWS and unmarked_share <= MAX_UNMARKED_SHARE
    return is_usual and unmarked_share**newest_count <= MAX_CHANCE
