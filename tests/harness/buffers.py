"""The buffers that each statement of `sql/` takes in the growing tables, whichever code of this process runs it."""

import re
from collections import Counter
from contextlib import contextmanager, nullcontext
from functools import cache
from operator import sub
from unittest.mock import patch

import psycopg
import pytest
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from relay.basics.statements import folder, statement, statement_names
from tests.servers.base import wait_until
from tests.servers.given import given

GROWING = ("outbox", "dead", "stuck_keys", "history_batches", "audit")
"""The tables that an outage or a few years make large."""

# A backend's own counters include what functions, triggers and the planner read, and leave out the catalog.
COUNTERS = """
select sum(pg_stat_get_xact_blocks_fetched(oid))::bigint, sum(pg_stat_get_xact_tuples_updated(oid))::bigint
  from pg_class
 where relname >= 'audit' and relname < 'stuck_keyt' and relname ~ '^({})'
"""

# A launcher ends once autovacuum is off. Cancelling spares the wait for a worker's current table.
DISTURBERS = b"""
select case when backend_type = 'autovacuum worker' then pg_cancel_backend(pid) end
  from pg_stat_activity
 where pid <> pg_backend_pid() and (backend_type like 'autovacuum%' or backend_xid is not null)
"""


@contextmanager
def undisturbed(server):
    """Keeps other transactions off a server, so that a statement's pages depend only on the test's own steps.

    A scan marks the index entries of dead rows, and later scans skip them. It cannot do so while any older transaction
    is open: one with a snapshot in the same database, or one with an id in any database. An automatic ANALYZE is both,
    and comes when it likes, whatever the settings of the measured table are.

    Waiting for such transactions by drawing an id does not help. A commit that wrote nothing else is not flushed, and
    until it is, the 32 transactions that share its slot in the commit log get no hint bits, which marking needs too.

    A developer's own server is left as it is.
    """
    if server == given("POSTGRES_URL"):
        yield
        return
    with psycopg.connect(server, autocommit=True) as conn:
        conn.execute("alter system set autovacuum = off")
        try:
            conn.execute("select pg_reload_conf()")
            wait_until(lambda: not conn.execute(DISTURBERS).rowcount, what="the end of other transactions")
            yield
        finally:
            conn.execute("alter system reset autovacuum")
            conn.execute("select pg_reload_conf()")


@pytest.fixture
def quiet_server(postgres):
    with undisturbed(postgres):
        yield


@cache
def pieces_by_name():
    """Each statement's text, split at the placeholders that its caller fills."""
    files = [file for file in folder().rglob("*.sql") if file.parent.name not in ("upgrades", "functions")]
    topics = [file.relative_to(folder()).with_suffix("").as_posix() for file in files]
    names = [name for topic in topics for name in statement_names(topic)]
    return {name: re.split(r"\{+\w*\}+|[{}]+", statement(name)) for name in names}


@cache
def growing_objects(tables=GROWING):
    """The names of the growing tables, and of the functions and views that use one, directly or not."""
    schema = "".join(file.read_text() for file in [folder() / "schema.sql", *folder().glob("functions/*.sql")])
    definition = r"^create (?:or replace )?(?:function|view) relay\.(\w+)(.*?)(?=^(?:create|comment) )"
    bodies = re.findall(definition, schema, re.S | re.M)
    bodies.append(("accept_debezium", "relay.capture"))  # It gets the body of that function.
    found = set(tables)
    while more := {name for name, body in bodies if _objects_in(body) & found} - found:
        found |= more
    return found


def _objects_in(text):
    return set(re.findall(r"relay\.(\w+)", re.sub(r"--.*", "", text)))


@cache
def may_grow(tables=GROWING):
    """The statements that use a growing table. All others are flat by construction."""
    return {name for name in pieces_by_name() if _objects_in(statement(name)) & growing_objects(tables)}


@cache
def names_in(query, tables=GROWING):
    """The statements of `may_grow` that a query consists of, the outermost first."""
    found = [name for name in may_grow(tables) if all(piece in query for piece in pieces_by_name()[name])]
    return sorted(
        found, key=lambda name: (not query.startswith(pieces_by_name()[name][0]), -len(statement(name)), name)
    )


class Meter:
    def __init__(self):
        self.most = Counter()
        """The most buffers of one call, by statement."""
        self.most_updated = Counter()
        """The most rows that one call has updated, by statement."""
        self.total = 0
        self.ran = set()
        """The statements that have run, also as part of another."""

    def note(self, names, buffers, updated):
        self.most_updated[names[0]] = max(self.most_updated[names[0]], updated)
        self.most[names[0]] = max(self.most[names[0]], buffers)
        self.total += buffers
        self.ran.update(names)


@contextmanager
def metered(tables=GROWING):
    """Gives a `Meter` of the block. Parallel workers have counters of their own, so the database must have none."""
    meter, execute = Meter(), psycopg.Cursor.execute
    counting = COUNTERS.format("|".join(name.removesuffix("_batches") for name in tables)).encode()

    def counters(conn):
        return execute(psycopg.Cursor(conn, row_factory=tuple_row), counting, prepare=False).fetchone()

    def measure(cursor, query, *args, **options):
        conn = cursor.connection
        text = query if isinstance(query, str | bytes) else query.as_string(conn)
        names = [] if isinstance(text, bytes) else names_in(text, tables)
        if not names:
            return execute(cursor, query, *args, **options)
        # The counters start over between transactions.
        is_alone = conn.autocommit and conn.info.transaction_status == TransactionStatus.IDLE
        with conn.transaction() if is_alone else nullcontext():
            before = counters(conn)
            execute(cursor, query, *args, **options)
            meter.note(names, *map(sub, counters(conn), before, strict=False))
        return cursor

    with patch.object(psycopg.Cursor, "execute", measure):
        yield meter
