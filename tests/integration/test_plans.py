"""Every hot statement reads by an index or by place, and no more than it needs, whatever the statistics say."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from unittest.mock import patch
from uuid import UUID, uuid4

import psycopg
import pytest

from relay.admin.apply import apply
from relay.admin.status import read_status
from relay.claims.claim import Claim
from relay.claims.holds import park_ahead
from relay.claims.open_claims import OpenClaims
from relay.claims.outages import parking, searches
from relay.claims.outages.parking import count_waiting, unpark_due_destinations
from relay.claims.outcomes import ON_HOLD
from relay.claims.priority import ordinary_rows
from relay.claims.queue import NextClaim
from relay.claims.regrouping import regroup, remove
from relay.claims.row_queue import RowQueue
from relay.claims.shard_queue import ShardQueue
from relay.claims.stuck_keys import unpark_due_keys
from relay.config.load import load
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.delivery.leases import extend_claims
from relay.maintenance.claim_reaper import reap
from relay.maintenance.promoter import promote
from relay.maintenance.rerouting import Rerouting
from relay.process.drain import is_drained
from relay.process.registration import Registration, SinkRegistration, other_relays, register
from relay.process.supervisor import known_sinks
from relay.statements import statement
from sinks.base import ARRIVED, DELIVERED, Defer, Outcome, Reject, Retry
from tests.harness.maintenance import tidy
from tests.harness.plans import ExplainedDatabase, Plan
from tests.servers.postgres import OLDEST_VERSION, every_postgres

BATCH = 50
STATISTICS = [
    "of an empty table",
    *(pytest.param(one, marks=pytest.mark.long) for one in ("fresh", "none", "of another load", "in a replication")),
]
CLAIMS = ("claim_rows", "claim_shards")
MOST_REPLANNINGS = 4
"""Of about 14 calls of each of these functions."""
CONFIGURATION = f"""
[sinks.rows]
type = "memory"
batch_messages = {BATCH}

[sinks.keys]
type = "memory"
order = "key"
shards = 16
history = "1d"
batch_messages = {BATCH}

[[routes]]
kind = "*"
sink = "rows"
"""

READY = """
insert into relay.outbox (sink, kind, key, payload)
select case when n % 2 = 0 then 'rows' else 'keys' end, 'made', 'key ' || n % 500, to_json(repeat('x', 100))
  from generate_series(1, 50000) n
"""
OTHERS = """
insert into relay.outbox (sink, shard, kind, key, payload, run_at)
select 'rows', 0, 'later', null, '{}'::json, now() + interval '1 h' + n * interval '1s' from generate_series(1, 10000) n
union all
select 'keys', 3, 'waiting', 'stuck', '{}'::json, 'infinity' from generate_series(1, 5000) n
"""
DUE = "update relay.outbox set run_at = run_at - interval '2 h' where kind = 'later' and id % 2 = 0"
STUCK = """
insert into relay.stuck_keys (sink, key_hash, key, upto, retry_at)
values ('keys', relay.hash_of('stuck', null), 'stuck', 0, now())
"""
PENDING_ELSEWHERE = """
insert into relay.outbox (sink, shard, kind, payload, run_at)
select 'gone', n % 7, 'made', '{}'::json, now() + interval '1 day' from generate_series(1, 30000) n
union all
select 'rows', 0, 'made', '{}', null::timestamptz from generate_series(1, 300) n
"""

SUSPECT = """
update relay.outbox set deaths = 2
 where id in (select min(id) from relay.outbox where sink = 'keys' and run_at is null group by shard)
"""

IN_GROUPS = """
update relay.outbox set fair_group = 1 + id % 14, priority = case when id % 9 = 0 then 'low' end
 where id % 3 = 0 and sink = 'rows' or id in (select id from relay.outbox where run_at is null and sink = 'keys'
                                               order by id limit 100)
"""

EXPIRING = """
update relay.outbox set expires_at = case when id % 1000 = 0 then now() else now() + interval '1 day' end
 where id % 10 = 0
