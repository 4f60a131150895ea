"""Beside a held snapshot, claims read no more as time passes, and miss no claim or message."""

from __future__ import annotations

import math
from contextlib import closing
from uuid import uuid4

import psycopg
import pytest

from relay.admin.apply import apply
from relay.claims.open_claims import OpenClaims
from relay.config.load import load
from relay.database.connection import Database
from relay.maintenance.claim_reaper import Reaper
from relay.maintenance.floors import Floors
from relay.process.worker import new_queue
from relay.telemetry.metrics import Metrics
from sinks.base import DELIVERED
from tests.harness.snapshots import open_transaction, read_buffers
from tests.servers.base import wait_until

BUSY_MESSAGES = 1000
CLAIM = """
insert into relay.claims (token, sink, worker, claimed_at, locked_until, ids)
values (%s, 'main', 'by hand', now(), now() + interval '1 h', '{}')
"""
FOUND = "select token from relay.open_claims(%(server)s::timestamptz, %(since)s, %(older_xids)s::bigint[])"
WRITE = "insert into relay.outbox (sink, kind, key, payload) select 'main', 'k', n, '1' from generate_series(1, %s) n"


@pytest.fixture
def conn(relay_database_url):
    with psycopg.connect(relay_database_url, autocommit=True) as conn:
        yield conn


@pytest.fixture
def database(relay_database_url):
    with closing(Database(relay_database_url)) as database:
        yield database


def queue_of(url, database, folder, order="none"):
    (folder / "relay.toml").write_text(f'[sinks.main]\ntype = "memory"\norder = "{order}"\n')
    settings = load(folder / "relay.toml", {"RELAY_DATABASE_URL": url})
    apply(database, settings)
    return new_queue(database, settings.sinks["main"], "a worker")


def deliver(queue, limit):
    claim = queue.claim(limit)
    if claim is None:
        return []
    queue.settle(claim, queue.decide(claim, [DELIVERED] * len(claim.messages)))
    return [message.kind for message in claim.messages]


def test_an_old_claim_and_one_that_commits_late_are_found(relay_database_url, conn, database):
    old, late, reader = uuid4(), uuid4(), OpenClaims(database)
    conn.execute(CLAIM, [old])
    with psycopg.connect(relay_database_url) as slow:
        slow.execute(CLAIM, [late])
        for _ in range(4):
            conn.execute(CLAIM, [passing := uuid4()])
            reader.advance()
            conn.execute("delete from relay.claims where token = %s", [passing])
    highest = conn.execute("select max(created_xid) from relay.claims").fetchone()[0]
    for _ in range(3):
        assert reader.params()["since"] > highest
        assert sorted(database.query(FOUND, reader.params())) == sorted([(old,), (late,)])
        reader.advance()


def test_the_bound_of_another_server_is_ignored(conn, database):
    conn.execute(CLAIM, [token := uuid4()])
    xid = conn.execute("select created_xid from relay.claims").fetchone()[0]
    for earlier in ("{}", f"{{{xid}}}"):
        assert database.query(FOUND, {"server": "2001-01-01 00:00Z", "since": 2**60, "older_xids": earlier}) == [
            (token,)
        ]


def test_a_restored_claim_with_a_future_id_hides_no_other(conn, database):
    conn.execute(CLAIM, [restored := uuid4()])
    conn.execute("update relay.claims set created_xid = 1e15")
    reader = OpenClaims(database)
    for _ in range(3):
        reader.advance()
    conn.execute(CLAIM, [new := uuid4()])
    assert sorted(database.query(FOUND, reader.params())) == sorted([(restored,), (new,)])


def test_a_busy_sink_finds_a_late_commit_and_a_message_that_came_back(relay_database_url, conn, database, tmp_path):
    queue, kinds = queue_of(relay_database_url, database, tmp_path), set()

    def floor():
        return queue.shared.watermarks.snapshot.after[0]

    def keep_busy():
        conn.execute(WRITE, [BUSY_MESSAGES])
        kinds.update(deliver(queue, BUSY_MESSAGES + 1))

    conn.execute("insert into relay.outbox (sink, kind, payload, run_at) values ('main', 'back', '1', '2999-01-01')")
    wait_until(lambda: keep_busy() or floor() > 1)
    with psycopg.connect(relay_database_url) as slow:
        late = slow.execute("insert into relay.outbox (sink, kind, payload) values ('main', 'late', '1') returning id")
        late = late.fetchone()[0]
        wait_until(lambda: keep_busy() or floor() >= late - 2 * BUSY_MESSAGES)
        for _ in range(5):
            keep_busy()
            assert floor() < late
    conn.execute("update relay.outbox set run_at = null, due_at = now() where kind = 'back'")
    wait_until(lambda: keep_busy() or kinds == {"k", "late", "back"})
    assert floor() > 0
    database.close()
    queue.shared.watermarks.follow(database)
    assert floor() == 0


@pytest.mark.one_case
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("order", "claims"), [("none", 2400), ("none", 100_000), ("key", 100_000)])
def test_buffers_a_delivery_stay_flat(relay_database_url, database, tmp_path, order, claims):
    queue, floors = queue_of(relay_database_url, database, tmp_path, order), Floors(database)
    reaper = Reaper(database, Metrics(), floors)
    step = 100
    window = max(3, claims // step // 20)
    buffers = [0]
    with open_transaction(relay_database_url):
        for _ in range(claims // step):
            # Another session would report its buffers only once a second, and so in some steps but not in others.
            database.connection().execute(WRITE, [step])
            for number in range(step):
                claim = queue.claim(1)
                if number == 0:
                    floors.follow(2**62, math.inf, has_work=True)
                    floors.run()
                    reaper.run()
                queue.settle(claim, queue.decide(claim, [DELIVERED]))
            buffers.append(read_buffers(database))
    first, last = buffers[window] / window / step, (buffers[-1] - buffers[-1 - window]) / window / step
    print(f"buffers a delivery: {first:.1f} at the start, {last:.1f} at the end")
    assert 5 < last <= 1.5 * first
