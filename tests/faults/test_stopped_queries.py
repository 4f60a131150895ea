"""A stopped job's query ends in PostgreSQL too, and no other job's does."""

import json
import signal

import psycopg
import pytest

from tests.harness.job_sinks import configure, story
from tests.harness.local_sinks import dead
from tests.servers.base import wait_until

KINDS = (
    *("psycopg", "psycopg2", "psycopg2 in one line", "psycopg2 with dicts", "django", "sqlalchemy"),
    *("sqlalchemy with psycopg2", "async psycopg", "asyncpg", "async sqlalchemy", "async django", "to_thread"),
)
QUERIES = """select substring(query from '-- job (.*)') from pg_stat_activity
              where datname = current_database() and wait_event in ('PgSleep', 'advisory') and query ~ '-- job'"""


def write(outbox, kinds, **keys):
    configure(outbox, **{"jobs": ["tests.harness.querying_jobs"], "concurrency": 16, "max_attempts": 1} | keys)
    outbox.environment["TEST_QUERIES_URL"] = outbox.url
    return [outbox.insert(kind=kind)[0] for kind in kinds]


def wait_for_queries(outbox, kinds):
    wait_until(lambda: sorted(kind for (kind,) in outbox.sql(QUERIES)) == sorted(kinds), timeout=60, what=str(kinds))


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(("executor", "kinds"), [("thread", KINDS), long("process", KINDS)])
def test_a_shutdown_ends_the_query_of_each_driver(outbox, executor, kinds):
    jobs = write(outbox, kinds, executor=executor, cleanup_timeout="10m")
    with outbox.relay("--grace", "0.1s") as relay:
        wait_for_queries(outbox, kinds)
        relay.signal(signal.SIGTERM)
        assert relay.exit_code() == 0
    wait_for_queries(outbox, [])
    assert outbox.sql("select id, attempts from relay.outbox order by id") == [(number, 0) for number in jobs]
    assert story(outbox, jobs[0]) == ["cleaned up"]


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("executor", "kinds"), [("thread", ("psycopg", "blocking", "asyncpg")), ("thread", KINDS), ("process", KINDS)]
)
def test_a_timeout_ends_the_query_and_leaves_the_connection_to_the_cleanup(outbox, executor, kinds):
    jobs = write(outbox, kinds, executor=executor, timeout="1s", cleanup_timeout="10m")
    with outbox.relay():
        outbox.wait_until_empty(timeout=60)
        wait_for_queries(outbox, [])
    assert dead(outbox) == dict.fromkeys(jobs, (1, "timed out after 1 s"))
    assert story(outbox, jobs[0]) == ["cleaned up"]


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("executor", "kinds"),
    [("process", ["stubborn"]), ("process", ["in cleanup", "blocking"]), ("thread", ["in cleanup"])],
)
def test_a_query_that_outlasts_the_cleanup_ends(outbox, executor, kinds):
    write(outbox, kinds, executor=executor, timeout="500ms", cleanup_timeout="1s")
    with outbox.relay():
        outbox.wait_until_empty(timeout=60)
        wait_for_queries(outbox, [])


@pytest.mark.long
def test_the_children_of_a_killed_relay_end_their_queries(outbox):
    write(outbox, kinds := ("psycopg", "psycopg2", "to_thread"), executor="process")
    with outbox.relay() as relay:
        wait_for_queries(outbox, kinds)
        relay.signal(signal.SIGKILL)
        wait_for_queries(outbox, [])


def test_a_job_that_waits_for_a_shared_connection_does_not_cancel_the_other_s_query(outbox):
    write(outbox, [], timeout="300ms", cleanup_timeout="300ms")
    arguments = [json.dumps([driver]) for driver in ("psycopg", "psycopg2")]
    with outbox.relay() as relay:
        with psycopg.connect(outbox.url) as holder:
            holder.execute("select pg_advisory_xact_lock(1)")
            owners = [outbox.insert(kind="owner", payload=one)[0] for one in arguments]
            wait_for_queries(outbox, ["owner"] * 2)
            neighbours = [outbox.insert(kind="neighbour", payload=one)[0] for one in arguments]
            wait_until(lambda: len(relay.events("handler_stuck")) == 2, what="the neighbours being stuck")
        outbox.wait_until_empty()
    assert [story(outbox, number) for number in owners] == [["done"]] * 2
    assert set(dead(outbox)) <= set(neighbours)  # Their own queries were quick, so they may have returned.
