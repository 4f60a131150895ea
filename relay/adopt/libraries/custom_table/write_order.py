"""Finds the columns of a custom table that come closest to the order in which its rows were written."""

import json
import re
from typing import Final, NamedTuple

from relay.adopt.libraries.custom_table.catalog import Column, Definition
from relay.adopt.libraries.custom_table.options import Source, TableOptions, columns_of
from relay.adopt.libraries.custom_table.vocabulary import CREATED_AT, RETRY_TIME, plain

_NUMBERS: Final = ("bigint", "integer", "smallint", "numeric", "double precision")
_RANDOM_TYPES: Final = ("uuid", "text", "character varying", "character", "bytea")
_TIME_BASED_UUID: Final = re.compile(r"uuid\w*v7\(\)")
_SEQUENCE_WARNINGS: Final = {
    "ordered": "{} can be null, and rows without a number sort last (fill it in, and make it NOT NULL)",
    "cached": "each session caches its own numbers for {} (set its sequence to CACHE 1)",
    "blocks": "the sequence of {} has an increment above 1, so application servers may take numbers in blocks",
    "unordered": "the sequence of {} counts down or cycles",
}


class WriteOrder(NamedTuple):
    order: tuple[Source, ...]
    """The columns or expressions by which rows are sorted if the adoption sets `key`, as in the setting `order`."""
    warning: str | None
    """A warning, with remedies, if a key's rows may move out of write order; otherwise None."""


def find_write_order(definition: Definition, options: TableOptions) -> WriteOrder:
    """Return the configured `order`, or else the best order that the catalog suggests, with any warning about it."""
    order = options.order or _default_order(definition, options)
    # Sorting by the key itself does not change the order within a key.
    first_sort_key = next((source for source in order if source != options.key), order[0])
    counter_columns = find_counters(definition, options)
    run_at_columns = columns_of(options.run_at) & definition.columns.keys()
    retry_times = sorted(name.lower() for name in run_at_columns if RETRY_TIME.search(name.lower()))
    if options.key and retry_times and _text(first_sort_key) in counter_columns:
        return WriteOrder(
            order, f"later rows of a key overtake a row that waits for {retry_times[0]}. To prevent that, remove run_at"
        )
    if options.key in (None, options.id) or _text(first_sort_key) in counter_columns:
        return WriteOrder(order, None)
    remedy = "Use the trigger relay.capture() instead of polling, or add a sequence column"
    id_column = definition.columns.get(str(options.id))
    if counter_columns:
        remedy = f"For the order of writing, set order = {json.dumps(counter_columns[:1], ensure_ascii=False)}"
    elif options.run_at:
        remedy = "Add a sequence column, and name it in order"
    elif first_sort_key != options.id and id_column and id_column.type == "uuid":
        id_order = json.dumps([id_column.name], ensure_ascii=False)
        remedy = f"If {id_column.name} has UUIDv7 values, order = {id_order} comes closer. {remedy}"
    reasons = [_misorder_reason(definition, options, first_sort_key)]
    if not counter_columns:
        reasons += [
            _SEQUENCE_WARNINGS[str(column.sequence)].format(column.name)
            for column in _sequence_columns(definition, options)
        ]
    return WriteOrder(
        order,
        f"a key's rows move by {', '.join(map(_text, order))}, which can differ from the order of writing: "
        f"{'; '.join(reasons)}. {remedy}: see relay docs reference/table.md#the-order-of-polled-rows",
    )


def sorts_keys_by_creation(definition: Definition, options: TableOptions) -> bool:
    """Return whether the order within a key rests on the setting `created_at`."""
    return bool(options.key) and not options.order and options.created_at in _default_order(definition, options)


def tie_position(definition: Definition, options: TableOptions) -> int | None:
    """Return the number of sort keys after which the order of writing breaks ties; None if it need not.

    Only ties of a time are broken, because a poll must sort all the rows that tie. An id that is no number may be
    random, so it comes after the order of writing.
    """
    sort_keys = list(options.sorting)
    last_column = definition.columns.get(str(sort_keys[-1]))
    if last_column and last_column.name in options.id_parts and _may_be_random(last_column):
        sort_keys.pop()
    if not sort_keys or definition.is_unique([key for key in sort_keys if isinstance(key, str)]):
        return None
    return len(sort_keys) if _is_time(definition, options, sort_keys[-1]) else None


