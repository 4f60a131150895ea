"""The plan's advice on the capture trigger, for an outbox that polling cannot send in the order of writing."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.sql import SQL, Composable, Identifier, Literal

from relay.adopt.libraries.custom_table import vocabulary as words
from relay.adopt.libraries.custom_table.catalog import Definition
from relay.adopt.libraries.custom_table.filters import filter_columns
from relay.adopt.libraries.custom_table.fragments import COMMA, LOCAL
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression, Source, TableOptions, columns_of
from relay.adopt.libraries.sql_text import names_in
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings

CAUTIONS: Final = (
    "The trigger sends every row at once, as it was inserted. Do not use it if the application updates or deletes a "
    "row to change or cancel its event, delays rows, or inserts rows that must not be sent yet.",
    "Resetting a row no longer resends it. Inserts are slower, and fail if a column that the trigger names is renamed.",
    "A row without a kind fails its insert. Only the columns that the trigger names leave the table.",
    "A poller that keeps its own position, or reads the WAL, may send the captured rows too.",
)


@dataclass
class Capture:
    """The switch of one table to the capture trigger. The field names are JSON keys."""

    obstacles: list[str]
    """The reasons why the trigger does not fit. If there is one, the other fields are empty."""
    cautions: list[str] = field(default_factory=list)
    arguments: list[str] = field(default_factory=list)
    sql: str = ""
    """The transaction that captures new rows, and hides them from the poller."""
    rollback: str = ""


class CaptureMetadata(NamedTuple):
    is_captured: bool = False
    is_subscribed: bool = False
    partition_keys: str = ""


def read_metadata(conn: psycopg.Connection[Any], table: tuple[str, str]) -> CaptureMetadata:
    cursor = conn.execute(statement("adopt/planning/capture/metadata"), {"schema": table[0], "table": table[1]})
    row = cursor.fetchone()
    return CaptureMetadata(*row) if row else CaptureMetadata()


def check_arguments(conn: psycopg.Connection[Any], table: tuple[str, str], arguments: Sequence[str]) -> str | None:
    """Return why a capture trigger with these arguments would not fit the table's columns; None if it would."""
    trigger = _part(
        "planned_trigger", schema=Literal(table[0]), table=Literal(table[1]), arguments=Literal([*arguments])
    )
    row = conn.execute(trigger + SQL(statement("admin/source_tables/check_triggers"))).fetchone()
    return row[1] if row else None


def plan_capture(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, definition: Definition, metadata: CaptureMetadata
) -> Capture:
    """Return the triggers that can replace the adoption of a custom table, or the reasons why none can."""
    if obstacles := list(_obstacles(adoption, definition, metadata)):
        return Capture(obstacles)
    options: TableOptions = adoption.adapter.options
    schema, name = adoption.adapter.table
    names = {"table": Identifier(schema, name), "function": Identifier(schema, f"relay_sent_{name}")}
    grants = "Grant relay_writer to the table's owner, and to every role that inserts"
    finish: Composable
    if options.changes:
        finish = SQL(" ").join(
            _part("mark", column=Identifier(column), value=_new_value(definition, options, column))
            for column in options.changes
        )
    else:
        # A BEFORE trigger could drop the row, but ORMs fail if an insert reports no row.
        stored_id = COMMA.join(Identifier("t", column) for column in adoption.adapter.identity())
        new_id = COMMA.join(Identifier("new", column) for column in adoption.adapter.identity())
        finish = _part("delete", stored=stored_id, new=new_id, **names)
        grants += ", which also needs SELECT and DELETE on the table"
    quote: Any = _dollar_quote(finish.as_string())
    arguments = _arguments(definition, options)
    if problem := check_arguments(conn, adoption.adapter.table, arguments):
        return Capture([f"The {problem}."])
    switch = _part(
        "switch", **names, finish=finish, quote=SQL(quote), timing=SQL("before" if options.changes else "after"),
        arguments=COMMA.join(map(Literal, arguments)),
    )  # fmt: skip
    cautions = [*CAUTIONS, *_lost_headers(options), f"{grants}. Otherwise the inserts fail."]
    return Capture([], cautions, arguments, switch.as_string(), _part("rollback", **names).as_string())