"""

HOT = {
    *("claim_rows", "lock_shards", "claim_shards", "watermarks", "poll", "regroup", "shares"),
    *("claim_rows_regrouped", "claim_shards_regrouped", "settle_delivered_regrouped"),
    *("narrow_to_keys", "narrowed_claims"),
    *("writers", "read_head", "read_size", "read_message", "extend_claims"),
    *("end_claim", "settle_delivered", "lock_rows", "retry", "release", "dead", "note_arrived"),
    *("stick_keys", "wait_messages", "lock_stuck_keys", "lock_due_keys", "lock_waiting", "unpark_waiting"),
    *("park", "mark_unavailable", "lock_due", "lock_parked", "unpark", "lock_keys", "reschedule", "lock"),
    *("register_orphans", "lock_expired_claim", "reap_rows", "promote", "next_due", "unrouted_part"),
    *("ended_holds", "any_expired", "lock_expired_messages", "unclaimed", "wake_keys"),
    *("state", "find_groups", "read_groups", "find_ordinary", "read_ordinary", "read_keys", "lock_ahead"),
    *("is_drained", "register", "other_relays", "sinks", "known_sinks", "deregister"),
}
COUNTS_ALL = {"sinks"}
"""Statements that count everything; they may do so by an index only."""
MOST_ROWS = 20 * BATCH
PROMOTED = 10 * BATCH
PAGES = 300
PAGES_A_ROW = 30
"""A row that leaves the ready index and comes back to it has an entry in each index."""


@pytest.fixture
def settings(relay_database_url: str, tmp_path: Path) -> Settings:
    file = tmp_path / "relay.toml"
    file.write_text(CONFIGURATION)
    settings = load(file, {"RELAY_DATABASE_URL": relay_database_url})
    with closing(Database(relay_database_url)) as database:
        apply(database, settings)
    return settings


def run(url: str, *texts: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn:
        for text in texts:
            conn.execute(text.encode())


def fill(url: str, statistics: str) -> None:
    """A big queue, and statistics of one kind."""
    run(url, "alter table relay.outbox set (autovacuum_enabled = off)")
    if statistics == "in a replication":
        run(url, statement("replication/create_index"))
    if statistics in ("of an empty table", "in a replication"):
        run(url, "analyze relay.outbox")
    if statistics == "of another load":
        run(url, PENDING_ELSEWHERE, "analyze", "delete from relay.outbox")
    run(url, OTHERS, READY, DUE, STUCK)
    if statistics == "fresh":
        run(url, "analyze")


@every_postgres
@pytest.mark.parametrize("plan", ["custom", "generic"])
@pytest.mark.parametrize("statistics", STATISTICS)
def test_no_statement_reads_more_than_it_needs(
    relay_database_url: str, settings: Settings, statistics: str, plan: str
) -> None:
    fill(relay_database_url, statistics)
    with closing(ExplainedDatabase(relay_database_url)) as database:
        database.generic = plan == "generic"
        walk(database, settings)
    check_ways(database.plans)
    check_amounts(database.plans)


@every_postgres
@pytest.mark.parametrize("statistics", STATISTICS)
def test_nor_through_a_pooler_which_keeps_no_settings(
    relay_database_url: str, settings: Settings, statistics: str
) -> None:
    fill(relay_database_url, statistics)
    with closing(ExplainedDatabase(relay_database_url, pooled=True)) as database:
        walk(database, settings)
    check_ways(database.plans)
    check_amounts(database.plans)


@pytest.mark.parametrize(
    "postgres",
    [pytest.param(OLDEST_VERSION, marks=pytest.mark.system), pytest.param(15, marks=pytest.mark.long)],
    indirect=True,
)
@pytest.mark.parametrize("statistics", STATISTICS)
def test_nor_does_a_statement_inside_a_function(relay_database_url: str, settings: Settings, statistics: str) -> None:
    fill(relay_database_url, statistics)
    with closing(ExplainedDatabase(relay_database_url)) as database:
        database.nested = True
        walk(database, settings)
    names = [plan.name for plan in database.plans]
    assert names.count("claim_shards") > 3 * names.count("lock_shards") > 0
    check_ways(database.plans)
    check_amounts(database.plans)


def check_ways(plans: list[Plan]) -> None:
    assert {(plan.name, *plan.slow_nodes("outbox")) for plan in plans if plan.slow_nodes("outbox")} == set()


def check_amounts(plans: list[Plan]) -> None:
    assert {plan.name for plan in plans} >= HOT
    bounded = [plan for plan in plans if plan.name not in COUNTS_ALL]
    assert {(plan.name, plan.most_rows) for plan in bounded if plan.most_rows > MOST_ROWS} == set()
    costly = [plan for plan in bounded if plan.most_pages > page_budget(plan)]
    # A function's call includes its planning, which reads the catalog again after each automatic ANALYZE.
    replanned = [plan for plan in costly if plan.name.startswith(CLAIMS) and plan.most_pages <= page_budget(plan) + 200]
    assert {(plan.name, plan.most_pages, plan.most_rows) for plan in costly if plan not in replanned} == set()
    for claim in CLAIMS:
        assert sum(plan.name.startswith(claim) for plan in replanned) <= MOST_REPLANNINGS


def page_budget(plan: Plan) -> float:
    return PAGES + PAGES_A_ROW * rows_of(plan) + dead_rows_of(plan)


def rows_of(plan: Plan) -> float:
    """A settle returns one row, but copies a batch to the history and deletes it."""
    return max(plan.most_rows, 2 * BATCH if plan.name == "settle_delivered" else 0)


def dead_rows_of(plan: Plan) -> int:
    """The first search after a promotion visits the old version of each row. The poll repeats it, and must not."""
    return PROMOTED if plan.name == "next_due" else 0


def walk(database: Database, settings: Settings) -> None:
    """Whatever a relay asks of its database, by the relay's own code."""
    Rerouting(database).run()
    rows = RowQueue(database, settings.sinks["rows"], "a worker")
    shards = ShardQueue(database, settings.sinks["keys"], "a worker")
    outcomes: list[Outcome] = [Retry("busy"), Reject("too large"), Defer("missing", "a topic"), ARRIVED]
    for claims in (rows, shards):
        for moved in (False, True):
            claim = taken(claims)
            if moved:
                run(settings.database.url, f"update relay.outbox set key = key where id = {claim.ids[-1]}")
            said = outcomes + [DELIVERED] * (len(claim.messages) - len(outcomes))
            claims.settle(claim, claims.decide(claim, said))
        claims.release(taken(claims), unknown=True, reason="no answer")
        claims.abandon(taken(claims).token)
        for _ in range(2):
            claim = taken(claims)
            claims.in_flight[claim.token] = claim
        claims.shares_of(claim)
        settle_parts(claims, claim)
        both = regroup([(one, one.ids) for one in claims.in_flight.values()], uuid4())
        claims.release(both, unknown=False, reason=None)
        claims.in_flight.clear()
        claim = taken(claims)
        assert extend_claims(database, [claim.token], 30.0)[claim.token] is True
        expire(settings.database.url, claim.token)
        while reap(database):
            pass
    with patch.object(searches, "SAMPLED", BATCH), patch.object(parking, "SAMPLED", BATCH):
        assert all(searches.find(database, name, searches.SAMPLE, BATCH) for name in ("rows", "keys"))
        note_destinations(database, settings, rows, shards)
    run(settings.database.url, SUSPECT)
    shards.release(taken(shards), unknown=False, reason=None)
    note_stuck(database, shards)
    note_waiting(database, settings, rows, shards)
    note_turns(database, settings)
    assert promote(database, PROMOTED) == PROMOTED
    database.query(statement("maintenance/next_due"))
    asked = {"worker": "a worker", "sinks": ["rows", "keys"], "waits": [0.0, 0.05]}
    database.query(statement("process/poll"), asked | OpenClaims(database).params())
    is_drained(database, ["rows", "keys"])
    known_sinks(database)
    register(database, Registration("a worker", "host", "1", 30.0, {}, {"rows": SinkRegistration("there", None)}))
    assert other_relays(database, "another")
    assert {sink.name for sink in read_status(database).sinks} >= {"rows", "keys"}
    database.run(statement("process/deregister"), {"worker": "a worker"})


