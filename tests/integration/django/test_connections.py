"""Django's connections in a local sink: a job never gets one that is lost, or that another job has left unusable."""

import psycopg
import pytest

from tests.harness.django_site import PROJECT, database_settings
from tests.servers.base import wait_until

SINK = """
[sinks.jobs]
type = "local"
jobs = ["shop.jobs"]
handlers = {{ handler = "shop.jobs:handler" }}
on_error = "shop.jobs:on_error"
on_dead = "shop.jobs:on_dead"
max_attempts = 1
{}

[[routes]]
kind = "*"
sink = "jobs"
"""
POOL = {"min_size": 8}
MANAGE, PLAIN = (PROJECT / "manage.py", "relay"), ("-m", "relay")
WAYS = {kind: [kind] for kind in ("plain", "handler", "awaiting", "in_thread")} | {"failing": ["hook", "async hook"]}
SESSIONS = "from pg_stat_activity where datname = current_database() and application_name = 'shop'"


@pytest.fixture
def conn(site):
    with psycopg.connect(site.url, autocommit=True) as conn:
        yield conn


def start(site, command, keys, max_age, pool=None):
    site.configure(SINK.format(keys))
    options = {"CONN_MAX_AGE": max_age, "OPTIONS": {"application_name": "shop"} | ({"pool": pool} if pool else {})}
    site.settings["DATABASES"] = {"default": database_settings(site.url) | options}
    site.variables |= {"RELAY_DATABASE_URL": site.url, "RELAY_CONFIG": site.settings["RELAY_CONFIG"]}
    site.run(*PLAIN, "apply")
    return site.start(*command, "run")


def enqueue(conn, kind):
    conn.execute("insert into relay.outbox (kind, payload) values (%s, '{}')", [kind])


def run(site, conn, kind, others=0):
    """The notes of one job."""
    before = len(site.notes())
    enqueue(conn, kind)
    wait_until(lambda: conn.execute("select from relay.outbox").rowcount == others, timeout=90, what=f"{kind}'s end")
    return site.notes()[before:]


def wait_for_no_sessions(conn):
    wait_until(lambda: not conn.execute(f"select {SESSIONS}").rowcount, what="the end of Django's sessions")


@pytest.mark.parametrize(
    ("command", "keys", "max_age"),
    [
        pytest.param(MANAGE, "", None, id="manage.py"),
        pytest.param(MANAGE, "", 0, id="no persistent connections", marks=pytest.mark.long),
        pytest.param(PLAIN, "", 3600, id="relay run", marks=pytest.mark.long),
        pytest.param(MANAGE, 'executor = "process"', None, id="child", marks=pytest.mark.long),
    ],
)
def test_no_job_fails_for_a_connection_that_was_lost_before_it(site, conn, command, keys, max_age):
    with start(site, command, f"concurrency = 1\n{keys}", max_age):
        for kind, ways in WAYS.items():
            for _ in range(2):
                assert [note["way"] for note in run(site, conn, kind)] == ways
                conn.execute(f"select pg_terminate_backend(pid) {SESSIONS}")
                wait_for_no_sessions(conn)
        run(site, conn, "leaking_async")
        assert not run(site, conn, "awaiting")[0]["in_transaction"]
        run(site, conn, "leaking")
        first, second = (run(site, conn, "plain")[0] for _ in range(2))
    assert not first["in_transaction"]
    assert (first["session"] == second["session"]) == (max_age != 0)
    assert conn.execute("select distinct kind from relay.dead").fetchall() == [("failing",)]


def test_no_job_fails_for_a_lost_connection_of_djangos_pool(site, conn):
    with start(site, MANAGE, "concurrency = 2", 0, POOL):
        enqueue(conn, "lasting")
        wait_until(site.notes, timeout=90)
        for kind in ("plain", "awaiting", "in_thread"):
            conn.execute(f"select pg_terminate_backend(pid, 60000) {SESSIONS}")
            assert [note["way"] for note in run(site, conn, kind, others=1)] == [kind]


@pytest.mark.parametrize("executor", ["thread", pytest.param("process", marks=pytest.mark.long)])
def test_query_of_a_stopped_async_job_blocks_no_other(site, conn, executor):
    with start(site, MANAGE, f'executor = "{executor}"', None):
        run(site, conn, "endless")
        assert [note["way"] for note in run(site, conn, "awaiting")] == ["awaiting"]
        wait_until(lambda: not conn.execute(f"select {SESSIONS} and state = 'active'").rowcount)


@pytest.mark.long
def test_the_end_of_an_async_job_closes_only_its_own_connection(site, conn):
    with start(site, MANAGE, "concurrency = 2", 0):
        enqueue(conn, "streaming")
        wait_until(site.notes, timeout=90)
        run(site, conn, "awaiting", others=1)
        run(site, conn, "last")
        wait_for_no_sessions(conn)
    assert [note["way"] for note in site.notes()] == ["streaming", "awaiting", "streamed"]