def _dollar_quote(body: str) -> str:
    """Return a dollar quote that does not occur in a function's body."""
    tag = ""
    while f"${tag}$" in body:
        tag += "_"
    return f"${tag}$"


def _obstacles(adoption: AdoptionSettings, definition: Definition, metadata: CaptureMetadata) -> Iterator[str]:
    options: TableOptions = adoption.adapter.options
    sources = {"kind": options.kind, "key": options.key, "body": options.body}
    if options.message_id:
        sources["message_id"] = options.message_id
    for setting, source in sources.items():
        if not _column(definition, source):
            yield f"The trigger only copies columns, and {setting} is not a plain column."
    time_columns = columns_of(options.run_at) & definition.columns.keys()
    due_columns = sorted(column for column in time_columns if not words.RETRY_TIME.search(column.lower()))
    if due_columns:
        yield f"The trigger would send a delayed row at once, without waiting for {', '.join(due_columns)}."
    filters = sorted(filter_columns(definition, options))
    filters += [setting for setting in ("queues", "kinds", "stay_if") if getattr(adoption, setting)]
    if filters:
        yield f"The trigger would also send the rows that are left out by {', '.join(filters)}."
    if metadata.is_subscribed:
        yield "The trigger does not fire for the rows that a subscription writes."
    if not definition.is_table:
        yield "This is a view or a foreign table, so a trigger would miss the inserts into the table behind it."
    if names_in(metadata.partition_keys) & options.changes.keys():
        yield "Marking a new row as sent would change its partition, which fails the insert."
    if not options.changes and (definition.referenced_by or definition.has_row_security):
        yield "A foreign key or row security may prevent deleting a new row, which hides it from the poller."


def _lost_headers(options: TableOptions) -> Iterator[str]:
    if options.queue not in (None, "queue"):
        yield (
            "The trigger does not write the adoption's queue header. If the sink's destination uses {header.queue}, "
            "as those of Sidekiq, Celery and BullMQ do by default, change it before you switch."
        )
    if isinstance(options.headers, Expression):
        yield "The trigger does not run the SQL of the headers setting. Headers that it renames or computes are lost."


def _column(definition: Definition, source: Source | None) -> str | None:
    """Return the column that a setting names, even inside a drafted `coalesce(column, ...)`; None for other SQL."""
    if not isinstance(source, Expression):
        return source
    text = re.sub(r"^coalesce\((.*), '(\{\})?'\)$", r"\1", source.sql)
    return next((column.name for column in definition.columns.values() if column.quoted == text), None)


def _arguments(definition: Definition, options: TableOptions) -> list[str]:
    id_column = options.id if isinstance(options.id, str) else None
    id_source = options.message_id or id_column
    sources = {"id": id_source, "kind": options.kind, "key": options.key, "payload": options.body}
    header_columns = [column for column in definition.columns if column in columns_of(options.headers)]
    headers = [column for column in header_columns if column == options.headers or words.plain(column) in words.HEADERS]
    if headers:
        sources["headers"] = headers[0]
    columns = {name: _column(definition, source) or "" for name, source in sources.items()}
    named = [f"{name}={column}" for name, column in columns.items() if name != column or name not in ("id", "payload")]
    return named + [
        f"header={column}" for column in header_columns if column not in (sources.get("headers"), columns["payload"])
    ]


def _new_value(definition: Definition, options: TableOptions, column: str) -> Composable:
    value = options.changes[column]
    if isinstance(value, Expression):
        text: Any = value.sql
        return _part("computed", value=SQL(text))
    if value == NOW:
        return _part(
            "now_local" if definition.columns[column].type == LOCAL else "now", zone=Literal(options.time_zone)
        )
    return Literal(None if value == NULL else value)


def _part(name: str, **parts: Composable) -> Composable:
    return SQL(statement(f"adopt/planning/capture/{name}").strip()).format(**parts)
