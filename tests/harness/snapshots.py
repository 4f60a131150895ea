"""An old snapshot, as a long report holds it."""

import threading
from contextlib import contextmanager, suppress

import psycopg


@contextmanager
def snapshot_held(url):
    """Hold a snapshot during the block, and a new one whenever the server has ended that session."""
    ended = threading.Event()

    def hold():
        while not ended.wait(0.05):
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=True, connect_timeout=5) as conn:
                conn.execute("begin isolation level repeatable read; select")
                while not ended.wait(0.5):
                    conn.execute("select")

    threading.Thread(target=hold, name="snapshot", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


@contextmanager
def open_transaction(url):
    """Keep one transaction open during the block, with its snapshot and a transaction id."""
    with psycopg.connect(url) as holder:
        holder.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        holder.execute("select pg_current_xact_id()")
        yield


def read_buffers(database):
    """The buffers of the relay's tables and indexes that were read so far, with those of this session."""
    database.query("select pg_stat_force_next_flush()")
    total = (
        "select sum(pg_stat_get_blocks_fetched(oid))::bigint from pg_class where relnamespace = 'relay'::regnamespace"
    )
    return database.query(total)[0][0]
