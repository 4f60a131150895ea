"""A walk through all that a relay asks of its database. It needs due messages in both sinks, and a stuck key."""

from __future__ import annotations

from unittest.mock import patch
from uuid import UUID, uuid4

import psycopg

from relay.basics.statements import statement
from relay.claims.claim import Claim
from relay.claims.holds import park_ahead
from relay.claims.outages import parking, searches
from relay.claims.outages.parking import count_waiting, unpark_due_destinations
from relay.claims.outcomes import ON_HOLD
from relay.claims.priority import ordinary_rows
from relay.claims.regrouping import regroup, remove
from relay.claims.row_queue import RowQueue
from relay.claims.shard_queue import ShardQueue
from relay.claims.stuck_keys import unpark_due_keys
from relay.config.settings import Settings
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.delivery.leases import extend_claims
from relay.maintenance.claim_reaper import reap
from relay.maintenance.floors import Floors
from relay.maintenance.promoter import promote
from relay.maintenance.rerouting import Rerouting
from relay.process.drain import is_drained
from relay.process.registration import Registration, SinkRegistration, other_relays, register
from relay.process.supervisor import known_sinks
from sinks.base import ARRIVED, DELIVERED, Defer, Outcome, Reject, Retry
from sinks.contract.declared import Rewrite
from tests.harness.maintenance import tidy

BATCH = 50
PROMOTED = 10 * BATCH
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
 where id % 10 = 0 and kind <> 'bulk'
"""


def run(url: str, *texts: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn:
        for text in texts:
            conn.execute(text.encode())


def walk(database: Database, settings: Settings) -> None:
    """Whatever a relay asks of its database, by the relay's own code."""
    Rerouting(database).run()
    rows = RowQueue(database, settings.sinks["rows"], "a worker")
    shards = ShardQueue(database, settings.sinks["keys"], "a worker")
    outcomes: list[Outcome] = [Retry("busy"), Reject("too large"), Defer("missing", "a topic"), ARRIVED]
    outcomes.append(Rewrite(options={"max_attempts": 3}))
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
    with patch("relay.claims.queue.SAMPLE_WINDOW", BATCH), patch.object(parking, "SAMPLE_WINDOW", BATCH):
        for claims in rows, shards:
            assert claims.find(searches.SAMPLE, BATCH)
        note_destinations(database, settings, rows, shards)
    run(settings.database.url, SUSPECT)
    shards.release(taken(shards), unknown=False, reason=None)
    note_stuck(database, shards)
    note_waiting(database, settings, rows, shards)
    note_turns(database, settings)
    assert promote(database, PROMOTED) == PROMOTED
    floors = Floors(database)
    database.query(statement("maintenance/maintenance/next_due"), dict(NO_FLOORS))
    asked = {"worker": "a worker", "sinks": ["rows", "keys"], "waits": [0.0, 0.05]}
    database.query(statement("process/process/poll"), asked | NO_FLOORS)
    for _ in range(3):
        floors.run()
    is_drained(database, ["rows", "keys"])
    known_sinks(database)
    register(database, Registration("a worker", "host", "1", 30.0, {}, {"rows": SinkRegistration("there", None)}))
    assert other_relays(database, "another")
    database.run(statement("process/process/deregister"), {"worker": "a worker"})


def settle_parts(claims: RowQueue | ShardQueue, claim: Claim) -> None:
    """Parts of a running claim are delivered, and another worker finds the rest."""
    claims.narrow([claim])
    other = type(claims)(claims.database, claims.shared.settings, "another")
    if isinstance(other, ShardQueue):
        assert other.refresh_narrowed_claims()
    for token in (None, uuid4()):
        part = regroup([(claim, claim.ids[:5])], uuid4())
        settlement = claims.decide(part, [DELIVERED] * 5)
        if token is None:
            claims.settle(part, settlement)
        else:
            assert claims.settle_and_claim(part, settlement, BATCH, token)
            claims.abandon(token)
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
    database.run(statement("claims/destinations/register_orphans"))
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
    windows = patch.multiple(ordinary_rows, SCAN_ROWS=5 * BATCH, MAX_CATCH_UP_ROWS=5 * BATCH)
    with windows, patch("relay.claims.holds.MESSAGES_PER_CALL", 10 * BATCH):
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
        if claim.has_stuck_key:
            break
