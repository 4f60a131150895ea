"""Settings and probes for bridges that move their rows in SQL."""

from collections import Counter
from contextlib import contextmanager
from urllib.parse import urlsplit

from psycopg.conninfo import conninfo_to_dict

from relay.adopt.libraries.sql_text import quoted
from relay.basics.statements import statement
from tests.harness.clock import ENDLESS_S
from tests.harness.temporary_roles import role
from tests.servers.base import autocommit


def mixed_ids(every):
    """A `message_id` with which one of so many rows is unusual, and takes its whole batch to the Python path."""
    return {"sql": f"case when mod(id, {every}) = 0 then 'row ' || id end"}


PYTHON_IDS = mixed_ids(every=1)
"""A `message_id` with which every batch takes the Python path."""
OLD_HASH = (
    "overlay(md5((current_database(), pg_typeof(case when false then t.* end), "
    "coalesce(created_at, pg_postmaster_start_time()), id, kind, payload)::text) placing '30008' from 13) "
    "/* move in SQL */"
)
"""The `message_id` that `relay init` of release 1.25 wrote."""
IS_SQL_PATH = {"sql": f"starts_with(current_query(), {quoted(statement('adopt/polling/sql_transfer/move')[:24])})"}
"""A value for `done` that records in the row whether the statement of the SQL path has finished it."""


class Paths(Counter):
    """A mover's `count_rows`. It equals a dict of the paths that rows have taken, with their numbers."""

    def __call__(self, _adoption, rows, rows_in_sql):
        self += Counter(sql=rows_in_sql, python=rows - rows_in_sql)


def keep_on_python_path(mover):
    """Let a bridge's mover go on as it does after a batch with an unusual row."""
    mover.poller.transfer._pause.restart(ENDLESS_S)


@contextmanager
def restricted_role(url, table, columns):
    """The URL for a relay that may read a table, and update only these columns."""
    with role(url, "bridge_", "login in role relay_worker") as restricted_url:
        with autocommit(url) as conn:
            name = conninfo_to_dict(restricted_url)["user"]
            conn.execute(f"grant select, update ({', '.join(columns)}) on {table} to {name}".encode())
        # Proxies take only URLs, and not the form with keywords.
        parts = urlsplit(url)
        yield parts._replace(netloc=f"{name}@{parts.netloc.rpartition('@')[2]}").geturl()
