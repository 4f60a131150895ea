"""The crash test's table for a bridge on the SQL path, and the restricted role of its relays."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.crash.brokers import section
from tests.harness.sql_path import IS_SQL_PATH, mixed_ids, restricted_role
from tests.servers.base import autocommit, wait_until

TABLE = "events"
INSTALL = """
create table events (id bigserial primary key, kind text, key text, payload json, sent_at timestamptz, in_sql boolean);
create index on events (id) where sent_at is null;
create trigger relay_wake after insert on events execute function relay.wake_adoption()
"""
DONE = {"sent_at": "now()", "in_sql": IS_SQL_PATH}
ADOPTION = section(
    "events", library="table", table=TABLE, native_workers="none", kind="kind", key="key",
    message_id=mixed_ids(every=500), empty=["sent_at"], done=DONE, takeover_wait=0,
).replace("[sinks.", "[adopt.")  # fmt: skip
WAITING = "select from events where sent_at is null"


@contextmanager
def installed(url: str) -> Iterator[str]:
    """Create the table, and give the URL for the relays."""
    with autocommit(url) as conn:
        conn.execute(INSTALL)
    with restricted_role(url, TABLE, DONE) as relay_url:
        yield relay_url


def rows_by_path(url: str) -> dict[str, int]:
    with autocommit(url) as conn:
        ((in_sql, rows),) = conn.execute("select count(*) filter (where in_sql), count(sent_at) from events")
    return {"SQL": in_sql, "Python": rows - in_sql}


def wait_for_both_paths(url: str) -> None:
    """Wait until the relays keep up with the writers. In a backlog, every batch may have an unusual row."""
    wait_until(lambda: all(rows_by_path(url).values()), timeout=300, interval=0.2, what="rows on both paths")
