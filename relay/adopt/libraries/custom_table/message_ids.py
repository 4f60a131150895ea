"""The message id that PostgreSQL derives for a row without one of its own. See docs/reference/table.md#message-ids.

A consumer drops a message whose id it has seen. So a new event must get a new id, and a row that is sent again keeps
its id only if it cannot be a new event.
"""

from psycopg.sql import SQL, Composable, Composed, Identifier

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Column, Definition
from relay.adopt.libraries.custom_table.checks import JSON_TYPES, TIMES
from relay.adopt.libraries.custom_table.fragments import COMMA, Fragments, literal, raw
from relay.adopt.libraries.custom_table.options import TableOptions, columns_of
from relay.basics.statements import statement


def message_id(sql: Fragments, job: str, body: Composable) -> Composed:
    """Return the SQL of the id of the alias `job`, which has the columns of the statement `metadata`."""
    if sql.types.get(sql.options.body) != "bytea":
        body = _sql("text_bytes", text=body)
    return _sql("message_id", job=Identifier(job), body=body)


def row_facts(table: tuple[str, str], definition: Definition, sql: Fragments, *, has_versions: bool) -> Composable:
    """Return the SQL of a text with everything outside the message that tells the row `t` from another event.

    Args:
        has_versions: `t` has readable system columns.
    """
    options = sql.options
    own_id = definition.columns.get(options.message_id) if isinstance(options.message_id, str) else None
    if own_id and own_id.not_null and own_id.type == "uuid":
        return SQL("null::text")
    columns = _identifying_columns(definition, sql)
    may_repeat = _may_repeat_rows(definition, sql)
    version: Composable = SQL("null")
    if may_repeat:
        version = _sql("row_version" if has_versions else "time_of_move")
    # Only a row that stays in its table can be marked as unsent again.
    can_keep_id = bool(options.changes) and has_versions and not may_repeat
    stand_in = _sql("life_of_table" if can_keep_id else "time_of_move")
    times = [raw(column.name) for column in columns if column.type in TIMES]
    facts = _sql(
        "row_facts",
        schema=literal(table[0]),
        table=literal(table[1]),
        version=version,
        times=COMMA.join([SQL("null"), *times]),
        stand_in=stand_in,
        columns=COMMA.join([SQL("null"), *(raw(column.name) for column in columns)]),
    )
    return sql.in_utc(facts)


def _identifying_columns(definition: Definition, sql: Fragments) -> list[Column]:
    options = sql.options
    id_columns = sql.id_columns()
    condition_columns = sql.waiting_columns() | columns_of(options.run_at)

    def tells_events_apart(column: Column) -> bool:
        if column.name in id_columns:
            return True
        # The body is hashed as it is sent.
        if column.name in (options.body, options.attempts) or not column.is_readable:
            return False
        if column.name in condition_columns:
            return True
        # Other documents can be large. A computed column can fail, although no setting names it.
        is_document = column.type in (*JSON_TYPES, "bytea")
        return not (is_document or column.is_computed or _records_sending(column, options))

    return list(filter(tells_events_apart, definition.columns.values()))


def _records_sending(column: Column, options: TableOptions) -> bool:
    """Return whether a column is known to say only how sending went. An unknown name may stand for `updated_at`."""
    name = words.plain(column.name)
    is_known = words.meaning_of_mark(name) or name in words.ATTEMPTS or words.ERROR.search(name)
    return column.name in options.changes and bool(is_known)


def _may_repeat_rows(definition: Definition, sql: Fragments) -> bool:
    """Return whether the application chooses a unique key, so that an insert or an upsert can repeat an earlier row."""
    if not definition.is_table:
        # The catalog does not show the keys behind a view.
        return True
    numbered_columns = {name for name, column in definition.columns.items() if column.is_numbered}
    is_id_chosen = numbered_columns.isdisjoint(sql.id_columns())
    unique_indexes = (index for index in definition.indexes if index.is_unique)
    return is_id_chosen or any(numbered_columns.isdisjoint(index.columns) for index in unique_indexes)


def _sql(name: str, **parts: Composable) -> Composed:
    return SQL(statement(f"adopt/libraries/custom_table/message_ids/{name}").rstrip()).format(**parts)