def settle_parts(claims: RowQueue | ShardQueue, claim: Claim) -> None:
    """Parts of a running claim are delivered, and another worker finds the rest."""
    claims.narrow([claim])
    other = type(claims)(claims.database, claims.shared.settings, "another")
    assert other.look_for_narrowed() == claim.ordered
    for then in (None, NextClaim(BATCH, uuid4())):
        part = regroup([(claim, claim.ids[:5])], uuid4())
        settlement = claims.decide(part, [DELIVERED] * 5)
        if then is None:
            claims.settle(part, settlement)
        else:
            assert claims.settle_and_claim(part, settlement, then)
            claims.abandon(then.token)
        remove(claim, part.ids)


def taken(claims: RowQueue | ShardQueue) -> Claim:
    claim = claims.claim(BATCH)
    assert claim
    if claim.unread_bytes is not None:
        claims.read(claim, 2**20)
    return claim


def expire(url: str, token: UUID) -> None:
    run(url, f"update relay.claims set locked_until = now() - interval '1 s' where token = '{token}'")


def note_destinations(database: Database, settings: Settings, rows: RowQueue, shards: ShardQueue) -> None:
    """A probe of each destination is let go and delivered, and others follow."""
    database.run(statement("destinations/register_orphans"))
    run(settings.database.url, "update relay.destinations set retry_at = now(), failures = 2")
    assert unpark_due_destinations(database, 50) > 0
    for claims in (rows, shards):
        for _ in range(20):
            claim = taken(claims)
            claims.settle(claim, claims.decide(claim, [DELIVERED] * len(claim.messages)))
            if any(row.destination for row in claim.rows):
                break
    assert count_waiting(database) is not None


