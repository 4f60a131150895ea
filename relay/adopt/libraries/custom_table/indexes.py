"""Names the indexes that a custom table lacks, without which every poll would read finished rows or sort a backlog."""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from psycopg.sql import Identifier, Literal

from relay.adopt.libraries.custom_table.catalog import Definition, Index
from relay.adopt.libraries.custom_table.options import Expression, Scalar, Source, TableOptions, can_change, columns_of
from relay.adopt.libraries.sql_text import names_in
from relay.adopt.libraries.table import Table
from relay.basics.statements import statement


class NeededIndex(NamedTuple):
    sql: str
    """The statement that creates it, with a comment."""
    name: str
    """A name that depends only on the table and the index's definition, so that a repeated setup finds the index."""

    @property
    def named_sql(self) -> str:
        return self.sql.replace(" on ", f" {self.name} on ", 1)


def missing_indexes(table: Table) -> Iterator[str]:
    """Yield the statement for each missing index, with a comment. Call `table_checks.problems` first."""
    return (index.sql for index in needed_indexes(table))


def needed_indexes(table: Table) -> Iterator[NeededIndex]:
    given, definition = table.sql.given, table.definition
    if definition is None or not definition.is_table:
        return
    order = {one: is_falling for one, is_falling in given.sorting.items() if isinstance(one, str)}
    order = order or dict.fromkeys(table.sql.id_columns(), False)

    def index_of(rows: str, order: Mapping[str, bool], conditions: Sequence[str]) -> NeededIndex:
        create = statement("adopt/libraries/custom_table/parts/create_index").strip().format(
            # PostgreSQL cannot build a partitioned table's index concurrently.
            how="" if table.is_partitioned else "concurrently ",
            table=Identifier(*table.table).as_string(),
            columns=", ".join(_text(definition, one) + " desc" * is_falling for one, is_falling in order.items()),
            where=f" where {' and '.join(conditions)}" if conditions else "",
        )  # fmt: skip
        caution = " It blocks writes, unless you first index each partition concurrently." * table.is_partitioned
        return NeededIndex(f"{create};  -- Finds the {rows}.{caution}", f"relay_poll_{zlib.crc32(create.encode()):08x}")

    marks = _marks(definition, given) if given.changes else {}
    # No index provides the order of an expression such as a cast, so any index of the waiting rows has to do.
    first = next(iter(given.sorting))
    if not any(_serves(one, given, marks, first) for one in definition.indexes) and (marks or isinstance(first, str)):
        yield index_of("waiting rows in their order", order, list(marks.values()))
    # With a key, each poll also looks for the rows that workers have.
    state, running, lease = given.state, given.running, given.locked_until
    leading = {one.columns[0] for one in definition.indexes}
    if given.key and isinstance(state, str) and isinstance(running, tuple) and running:
        if not any(_finds_states(one, state, running) for one in definition.indexes):
            yield index_of("running rows", order, [_among(definition, state, running)])
    elif given.key and not running and isinstance(lease, str) and lease not in leading:
        yield index_of("leased rows", {lease: False}, [f"{_text(definition, lease)} is not null"])


def _marks(definition: Definition, given: TableOptions) -> dict[Source, str]:
    """Return the conditions that a waiting row meets and a finished one does not, by their column or expression."""
    found: dict[Source, str] = {one: f"{_text(definition, one)} is null" for one in given.empty}
    found |= {one: _text(definition, one) for one in given.conditions}
    if given.state and isinstance(given.waiting, tuple):
        found[given.state] = _among(definition, given.state, given.waiting)
    # An index can use neither the clock nor the alias of the row.
    return {
        source: condition
        for source, condition in found.items()
        if columns_of(source) & given.changes.keys() and not can_change(source) and "t" not in columns_of(source)
    }


def _serves(index: Index, given: TableOptions, marks: Collection[Source], first: Source) -> bool:
    columns, marked = index.columns, {name for one in marks for name in columns_of(one)} & given.changes.keys()
    is_narrow = not marked or bool(marked & names_in(index.predicate or ""))
    if given.state and columns[0] == given.state and isinstance(given.waiting, tuple) and len(given.waiting) == 1:
        columns, is_narrow = columns[1:], True
    elif index.predicate and isinstance(given.state, str) and given.state in names_in(index.predicate):
        is_narrow = isinstance(given.waiting, Expression) or _finds_states(index, given.state, given.waiting)
    return is_narrow and (isinstance(first, Expression) or columns[:1] == [first])


def _finds_states(index: Index, column: str, states: Sequence[Scalar]) -> bool:
    if index.predicate is None:
        return index.columns[0] == column
    has_states = all(isinstance(one, bool) or str(one).replace("'", "''") in index.predicate for one in states)
    return column in names_in(index.predicate) and (has_states or "<" in index.predicate)


def _among(definition: Definition, state: Source, states: Sequence[Scalar]) -> str:
    return f"{_text(definition, state)} in ({', '.join(Literal(one).as_string() for one in states)})"


def _text(definition: Definition, source: Source) -> str:
    return definition.columns[source].quoted if isinstance(source, str) else f"({source.sql})"
