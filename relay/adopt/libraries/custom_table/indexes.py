"""Names the indexes that a custom table lacks, without which every poll would read finished rows or sort a backlog."""

import re
import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from psycopg.sql import Identifier

from relay.adopt.libraries.custom_table.catalog import Definition, Index
from relay.adopt.libraries.custom_table.fragments import Fragments
from relay.adopt.libraries.custom_table.options import Expression, Scalar, Source, TableOptions, can_change, columns_of
from relay.adopt.libraries.custom_table.readable import source_sql, state_condition
from relay.adopt.libraries.sql_text import names_in, terms_of
from relay.basics.statements import statement
from relay.runtime.terminal import one_line

_NULL_TEST: Final = re.compile(r"(?i)\S+ is (not )?null")


class NeededIndex(NamedTuple):
    sql: str
    """The CREATE INDEX statement, followed by an SQL comment."""
    name: str
    """A name that depends only on the table and the index's definition, so that a repeated setup finds the index."""

    @property
    def named_sql(self) -> str:
        return self.sql.replace(" on ", f" {self.name} on ", 1)


def find_needed_indexes(
    table: tuple[str, str], definition: Definition, sql: Fragments, *, is_partitioned: bool
) -> Iterator[NeededIndex]:
    """Yield each index that polling needs and the table lacks."""
    options = sql.options
    order = {source: is_descending for source, is_descending in options.sorting.items() if isinstance(source, str)}
    order = order or dict.fromkeys(sql.id_columns(), False)

    def index_of(rows: str, order: Mapping[str, bool], conditions: Sequence[str]) -> NeededIndex:
        sort_keys = []
        for source, is_descending in order.items():
            column = source_sql(definition, source)
            sort_keys.append(f"{column} desc" if is_descending else column)
        template = statement("adopt/libraries/custom_table/parts/create_index").strip()
        create = template.format(
            # PostgreSQL cannot build a partitioned table's index concurrently.
            how="" if is_partitioned else "concurrently ",
            table=Identifier(*table).as_string(),
            columns=", ".join(sort_keys),
            where=f" where {' and '.join(conditions)}" if conditions else "",
        )
        remarks = [f"Finds the {rows}."]
        if is_partitioned:
            remarks.append("It blocks writes, unless you first index each partition concurrently.")
        if columns := _compared_columns(definition, conditions):
            remarks.append(
                f"A migration that changes the type of {' or '.join(columns)} must drop it first, or may fail with "
                '"operator does not exist".'
            )
        return NeededIndex(
            f"{create};  -- {one_line(' '.join(remarks))}", f"relay_poll_{zlib.crc32(create.encode()):08x}"
        )

    waiting_conditions = _waiting_conditions(definition, options) if options.changes else {}
    # If the first sort key is an expression, such as a cast, no column index provides that order. Any index on the
    # waiting rows is then accepted.
    first_sort_key = next(iter(options.sorting))
    has_index = any(
        _supports_polling(index, options, waiting_conditions, first_sort_key) for index in definition.indexes
    )
    if not has_index and (waiting_conditions or isinstance(first_sort_key, str)):
        yield index_of("waiting rows in their order", order, list(waiting_conditions.values()))
    # With a key, each poll also looks for running rows, because they block the later rows of their keys.
    if not options.key:
        return
    state = options.state
    running = options.running
    lease = options.locked_until
    leading_columns = {index.columns[0] for index in definition.indexes}
    if isinstance(state, str) and isinstance(running, tuple) and running:
        if not any(_finds_states(index, state, running) for index in definition.indexes):
            yield index_of("running rows", order, [state_condition(definition, state, running)])
    elif not running and isinstance(lease, str) and lease not in leading_columns:
        yield index_of("leased rows", {lease: False}, [f"{source_sql(definition, lease)} is not null"])


def _compared_columns(definition: Definition, conditions: Sequence[str]) -> list[str]:
    """Return the columns whose type an index's predicate depends on. A test for null suits every type."""
    comparisons = [condition for condition in conditions if not _NULL_TEST.fullmatch(condition)]
    return [name for name in definition.columns if name in names_in(" ".join(comparisons))]


def _waiting_conditions(definition: Definition, options: TableOptions) -> dict[Source, str]:
    """Return the conditions that a waiting row meets and a finished one does not, by their column or expression."""
    conditions: dict[Source, str] = {source: f"{source_sql(definition, source)} is null" for source in options.empty}
    for condition in options.conditions:
        terms = [Expression(sql=term) for term in terms_of(condition.sql)] if can_change(condition) else [condition]
        conditions |= {term: source_sql(definition, term) for term in terms}
    if options.state and isinstance(options.waiting, tuple):
        conditions[options.state] = state_condition(definition, options.state, options.waiting)
    usable_conditions = {}
    for source, text in conditions.items():
        columns = columns_of(source)
        if columns.isdisjoint(options.changes):
            continue
        # An index predicate can neither depend on the current time nor use the row alias `t`.
        if not can_change(source) and "t" not in columns:
            usable_conditions[source] = text
    return usable_conditions


def _supports_polling(
    index: Index, options: TableOptions, waiting_conditions: Collection[Source], first_sort_key: Source
) -> bool:
    columns = index.columns
    changed_columns = {name for source in waiting_conditions for name in columns_of(source)} & options.changes.keys()
    excludes_finished_rows = not changed_columns or bool(changed_columns & names_in(index.predicate or ""))
    has_one_waiting_state = isinstance(options.waiting, tuple) and len(options.waiting) == 1
    if options.state and columns[0] == options.state and has_one_waiting_state:
        columns = columns[1:]
        excludes_finished_rows = True
    elif index.predicate and isinstance(options.state, str) and options.state in names_in(index.predicate):
        waiting = options.waiting
        excludes_finished_rows = isinstance(waiting, Expression) or _finds_states(index, options.state, waiting)
    return excludes_finished_rows and (isinstance(first_sort_key, Expression) or columns[:1] == [first_sort_key])


def _finds_states(index: Index, column: str, states: Sequence[Scalar]) -> bool:
    if index.predicate is None:
        return index.columns[0] == column
    has_states = all(isinstance(value, bool) or str(value).replace("'", "''") in index.predicate for value in states)
    return column in names_in(index.predicate) and (has_states or "<" in index.predicate)