def note_waiting(database: Database, settings: Settings, *queues: RowQueue | ShardQueue) -> None:
    """Claims meet a hold, which then ends; some messages expire, one of them of a stuck key."""
    run(settings.database.url, "insert into relay.holds (kind, reason) values ('*', 'a reason')")
    for claims in queues:
        claim = taken(claims)
        claims.settle(claim, claims.decide(claim, [ON_HOLD] * len(claim.messages)))
    run(settings.database.url, "update relay.holds set until = now()", EXPIRING)
    while tidy(database):
        pass


def note_turns(database: Database, settings: Settings) -> None:
    """Claims choose among priorities and groups, and a limited sink looks ahead for held messages."""
    run(settings.database.url, IN_GROUPS)
    windows = patch.multiple(ordinary_rows, WINDOW=5 * BATCH, CATCH_UP=5 * BATCH)
    with windows, patch("relay.claims.holds.MESSAGES", 10 * BATCH):
        for kind, name in ((RowQueue, "rows"), (ShardQueue, "keys")):
            claims = kind(database, settings.sinks[name], "a worker")
            for _ in range(2):
                claim = taken(claims)
                claims.settle(claim, claims.decide(claim, [DELIVERED] * len(claim.messages)))
            park_ahead(database, settings.sinks[name], 0)


def note_stuck(database: Database, shards: ShardQueue) -> None:
    """Deliver what was let go of a stuck key, so that the next of it is let go; and find no shard for a claim."""
    assert unpark_due_keys(database) > 0
    for _ in range(20):
        claim = taken(shards)
        shards.settle(claim, shards.decide(claim, [DELIVERED] * len(claim.messages)))
        if claim.stuck:
            break
