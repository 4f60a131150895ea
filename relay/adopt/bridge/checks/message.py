"""Finds the parts of a row that a consumer would get in another form than from the old poller."""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from relay.adopt.libraries.custom_table.options import Expression, Source, TableOptions, columns_of
from relay.adopt.libraries.custom_table.trials.trial import NUMBER_TYPES, Trial
from relay.adopt.libraries.custom_table.vocabulary import plain
from relay.adopt.libraries.sql_text import names_in, substitute
from relay.adopt.libraries.table import Table
from sinks.base import Message

_PARTITION: Final = re.compile(r"partition(id|no|num|number|index)?$")
_BYTEA_AS_TEXT: Final = re.compile(r"\\x([0-9a-f]{2})+")


def binary_problems(trial: Trial, table: Table, messages: Iterable[Message]) -> Iterator[tuple[str, str]]:
    """Yield a code and a text if the key or a header has bytes that would arrive in PostgreSQL's hex format."""
    options = table.options
    if options.key is not None and table.sql.types.get(options.key) == "bytea":
        yield (
            "binary_key",
            _text("key") + ". Records would change their partition, and a tombstone would delete nothing",
        )
    names = columns_of(options.headers)
    has_array = any(column.type == "bytea[]" for column in trial.definition.columns.values() if column.name in names)
    is_unconverted = has_array and names.isdisjoint(("convert_from", "encode"))
    values = (str(value) for message in messages for value in message.headers.values())
    has_hex_digits = any(map(_BYTEA_AS_TEXT.fullmatch, values))
    if is_unconverted or (has_hex_digits and _has_binary_value(trial, options.headers)):
        yield "binary_headers", _text("header") + ". If its bytes are such text, pass them through convert_from"


def _has_binary_value(trial: Trial, headers: Source | None) -> bool:
    """Return whether a column, a call or a cast in the SQL of the headers gives bytes."""
    if not isinstance(headers, Expression):
        return False
    marked = substitute(headers.sql, lambda reference: "bytea" if trial.has_type(reference.text, "bytea") else None)
    return "bytea" in names_in(marked)


def _text(part: str) -> str:
    return f"the relay sends a {part} only as UTF-8 text, so consumers would get this binary one as hex digits"


def partition_warning(trial: Trial, table: Table) -> str | None:
    """Warn of a column from which the poller seems to take each record's partition."""
    for name, type_name in trial.types.items():
        if type_name in NUMBER_TYPES and _PARTITION.search(plain(name)) and name not in columns_of(table.options.key):
            return (
                f"the relay cannot take a record's partition from {name}, and chooses it by the key. If your poller "
                "uses that column, records change their partition: let consumers catch up before the relay sends"
            )
    return None


def deleted_row_question(trial: Trial, options: TableOptions) -> str | None:
    """Ask about a message that has only the id of a row which is gone by the time the message arrives."""
    id_columns = {name for part in options.id_parts for name in columns_of(part)}
    body_columns = columns_of(options.body) & trial.definition.columns.keys()
    if options.changes or not body_columns or not body_columns <= id_columns:
        return None
    return (
        "Consumers get only the id of a row that the relay has deleted. Can they do without that row? If they load it, "
        "go back, and mark a sent row instead of deleting it"
    )
