"""Remembers how each custom table gets its message ids, so that `relay init` can give it the same ones again."""

from contextlib import suppress
from typing import Final, NamedTuple, Self

from relay.adopt.libraries.custom_table.options import Source, TableOptions, is_marked, row_hash_in
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.database.connection import Database
from relay.errors import ActionRequired


class IdStyle(NamedTuple):
    """What `relay init` adds to a table's own message id."""

    hashes_row: bool
    """True if a table without its own id gets a row hash, and not the id that Python derives."""
    moves_in_sql: bool

    @classmethod
    def of(cls, message_id: Source | None) -> Self:
        return cls(row_hash_in(message_id) is not None, is_marked(message_id))


PLAIN: Final = IdStyle(hashes_row=False, moves_in_sql=False)
"""The style of every table that was bridged before schema 50."""


def record_style(database: Database, adoption: AdoptionSettings) -> None:
    if not isinstance(adoption.options, TableOptions):
        return
    params = {"table": ".".join(adoption.adapter.table), **IdStyle.of(adoption.options.message_id)._asdict()}
    database.run(statement("adopt/id_styles/record"), params)


def recorded_style(database: Database, table: tuple[str, str]) -> IdStyle | None:
    """Return the table's last style; None if none is recorded, or if the schema is older or missing."""
    with suppress(ActionRequired):
        for row in database.query(statement("adopt/id_styles/read"), {"table": ".".join(table)}):
            return IdStyle(*row)
    return None


def was_forgotten(database: Database, table: tuple[str, str]) -> bool:
    """Return whether the audit log shows that the table has fed the relay."""
    params = {"table": ".".join(table), "unqualified": table[1]}
    with suppress(ActionRequired):
        return database.query(statement("adopt/id_styles/was_forgotten"), params) == [(True,)]
    return False


def has_wake_trigger(database: Database, table: tuple[str, str]) -> bool:
    """Return whether a bridge has been set up for the table. Before schema 50, nothing else recorded that."""
    schema, name = table
    return database.query(statement("adopt/id_styles/has_wake_trigger"), {"schema": schema, "table": name}) == [(True,)]
