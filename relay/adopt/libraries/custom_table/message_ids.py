"""The values of `message_id` with which a bridge moves its rows in SQL. See docs/reference/table.md#message-ids.

They are ordinary SQL expressions, so that earlier releases accept them and derive the same ids. Never change their
text, because configuration files contain it.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple, Self

from relay.adopt.libraries.sql_text import is_one_expression, split_at

MARK: Final = "/* move in SQL */"
"""The end of a `message_id` that selects the SQL path. Earlier releases would refuse a new key."""

TABLE_TYPE: Final = "pg_typeof(case when false then t.* end)"
"""The table's qualified name, even in a partition. `pg_typeof(t.*)` would read every large value of the row."""
_SERVER_START: Final = "pg_postmaster_start_time()"
_HASH_START: Final = f"overlay(md5((current_database(), {TABLE_TYPE}, "
_HASH_END: Final = ")::text) placing '30008' from 13)"
"""Sets the version and the variant of a UUID, which some consumers validate."""


class RowHash(NamedTuple):
    """A message id from the names of the database and the table, and from these values, which are given as SQL."""

    times: Sequence[str]
    """The timestamp columns. They tell a row from an equal one that a failover has lost."""
    contents: Sequence[str]
    """The job's id, kind and body."""

    @classmethod
    def parse(cls, sql: str) -> Self | None:
        """Return the row hash whose `sql` is exactly this text; None if there is none."""
        if not sql.startswith(_HASH_START):
            return None
        values = sql.removeprefix(_HASH_START).removesuffix(_HASH_END)
        first_time, *others = (value for _, value in split_at(values, ","))
        if not all(map(is_one_expression, [first_time, *others])):
            return None
        arguments = first_time.removeprefix("coalesce(").removesuffix(")")
        times = [time for _, time in split_at(arguments, ",")[:-1]]
        row_hash = cls(times, others[len(times[1:]) :])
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
