"""No group of messages hides another: gauges, `relay status` and the doctor against exact counts."""

from __future__ import annotations

import random
from collections import Counter
from contextlib import closing

import pytest

from relay.admin import messages
from relay.admin.status import find_problems, read_status
from relay.basics.statements import statement
from relay.database.connection import Database
from relay.errors import DatabaseTooSlow, DatabaseUnavailable
from relay.telemetry import stats_collector
from relay.telemetry.stats import STATES, UNKNOWN
from relay.telemetry.stats_collector import StatsCollector
from relay.telemetry.stats_gauges import Gauges
from tests.harness.plans import ExplainedDatabase
from tests.servers.postgres import every_postgres

SINKS = {"main": {}, "ordered": {"order": "key", "shards": 4}, "other": {}}
LARGE = 100_000
ROWS = {
    "due": ("null", "null", "null", "null"),
    "claimed": ("null", "null", "null", "null"),
    "later": ("now() + interval '1 hour'", "null", "null", "null"),
    "retrying": ("now() + interval '2 hours'", "'no'", "null", "null"),
    "on hold": ("'infinity'", "null", "1", "null"),
    "for a destination": ("'infinity'", "'no'", "null", "'queue'"),
}
"""By group: run_at, last_error, hold, destination."""
KEYS = {"held key": ("'2999-01-01'", "1"), "stuck key": ("'2999-01-01'", "null"), "blocked key": ("null", "null")}
"""By group: retry_at and hold of its keys."""
GROUPS = [*ROWS, *KEYS, "lone blocked key", "dead", "expired"]


@pytest.fixture
def database(outbox):
    outbox.configure(SINKS)
    with closing(Database(outbox.url, timeout=120)) as connection:
        yield connection


def fill(outbox, sink, group, count, keys=1):
    """Write rows as relays leave them. The triggers are off, because they take most of the time."""
    series = f"from generate_series(1, {count}) n"
    key = f"'{group} ' || mod(n, {keys})"
    if group in ("dead", "expired"):
        script = f"""
            insert into relay.dead (id, sink, shard, kind, body, message_id, attempts, error, created_at, expired)
            select nextval('relay.outbox_id_seq'), '{sink}', 0, 'k', '', md5('')::uuid, 1, '', now(),
                   {group == "expired"} {series}"""
    else:
        run_at, error, hold, destination = ROWS.get(group, ("'infinity'", "null", "null", "null"))
        script = f"""
            with written as (
              insert into relay.outbox (sink, shard, kind, body, message_id, key, run_at, last_error, hold, destination)
              select '{sink}', mod(n, 3), 'k', '', md5('')::uuid, {key}, {run_at}, {error}, {hold}, {destination}
              {series} limit {0 if group == "lone blocked key" else count}
              returning id)
            insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
            select gen_random_uuid(), '{sink}', 'w', now(), 'infinity', array_agg(id) from written
            having {group == "claimed"};"""
        if group.endswith("key"):
            retry_at, hold = KEYS[group.removeprefix("lone ")]
            script += f"""
                insert into relay.stuck_keys (sink, key_hash, key, key_digest, upto, retry_at, hold)
                select '{sink}', relay.hash_of({key}, null), {key}, '', 0, {retry_at}, {hold}
                  from generate_series(1, {keys}) n"""
    outbox.sql(f"set session_replication_role = replica; {script}")


def exact(outbox):
    rows = outbox.sql(
        """select sink, state, count(*) from relay.messages group by 1, 2
           union all
           select sink, case when expired then 'expired' else 'dead' end, count(*) from relay.dead group by 1, 2
           union all
           select sink, case when retry_at is null then 'blocked_keys' else 'stuck_keys' end, count(*)
             from relay.stuck_keys group by 1, 2"""
    )
    return Counter({(sink, state): number for sink, state, number in rows})


def gauges(database):
    collector = StatsCollector(database, "w")
    collector.collect()
    samples = (sample for family in Gauges(collector.current).collect() for sample in family.samples)
    return {(sample.name, *sample.labels.values()): sample.value for sample in samples}


