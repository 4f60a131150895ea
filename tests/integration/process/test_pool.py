"""Workers share a bounded pool of connections, and no sink can take it all."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from relay.database.connection import Database
from relay.database.pool import Pool, PooledDatabase
from relay.errors import DatabaseUnavailable
from tests.harness.facts import Facts
from tests.servers.base import wait_until

SESSIONS = "from pg_stat_activity where datname = current_database() and application_name like 'outbox-relay %'"


def sessions(outbox, condition="true"):
    return outbox.sql(f"select count(*) {SESSIONS} and {condition}")[0][0]


def test_a_hundred_sinks_take_about_ten_connections(outbox):
    names = [f"sink-{number}" for number in range(100)]
    outbox.configure({name: {"order": ("none", "key")[at % 2]} for at, name in enumerate(names)})
    seen = []
    with outbox.relay():
        for _ in range(2):
            outbox.sql(
                "insert into relay.outbox (sink, kind, key, payload)"
                " select sink, 'made', (n %% 3)::text, '{}' from unnest(%s::text[]) sink, generate_series(1, 9) n",
                names,
            )
            wait_until(lambda: seen.append(sessions(outbox)) or outbox.is_empty(), timeout=90, what="all deliveries")
            outbox.end_sessions()
    assert len(outbox.broker.copies()) == 1800
    # Sessions that were terminated may linger for a moment.
    assert seen[0] <= 11
    assert sorted(seen)[len(seen) // 2] <= 11


def test_a_sink_whose_statements_hang_stops_neither_other_sinks_nor_its_own_leases(outbox):
    sinks = {"hanging": {"workers": 6, "batch_messages": 1}, "other": {}}
    outbox.configure(sinks, database={"pool_size": 4, "timeout": "5m"}, lease="6s")
    outbox.sql(
        "create function public.gate() returns trigger language plpgsql as"
        " 'begin perform pg_catalog.pg_advisory_xact_lock_shared(7); return old; end';"
        "create trigger gate before delete on relay.outbox for each row"
        " when (old.sink = 'hanging') execute function gate()"
    )
    with psycopg.connect(outbox.url) as holder, outbox.relay():
        holder.execute("select pg_advisory_xact_lock(7)")
        outbox.insert(20, sink="hanging")
        wait_until(lambda: sessions(outbox, "wait_event = 'advisory'") == 2, what="the sink's share of the pool")
        outbox.insert(20, sink="other")
        wait_until(lambda: not outbox.count("sink = 'other'"), what="the other sink's deliveries")
        assert sessions(outbox, "wait_event = 'advisory' and application_name ~ ' hanging/'") == 2
        beat = "select max(locked_until) from relay.claims where sink = 'hanging'"
        first = outbox.sql(beat)
        wait_until(lambda: outbox.sql(beat) != first, what="a renewal of the leases")
        holder.rollback()
        outbox.wait_until_empty()


@pytest.fixture
def users(database_url):
    """Users of a pool of three connections, one for each of five sinks."""
    pool = Pool(lambda: Database(database_url, is_shared=True), 3)
    made = [PooledDatabase(pool, str(number), f"outbox-relay {number}/0", 60) for number in range(5)]
    yield made
    for user in made:
        user.close()


def test_a_user_keeps_its_connection_and_a_taken_one_is_renamed(users):
    def session(user):
        return user.query("select pg_backend_pid(), current_setting('application_name')")[0]

    first = [session(user) for user in users[:3]]
    assert [session(user) for user in users[:3]] == first
    assert len(set(first)) == 3
    assert session(users[3]) == (first[0][0], "outbox-relay 3/0")


def test_a_user_counts_each_connection_that_is_new_to_it(users):
    """Its bounds may be those of another server."""
    users[0].connection()
    users[0].connection()
    assert users[0].connections == 1
    with users[1].pinned(), users[2].pinned(), users[3].pinned() as taken:
        taken.close()
        taken.connection()
    users[0].connection()
    assert users[0].connections == 2


def test_waiting_users_are_served_in_their_order_or_time_out(users):
    served = []

    def use(user):
        with user.pinned():
            served.append(user.sink)

    pool = users[0]._pool
    with ThreadPoolExecutor() as threads, users[0].pinned(), users[1].pinned(), ExitStack() as third:
        third.enter_context(users[2].pinned())
        with pytest.raises(DatabaseUnavailable, match="pool_size"):
            PooledDatabase(pool, "impatient", "impatient", 0.05).query("select 1")
        for count, user in enumerate((users[4], users[3]), 1):
            threads.submit(use, user)
            wait_until(lambda count=count: len(pool._waiting) == count)
        third.close()
        wait_until(lambda: len(served) == 2)
    assert served == ["4", "3"]


def test_apply_and_the_doctor_warn_if_relays_could_use_up_the_server(outbox):
    def said():
        advice = json.loads(outbox.run_relay("doctor", "--json").stdout)["advice"]
        return outbox.run_relay("apply").stderr, [one["what"] for one in advice if one["code"] == "connections_scarce"]

    outbox.configure({f"sink-{number}": {} for number in range(20)})
    assert said() == ("", [])
    outbox.configure({f"sink-{number}": {"workers": 32} for number in range(20)}, database={"pool_size": 600})
    warning, (finding,) = said()
    assert warning == Facts("608 ... max_connections")
    assert finding in warning
