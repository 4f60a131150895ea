"""Builds the SQL fragments for a custom table's statements from its settings.

In every fragment, the alias `t` is the job's row.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, LiteralString

from psycopg.sql import SQL, Composable, Composed
from psycopg.sql import Literal as Value

from relay.adopt.libraries.custom_table.options import (
    NOW,
    NULL,
    Expression,
    Scalar,
    Source,
    States,
    TableOptions,
    columns_of,
)
from relay.adopt.libraries.sql_text import code_tokens, name_of, parenthesized
from relay.adopt.library import identifier
from relay.basics.statements import statement

ZONED: Final = "timestamp with time zone"
LOCAL: Final = "timestamp without time zone"
ID_TYPES: Final[Mapping[str, LiteralString]] = {
    **{name: name for name in ("bigint", "integer", "smallint", "uuid", "text", "character varying")},
    **{name: name for name in ("numeric", "bytea", "xid8", "date", ZONED, LOCAL)},
    "character": "bpchar",
}
"""The supported id types, with their spelling in a cast. These constants keep catalog text out of the SQL."""
ZONE_FREE_TYPES: Final = frozenset({*ID_TYPES, "json", "jsonb", "boolean"} - {ZONED})
"""The common types whose text is the same in every time zone."""
COMMA: Final = SQL(", ")
AND: Final = SQL(" and ")
TRUE: Final = SQL("true")


@dataclass(frozen=True)
class Fragments:
    """The SQL fragments for the table settings in `options`."""

    options: TableOptions
    types: Mapping[Source, str]
    """The type of each column of the table, and of each expression that has been checked."""
    failing: Collection[str] | None = None
    """The `row_name` of each row for which an expression fails; None if no expression fails.

    Unless this is None, each expression gets a *guard*, so that it is evaluated only for unfinished jobs that are not
    listed here. PostgreSQL cannot use an index for a guarded expression.
    """
    is_utf8: bool = True
    """False if the database can hold text that it refuses to send as UTF-8."""
    sets_zone: bool = True
    """False for SQL that runs in the application's session, whose time zone it must not change."""

    def names(self) -> dict[str, Composable]:
        """Return the SQL for the placeholders of `sql/adopt/libraries/table.sql`."""
        options = self.options
        due = self._time_condition("past", options.run_at) if options.run_at else TRUE
        id_values = [(_part_name(position), self._value(source)) for position, source in enumerate(options.id_parts)]
        return {
            **self.values(),
            "since": self.time(options.run_at or options.created_at),
            "waiting": self.waiting(),
            "due": due,
            "running": self.running(),
            "failed": self.among(options.failed),
            "order": COMMA.join(self.sort_keys()),
            "changes": COMMA.join(self._changes()),
            "among_ids": self.among_ids(part("ids")),
            "not_staying": self._not_staying(),
            "id_parts": COMMA.join(part("id_part", value, nth=name) for name, value in id_values),
            "same_id": AND.join(part("same_id_part", value, nth=name) for name, value in id_values),
            "notify": self._notify(),
        }

    def values(self) -> dict[str, Composable]:
        """Return the SQL for each field of a job, by the name of its setting."""
        options = self.options
        kind = self._text(options.kind) if options.kind else literal(options.kind_is)
        body = self.body_as("bytea") if self.types.get(options.body) == "bytea" else self._text(options.body)
        return {
            "id": self._id(),
            "kind": kind,
            "body": body,
            "headers": self._text(options.headers),
            "message_id": self._text(options.message_id),
            "queue": self._text(options.queue),
            "key": self._text(options.key),
            "run_at": self.time(options.run_at),
            "created_at": self.time(options.created_at or options.run_at),
            "attempts": self._integer(options.attempts) if options.attempts else SQL("0"),
            "max_attempts": self._integer(options.max_attempts),
            "priority": self._integer(options.priority),
        }

    def sort_keys(self) -> list[Composable]:
        return [
            part("falling" if is_descending else "plain", self._sort_expression(source))
            for source, is_descending in self.options.sorting.items()
        ]

    def body_as(self, type_name: LiteralString) -> Composable:
        """Return the SQL for a job's body that has this type."""
        return self._rendered(self.options.body, raw(self.options.body), type_name)

    def in_utc(self, value: Composable, type_name: LiteralString = "text") -> Composable:
        """Return SQL that computes `value` in UTC, so that ids, keys and payloads are the same in every zone."""
        zone = self.options.time_zone
        if zone in (None, "UTC") or not self.sets_zone:
            return value
        return part("in_utc", value, type=SQL(type_name), zone=literal(zone))

    def enter_zone(self) -> Composable:
        """Return the first line of a trigger function, whose own setting of UTC undoes it when it returns."""
        zone = self.options.time_zone
        return SQL("") if zone in (None, "UTC") else part("enter_zone", zone=literal(zone)) + SQL("\n")

    def _may_render_time(self, source: Source) -> bool:
        return isinstance(source, Expression) or self.types.get(source) not in ZONE_FREE_TYPES

    def waiting(self) -> Composable:
        """Return the condition that a row is a job that waits, whether or not it is due."""
        parts = [sql if isinstance(source, str) else self._guarded(sql) for sql, source in self._waiting_parts()]
        if isinstance(self.options.id, Expression):
            parts.append(part("is_set", self._value(self.options.id)))
        if self.failing is not None:
            parts.append(self._is_evaluable())
        return AND.join(parts or [TRUE])

    def waiting_by_source(self) -> dict[Source, Composable]:
        """Return the conditions that a waiting job meets, without guards, by their column or expression."""
        return {source: sql for sql, source in self._waiting_parts()}

    def waiting_columns(self) -> set[str]:
        """Return the names that the conditions of a waiting job may refer to, as `columns_of` does."""
        return {name for source in self.waiting_by_source() for name in columns_of(source)}

    def running(self) -> Composable:
        options = self.options
        if options.running:
            return self.among(options.running)
        return self._time_condition("future", options.locked_until) if options.locked_until else SQL("false")

    def candidates(self) -> Composable:
        """Return a condition that every unfinished job meets. It evaluates no expression, so it cannot fail."""
        options = self.options
        waiting = AND.join([sql for sql, source in self._waiting_parts() if isinstance(source, str)] or [TRUE])
        state_sources = (options.state, options.running or options.locked_until, options.failed)
        if any(isinstance(source, Expression) for source in state_sources):
            return TRUE
        unguarded_sql = Fragments(options, self.types)
        return part(
            "unfinished", waiting=waiting, running=unguarded_sql.running(), failed=unguarded_sql.among(options.failed)
        )

    def unfinished(self) -> Composable:
        """Return the condition that a row is a job that waits, runs or has failed, without any guard."""
        unguarded_sql = Fragments(self.options, self.types)
        waiting = AND.join([sql for sql, _ in self._waiting_parts()] or [TRUE])
        return part(
            "unfinished",
            waiting=waiting,
            running=unguarded_sql.running(),
            failed=unguarded_sql.among(self.options.failed),
        )

    def id_columns(self) -> list[str]:
        """Return the columns that a job's id is made of."""
        if isinstance(self.options.id, Expression):
            return sorted(name for name in columns_of(self.options.id) if name in self.types)
        return [source for source in self.options.id_parts if isinstance(source, str)]

    def row_name(self) -> Composable:
        """Return SQL for a text that identifies a row. It reads only columns, so it works even if `id` fails."""
        text = self._id_columns_text()
        # The name is logged, and an id expression may read the payload column, so its columns are hashed.
        if isinstance(self.options.id, Expression):
            return part("digest", text)
        return text if self.is_utf8 else part("escaped", text)

    def among_ids(self, ids: Composable) -> Composable:
        """Return the condition that a job's id is in `ids`, which is SQL for an array of texts."""
        parts = self.options.id_parts
        if len(parts) == 1:
            return part("among_ids", self._typed_id(), ids=ids, type=SQL(self.id_type(parts[0])))
        elements = COMMA.join(map(self.id_element, parts))
        return part("among_keys", COMMA.join(map(raw, parts)), ids=ids, elements=elements)

    def id_type(self, source: Source) -> LiteralString:
        return ID_TYPES.get(self.types.get(source, "bigint"), "bigint")

    def _not_staying(self) -> Composable:
        parts = self.options.id_parts
        if len(parts) == 1:
            return part("not_among_ids", self._typed_id(), ids=part("staying"), type=SQL(self.id_type(parts[0])))
        return part("not_among_ids", self._id(), ids=part("staying"), type=SQL("text"))

    def _typed_id(self) -> Composable:
        """Return an id of one part in its own type. Unless it is made from a time, it stays usable for an index."""
        (source,) = self.options.id_parts
        if isinstance(source, Expression) and any(map(self._may_render_time, self.id_columns())):
            return self._rendered(source, raw(source), self.id_type(source))
        return self._value(source)

    def id_element(self, column: Source) -> Composable:
        """Return the value of a column in `given.key`, which is a composite id as a JSON array."""
        return part("id_element", nth=Value(self.options.id_parts.index(column)), type=SQL(self.id_type(column)))

    def _id(self) -> Composable:
        return self._text(self.options.id) if isinstance(self.options.id, Expression) else self._id_columns_text()

    def _id_columns_text(self) -> Composable:
        columns = self.id_columns()
        values = COMMA.join(map(raw, columns))
        text = part("text" if len(columns) == 1 else "key_text", values)
        return self.in_utc(text) if any(map(self._may_render_time, columns)) else text

    def _waiting_parts(self) -> Iterator[tuple[Composable, Source]]:
        """Yield the conditions that a waiting job meets, without guards, each with its column or expression."""
        options = self.options
        unguarded_sql = Fragments(options, self.types)
        if options.state and isinstance(options.waiting, tuple):
            yield unguarded_sql.among(options.waiting), options.state
        yield from ((part("empty", raw(source)), source) for source in options.empty)
        if options.locked_until:
            yield unguarded_sql._time_condition("past", options.locked_until), options.locked_until
        yield from ((raw(source), source) for source in options.conditions)

    def _is_evaluable(self) -> Composable:
        failing = literal_array(sorted(self.failing or ()))
        return part("works", self.row_name(), failing=failing, candidates=self.candidates())

    def _guarded(self, sql: Composable) -> Composable:
        return sql if self.failing is None else part("only_if", sql, condition=self._is_evaluable())

    def _value(self, source: Source) -> Composable:
        return self._guarded_value(source, raw(source))

    def _guarded_value(self, source: Source, value: Composable) -> Composable:
        if self.failing is None or isinstance(source, str):
            return value
        return self._guarded(part("only_if", value, condition=self.unfinished()))

    def _sort_expression(self, source: Source) -> Composable:
        # In `order by`, a name alone would mean the output column of that name.
        tokens = code_tokens(source.sql) if isinstance(source, Expression) else []
        column = name_of(tokens[0]) if len(tokens) == 1 else None
        return self._value(column or source)

    def _rendered(self, source: Source, value: Composable, type_name: LiteralString) -> Composable:
        """Return `value`, which is computed from `source` alone, as a part of a message."""
        return self._guarded_value(source, self.in_utc(value, type_name) if self._may_render_time(source) else value)

    def _text(self, source: Source | None) -> Composable:
        return SQL("null::text") if source is None else self._rendered(source, part("text", raw(source)), "text")

    def _integer(self, source: Source | None) -> Composable:
        return SQL("null::integer") if source is None else part("integer", self._value(source))

    def time(self, source: Source | None) -> Composable:
        """Return a column or an expression as a timestamptz."""
        if source is None:
            return SQL("null::timestamptz")
        return part("time_local" if self.types.get(source) == LOCAL else "plain", self._value(source))

    def _time_condition(self, name: LiteralString, source: Source) -> Composable:
        return part(f"{name}_local" if self.types.get(source) == LOCAL else name, self._value(source))

    def among(self, states: States) -> Composable:
        """Return the condition that a row has one of these states."""
        if isinstance(states, Expression):
            return self._value(states)
        if self.options.state is None or not states:
            return SQL("false")
        return part("among", self._value(self.options.state), values=COMMA.join(map(literal, states)))

    def new_value(self, column: str) -> Composable:
        """Return the value that `done` gives a column."""
        value = self.options.changes[column]
        if isinstance(value, Expression):
            return raw(value)
        if value == NOW:
            return part("now_local" if self.types.get(column) == LOCAL else "now")
        return literal(None if value == NULL else value)

    def _changes(self) -> Iterator[Composable]:
        return (part("set", self.new_value(column), column=identifier(column)) for column in self.options.changes)

    def _notify(self) -> Composable:
        notify = self.options.notify
        return raw(notify) if isinstance(notify, Expression) else part("notify", self._id(), channel=literal(notify))


def raw(source: Source) -> Composable:
    """Return the SQL of a column or an expression, for a statement that has parameters."""
    if isinstance(source, str):
        return part("column", identifier(source))
    text: Any = parenthesized(source.sql.replace("%", "%%"))
    return SQL(text)


def part(name: LiteralString, value: Composable | None = None, **placeholders: Composable) -> Composed:
    """Return the fragment `name` of `sql/adopt/libraries/custom_table/parts.sql`, with its placeholders filled."""
    return SQL(statement(f"adopt/libraries/custom_table/parts/{name}").rstrip()).format(value=value, **placeholders)


def literal(value: Scalar | None) -> Value:
    """Return a constant for a statement that has parameters."""
    return Value(value.replace("%", "%%") if isinstance(value, str) else value)


def literal_array(texts: Sequence[str]) -> Value:
    return Value([text.replace("%", "%%") for text in texts])


def _part_name(position: int) -> Composable:
    return identifier(f"id_{position}")
