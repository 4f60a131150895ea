"""Warns about a `message_id` setting whose values can collide with those of another database."""

import re
from collections.abc import Mapping
from typing import Final

from relay.adopt.libraries.custom_table.checks import NUMBERS
from relay.adopt.libraries.custom_table.options import Expression, Source

_CAST: Final = re.compile(r'(?:cast)?[\s(]*(?:t\.)?"?(\w+)"?(?:\s*::|\s+as\s)[\w\s()]+', re.IGNORECASE)
"""Matches an expression that only casts a column, such as `id::text`. The group is the column."""


def serial_id_warning(message_id: Source | None, types: Mapping[Source, str]) -> str | None:
    """Return a warning if `message_id` is a number. `types` has the SQL types of the columns and expressions."""
    cast = _CAST.fullmatch(message_id.sql.strip()) if isinstance(message_id, Expression) else None
    if cast:
        message_id = cast[1]
    if message_id is None or types.get(message_id) not in (*NUMBERS, "numeric"):
        return None
    return (
        "message_id is a number. If another server has a database and a table of the same names, their messages get "
        "the same ids, and can be dropped as duplicates. Use a UUID column, or remove message_id; see: "
        "relay docs operations/scaling.md#message-ids"
    )