def check(outbox, database):
    """Compare every gauge of the backlog, and `relay status`, with an exact count."""
    counts, shown = exact(outbox), gauges(database)
    assert shown["relay_figures_missing_parts",] == 0
    wanted = Counter({(sink, state): 0 for sink in SINKS for state in (*STATES, "stuck_keys", "blocked_keys")})
    for (sink, state), number in counts.items():
        if sink == "unrouted":
            wanted[sink, state if state in ("dead", "expired") else sink] += number
        else:
            wanted[sink if sink in SINKS else UNKNOWN, state] += number
    for (sink, state), number in wanted.items():
        if state.endswith("_keys"):
            value = shown["relay_backlog_keys", sink, state.removesuffix("_keys")]
        else:
            value = shown["relay_backlog_messages", sink, state]
        flag = (
            ("relay_backlog_estimated", sink) if sink == "unrouted" else ("relay_backlog_estimated_state", sink, state)
        )
        if flag in shown and number >= stats_collector.MAX_SCHEDULED:
            assert value == pytest.approx(number, rel=0.25), (sink, state)
        else:
            assert value == number, (sink, state)
            assert flag not in shown or sink == "unrouted", (sink, state)
    status = read_status(database)
    assert status.unrouted == wanted["unrouted", "unrouted"]
    assert status.unrouted_dead == wanted["unrouted", "dead"] + wanted["unrouted", "expired"]
    for sink in status.sinks:
        assert [getattr(sink, state) for state in STATES] == [counts[sink.name, state] for state in STATES]
        if sink.known:
            assert (sink.oldest_due_seconds is not None) == bool(sink.due)
            assert bool(shown["relay_backlog_oldest_due_seconds", sink.name]) == bool(sink.due)
    return shown


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 24))])
def test_one_group_is_100_000_times_another(outbox, database, seed):
    chance = random.Random(seed)
    places = [(sink, group) for sink in SINKS for group in GROUPS]
    places += [
        (sink, group)
        for sink in ("unrouted", "a", "nowhere", "zz")
        for group in ("due", "later", "on hold", "dead", "expired")
    ]
    # The seeds give each group its turn as the large one. Its neighbours in the same sink have one message each.
    group = GROUPS[(seed + 6) % len(GROUPS)]
    sink = chance.choice([sink for sink, its in places if its == group])
    sizes = {place: 1 for place in places if place[0] == sink or chance.random() < 0.5}
    sizes |= {place: chance.randint(2, 300) for place in chance.sample(places, 5) if place[0] != sink}
    sizes[sink, group] = LARGE
    for (sink, group), count in chance.sample(sorted(sizes.items()), len(sizes)):
        keys = count if group == "lone blocked key" or seed >= len(GROUPS) else min(count, 7)
        fill(outbox, sink, group, count, keys)
    if seed % 2:
        outbox.sql("analyze")
    check(outbox, database)


@every_postgres
@pytest.mark.parametrize("pooled", [False, True])
def test_each_count_reads_only_its_own_rows(outbox, database, monkeypatch, pooled):
    monkeypatch.setattr(stats_collector, "MAX_ROWS", 20)
    monkeypatch.setattr(stats_collector, "MAX_SCHEDULED", 20)
    for group in GROUPS:
        if group != "claimed":
            fill(outbox, "main", group, 1500, 1500 if group == "lone blocked key" else 3)
        fill(outbox, "other", group, 1)
    check(outbox, database)
    with closing(ExplainedDatabase(outbox.url, pooled=pooled)) as explained:
        StatsCollector(explained, "w").collect()
    for plan in explained.plans:
        if plan.name in ("counts", "oldest"):
            assert plan.slow_nodes("outbox") | plan.slow_nodes("dead") | plan.slow_nodes("stuck_keys") == set()
            assert plan.most_rows < 2000, plan.name


@pytest.mark.long
def test_one_dead_message_before_55_000_expired_ones(outbox, database):
    fill(outbox, "main", "dead", 1)
    fill(outbox, "main", "expired", 55_000)
    assert check(outbox, database)["relay_backlog_messages", "main", "dead"] == 1


@pytest.mark.long
def test_80_000_held_messages_of_an_ordered_sink_wait_for_no_key(outbox, database):
    fill(outbox, "ordered", "held key", 80_000, 1000)
    assert check(outbox, database)["relay_backlog_messages", "ordered", "keys"] == 0


def test_counts_that_time_out_are_repeated_with_a_lower_limit(outbox, database, monkeypatch):
    fill(outbox, "main", "dead", 1)
    fill(outbox, "main", "expired", 500)
    query = database.query

    def slow_for_many(sql, params=None):
        if sql == statement("telemetry/stats/counts") and max(params["most"]) > stats_collector.FEW_ROWS:
            raise DatabaseTooSlow("too many")
        return query(sql, params)

    monkeypatch.setattr(database, "query", slow_for_many)
    snapshot = StatsCollector(database, "w").collect()
    main = snapshot.sinks[0]
    assert (main.dead, main.expired, main.inexact, list(snapshot.problems)) == (1, 500, ["expired"], ["counts"])


