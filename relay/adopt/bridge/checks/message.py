"""Finds the parts of a row that a consumer would get in another form than from the old poller."""

import re
from collections.abc import Iterator
from typing import Final

from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.libraries.custom_table.checks import NUMBERS
from relay.adopt.libraries.custom_table.options import Expression, Source, TableOptions, columns_of
from relay.adopt.libraries.custom_table.trials.trial import NUMBER_TYPES, Trial
from relay.adopt.libraries.custom_table.vocabulary import plain
from relay.adopt.libraries.sql_text import Reference, names_in, substitute
from relay.adopt.libraries.table import Table
from relay.adopt.planning.drafts.draft import TEXTS

_PARTITION: Final = re.compile(r"partition(id|no|num|number|index)?$")


def binary_problems(trial: Trial, table: Table) -> Iterator[tuple[str, str]]:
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
    if is_unconverted or _has_binary_value(trial, options.headers):
        yield "binary_headers", _text("header") + ". If its bytes are such text, pass them through convert_from"


def _has_binary_value(trial: Trial, headers: Source | None) -> bool:
    """Return whether a column, a call or a cast in the SQL of the headers gives bytes."""
    if not isinstance(headers, Expression):
        return False

    def mark(reference: Reference) -> str | None:
        if trial.has_type(reference.text, "bytea"):
            is_compared = "".join(reference.after[:1]).lower() in ("is", "=", "<", ">", "!")
            return "null" if is_compared else "bytea"
        # Any other function has turned its arguments into something else, as convert_from does.
        is_converted = reference.is_call and any(trial.has_type(reference.text, name) for name in (*TEXTS, *NUMBERS))
        return "null" if is_converted else None

    return "bytea" in names_in(substitute(headers.sql, mark))


def unseen_bytes_question(draft: BridgeDraft) -> str | None:
    """Ask about a binary key or header that is sent as text, if no row shows that it is text."""
    for setting, part in (("key", "key"), ("headers", "header")):
        source = draft.sql_of(draft.keys.get(setting))
        if draft.is_as_in_file(setting):
            continue
        for column in draft.columns_in(draft.keys.get(setting)):
            is_converted = column.type == "bytea" and f"convert_from({column.quoted}" in source
            if is_converted and not draft.sample.contents(column):
                return (
                    f"The relay sends a {part} only as UTF-8 text, and a row with other bytes stays in the table. Does "
                    f"the binary column {column.name} always hold such text? If not, convert it, as in: "
                    f"encode({column.quoted}, 'hex')"
                )
    return None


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
