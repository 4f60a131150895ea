"""The values of `message_id` with which a bridge moves its rows in SQL. See docs/reference/table.md#message-ids.

They are ordinary SQL expressions, so that earlier releases accept them and derive the same ids. Never change their
text, because configuration files contain it.
"""

from __future__ import annotations

import re
from typing import Final

MARK: Final = "/* move in SQL */"
"""The end of a `message_id` that selects the SQL path. Earlier releases would refuse a new key."""

SERVER_START: Final = "pg_postmaster_start_time()"
_HASH_START: Final = "overlay(md5((current_database(), pg_typeof(t.*), t.*"
_HASH_END: Final = ")::text) placing '30008' from 13)"
"""Sets the version and the variant of a UUID, which some consumers validate."""
_SALT: Final = rf'{re.escape(SERVER_START)}|coalesce\((?P<column>\w+|"(?:[^"]|"")+"), {re.escape(SERVER_START)}\)'
ROW_HASH: Final = re.compile(rf"{re.escape(_HASH_START)}(?:, (?:{_SALT}))?{re.escape(_HASH_END)}")
"""Matches every result of `row_hash`."""


def row_hash(salt: str | None = None) -> str:
    """Return SQL for an id that is derived from the database's name, the table's qualified name and the whole row.

    Args:
        salt: SQL for a further value, which tells a row from an equal one that a failover has lost.
    """
    start = f"{_HASH_START}, {salt}" if salt else _HASH_START
    return start + _HASH_END


def has_mark(sql: str) -> bool:
    return sql.rstrip().endswith(MARK)


def without_mark(sql: str) -> str:
    return sql.rstrip().removesuffix(MARK).strip()


def with_mark(sql: str) -> str:
    # The line break ends a comment in the expression.
    separator = "\n" if "--" in sql else " "
    return f"{sql}{separator}{MARK}"