def _may_be_random(id_column: Column) -> bool:
    # Other implementations of UUIDv7 than PostgreSQL's own can be random within a millisecond.
    return id_column.type in _RANDOM_TYPES and id_column.default != "uuidv7()"


def _is_time(definition: Definition, options: TableOptions, source: Source) -> bool:
    times = (options.run_at, options.created_at, _creation_time(definition, options))
    if source in times or any(source in columns_of(time) for time in times):
        return True
    column = definition.columns.get(str(source))
    return column is not None and column.type.startswith("timestamp")


def unordered_key_warning(options: TableOptions, sink: str) -> str | None:
    """Return the warning for a table whose sink does not keep the order of keys; None if no two rows share a key."""
    if options.key is None or options.key == options.id:
        return None
    return (
        f'sink "{sink}" can reorder rows with the same {_text(options.key)}. If their order matters, give the sink '
        'order = "key": see relay docs guides/ordering.md'
    )


def find_counters(definition: Definition, options: TableOptions) -> list[str]:
    """Return the columns that record the order of writing, the id first."""
    return [
        column.name
        for column in _sequence_columns(definition, options)
        if column.sequence == "ordered" and column.not_null
    ]


def _sequence_columns(definition: Definition, options: TableOptions) -> list[Column]:
    """Return the numeric columns that a sequence fills, the id first."""
    columns = [column for column in definition.columns.values() if column.sequence and column.type in _NUMBERS]
    # Leave out the column of the setting `key`, unless it is unique. Rows that share a key get its value from the
    # application and not from the sequence, so the value does not show the order of writing.
    columns = [column for column in columns if column.name != options.key or definition.is_unique([column.name])]
    return sorted(
        columns, key=lambda column: (column.name not in options.id_parts, not definition.is_unique([column.name]))
    )


def _default_order(definition: Definition, options: TableOptions) -> tuple[Source, ...]:
    write_order: list[Source | None] = [*find_counters(definition, options)[:1]]
    if not write_order:
        # Rows of one transaction often have the same timestamp. Even a cached sequence breaks those ties correctly.
        tie_breakers = [
            column.name for column in _sequence_columns(definition, options) if column.sequence != "unordered"
        ]
        write_order = [_creation_time(definition, options), *tie_breakers[:1], *options.id_parts]
    # Scheduled jobs run in the order of their due times, which is also what their table's index provides.
    return tuple(dict.fromkeys(filter(None, [options.run_at, *write_order])))


def _creation_time(definition: Definition, options: TableOptions) -> Source | None:
    """Return the creation time to sort by; None if there is none, or if the id is likely to be more exact."""
    columns = definition.columns.values()
    id_column = next((column for column in columns if (column.name,) == options.id_parts), None)
    if id_column and _TIME_BASED_UUID.search(id_column.default or ""):
        return None
    # A view's numeric id probably comes from a sequence, although the catalog does not show that.
    if id_column and id_column.type in _NUMBERS and not definition.is_table:
        return None
    types: tuple[str, ...] = ("timestamp",)
    # A numeric timestamp may have a coarse resolution, so it is preferred only to a random UUID.
    if id_column and id_column.type == "uuid":
        types += _NUMBERS
    times = {plain(column.name): column.name for column in columns if column.type.startswith(types)}
    return options.created_at or next((times[name] for name in CREATED_AT if name in times), None)


def _misorder_reason(definition: Definition, options: TableOptions, first_sort_key: Source) -> str:
    name = _text(first_sort_key)
    if first_sort_key == options.run_at:
        return f"{name} is the time at which a row is due"
    if first_sort_key == _creation_time(definition, options):
        return f"{name} usually comes from the start of the transaction or from an application's clock"
    return f"nothing ensures that {name} grows with each insert"


def _text(source: Source) -> str:
    return source if isinstance(source, str) else source.sql
