"""The values of `message_id` with which a bridge moves its rows in SQL. See docs/reference/table.md#message-ids.

They are ordinary SQL expressions, so that earlier releases accept them and derive the same ids. Never change their
text, because configuration files contain it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple, Self

MARK: Final = "/* move in SQL */"
"""The end of a `message_id` that selects the SQL path. Earlier releases would refuse a new key."""

TABLE_TYPE: Final = "pg_typeof(case when false then t.* end)"
"""The table's qualified name, even in a partition. `pg_typeof(t.*)` would read every large value of the row."""
WHOLE_ROW: Final = "t.*"
_SERVER_START: Final = "pg_postmaster_start_time()"
_HASH_START: Final = f"overlay(md5((current_database(), {TABLE_TYPE}, "
_HASH_END: Final = ")::text) placing '30008' from 13)"
"""Sets the version and the variant of a UUID, which some consumers validate."""
_NAME: Final = re.compile(rf'{re.escape(WHOLE_ROW)}|\w+|"(?:[^"]|"")+"')
_PARTS: Final = re.compile(
    rf"{re.escape(_HASH_START)}(?:coalesce\((?P<times>(?:(?:{_NAME.pattern}), )+))?{re.escape(_SERVER_START)}\)?"
    rf"(?P<others>(?:, (?:{_NAME.pattern}))*){re.escape(_HASH_END)}"
)


class RowHash(NamedTuple):
    """A message id that covers what the ids of Python cover. Each column is named as it is written in SQL."""

    times: Sequence[str]
    """The timestamp columns. They tell a row from an equal one that a failover has lost."""
    contents: Sequence[str]
    """The other columns, from which the job's id, kind and body are made."""

    @classmethod
    def parse(cls, sql: str) -> Self | None:
        """Return the row hash whose `sql` is exactly this text; None if there is none."""
        match = _PARTS.fullmatch(sql)
        if match is None:
            return None
        times = _NAME.findall(match["times"] or "")
        row_hash = cls(times, [name for name in _NAME.findall(match["others"]) if name not in times])
        return row_hash if row_hash.sql == sql else None

    @property
    def sql(self) -> str:
        # In a row without any timestamp, the server's start time takes their place.
        first_time = f"coalesce({', '.join(self.times)}, {_SERVER_START})" if self.times else _SERVER_START
        return _HASH_START + ", ".join([first_time, *self.times[1:], *self.contents]) + _HASH_END


def has_mark(sql: str) -> bool:
    return sql.rstrip().endswith(MARK)


def without_mark(sql: str) -> str:
    return sql.rstrip().removesuffix(MARK).strip()


def with_mark(sql: str) -> str:
    # The line break ends a comment in the expression.
    separator = "\n" if "--" in sql else " "
    return f"{sql}{separator}{MARK}"
