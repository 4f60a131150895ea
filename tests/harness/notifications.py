"""The notifications that writers send to an idle relay, and what they cost the writers."""

import time

import psycopg
from psycopg import Connection

from tests.harness.pgbench import CONNECTIONS, ORDERS, pgbench

IDLE = """
insert into relay.relays (worker, idle_until, sinks)
select 'idle', now() + interval '1 hour', jsonb_object_agg(n, '{"watch": "listens"}'::jsonb)
  from generate_series(1, 300) n
"""
"""A relay that listens for so many sinks that the hash of every name is among theirs."""
WAITING = "select count(*) from pg_locks where locktype = 'object' and objid = 0 and not granted"
COMMITS_EACH = 50


def heard(listener: Connection) -> list[str]:
    """The payloads of what has arrived; whatever was committed before arrives before the answer to this."""
    listener.execute("notify relay, 'end'")
    payloads: list[str] = []
    for notification in listener.notifies(timeout=5):
        if notification.payload == "end":
            return payloads
        payloads.append(notification.payload)
    raise AssertionError("nothing arrives")


def assert_unharmed(url, folder, write):
    """Run a burst from its first commit on. Without a bound, all commits notify, and nearly all writers wait."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(ORDERS)
        conn.execute("listen relay")
        started, waiting = time.monotonic(), []
        with pgbench(url, folder, write, f"-t{COMMITS_EACH}") as load:
            while load.poll() is None:
                waiting += conn.execute(WAITING).fetchone()
                time.sleep(0.01)
        notifications = heard(conn)
    # A message for two sinks has two notifications in its commit.
    assert 0 < len(notifications) <= 2 * (CONNECTIONS + 50 * (time.monotonic() - started))
    assert len(notifications) < CONNECTIONS * COMMITS_EACH / 4
    assert sum(waiting) / len(waiting) < CONNECTIONS / 10