def test_overdue_messages_of_one_sink_hide_none_of_another(outbox, database):
    fill(outbox, "main", "later", 2000)
    fill(outbox, "other", "retrying", 1)
    outbox.sql("update relay.outbox set run_at = run_at - interval '3 hours', created_at = '2020-01-01'")
    shown = gauges(database)
    assert [shown["relay_backlog_oldest_due_seconds", sink] // 3600 for sink in ("main", "other")] == [2, 1]


def test_destinations_of_one_sink_hide_none_of_another(outbox, database):
    outbox.sql(
        "insert into relay.destinations (sink, destination, reason, retry_at)"
        " select case when n = 151 then 'other' else 'main' end, n, 'no', now() from generate_series(1, 151) n"
    )
    shown, status = gauges(database), read_status(database)
    assert ("relay_destination_unavailable_seconds", "other", "151") in shown
    assert shown["relay_sink_unavailable_destinations", "main"] == 150
    assert "other" in {one.sink for one in status.unavailable}
    assert status.remarks() == ["further unavailable destinations: 51"]


def test_invented_sinks_and_scheduled_messages_hide_no_message_without_a_route(outbox, database):
    outbox.sql("insert into relay.outbox (sink, kind, body) select 'a' || n, 'k', '' from generate_series(1, 130) n")
    fill(outbox, "main", "later", 10_001)
    fill(outbox, "unrouted", "retrying", 1)
    status = read_status(database)
    assert (status.unrouted, status.unlisted_sinks) == (1, 30)
    assert gauges(database)["relay_backlog_messages", UNKNOWN, "due"] == 130
    assert "no route matches: 1," in database.query(statement("doctor/messages/unrouted_messages"))[0][0]
    outbox.sql("delete from relay.outbox where sink like 'a%'")
    fill(outbox, "zz", "later", 1)
    assert ['"zz"' in what for what, _ in database.query(statement("doctor/messages/unknown_sink"))] == [True]


def test_a_hold_that_is_30_days_old_needs_attention(outbox, database):
    outbox.sql("insert into relay.holds (kind, reason) values ('k', 'incident')")
    assert find_problems(database) == []
    outbox.sql("update relay.holds set since = now() - interval '30 days'")
    (problem,) = find_problems(database)
    assert problem.endswith("(incident): relay release-hold 1")
    shown = gauges(database)
    assert (shown["relay_holds",], shown["relay_oldest_hold_seconds",] // 86400) == (1, 30)


@pytest.mark.parametrize("sqlstate", ["55000", "0A000"])
def test_a_server_that_refuses_wal_functions_keeps_its_other_metrics(outbox, database, sqlstate):
    """As Aurora does without logical replication. The catalog is that of this test's database alone."""
    usual = gauges(database)
    outbox.sql(
        "alter function pg_catalog.pg_current_wal_lsn() rename to old_wal_lsn;"
        " create function pg_catalog.pg_current_wal_lsn() returns pg_lsn language plpgsql as"
        f" $$ begin raise 'wal_level must be set to logical' using errcode = '{sqlstate}'; end $$"
    )
    database.close()
    shown = gauges(database)
    lost = {name for name, *_ in usual} - {name for name, *_ in shown}
    assert "relay_database_wal_bytes_total" in lost
    assert lost <= {"relay_database_wal_bytes_total", "relay_database_slot_retained_bytes"}
    assert shown["relay_figures_missing_parts",] == 0, "no operator can mend this, so it must raise no alert"
    connections = database.connections
    gauges(database)
    assert database.connections == connections, "it is not asked again at once"
    if sqlstate == "55000":
        with pytest.raises(DatabaseUnavailable) as raised:
            database.query(statement("telemetry/stats/wal"))
        assert "migrate" not in str(raised.value)


def test_a_due_message_tells_the_outage_that_it_waits_for(outbox, database):
    """A release writes no last_error, so the reason comes from the relay that has found the sink unavailable."""
    fill(outbox, "main", "due", 1)
    outbox.sql("""insert into relay.relays (worker, circuits) values ('w', '{"main": "connection refused"}')""")
    (message,) = messages.find(database, messages.Filters(), payload=False)
    assert (message["error"], message["waits_for"]) == (None, "its sink is unavailable: connection refused")


def test_requeued_messages_do_not_hide_an_older_one_behind_them(outbox, database):
    def write(sink, count, created, due):
        outbox.sql(
            f"""set session_replication_role = replica;
                insert into relay.outbox (sink, shard, kind, body, created_at, due_at)
                select '{sink}', 0, 'k', '', now() - interval '{created}', {due} from generate_series(1, {count})"""
        )

    write("main", 1500, "1 day", "now()")
    write("main", 1, "2 hours", "null")
    write("other", 1500, "1 hour", "null")
    write("ordered", 900, "1 day", "now()")
    shown, hours = gauges(database), {"main": 2, "ordered": 0, "other": 1}
    assert {sink: shown["relay_backlog_oldest_due_seconds", sink] // 3600 for sink in SINKS} == hours
    flagged = [labels[1:] for labels in shown if labels[0] == "relay_backlog_estimated_state"]
    assert flagged == [("main", "oldest_due_seconds")]
    assert {sink.name: sink.oldest_due_seconds // 3600 for sink in read_status(database).sinks} == hours


def test_a_capped_backlog_of_a_destination_is_flagged(outbox, database, monkeypatch):
    monkeypatch.setattr(stats_collector, "MAX_ROWS", 20)
    for sink, count in (("main", 30), ("other", 19)):
        fill(outbox, sink, "for a destination", count)
        outbox.sql("insert into relay.destinations values (%s, 'queue', 'no', now(), now())", sink)
    shown = gauges(database)
    assert [shown["relay_destination_waiting_messages", sink, "queue"] for sink in ("main", "other")] == [20, 19]
    assert [shown["relay_destination_waiting_capped", sink, "queue"] for sink in ("main", "other")] == [1, 0]
    assert [one.waiting for one in read_status(database).unavailable] == [30, 19]
