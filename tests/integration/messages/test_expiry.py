"""`expires_at`: a message that is too late is not sent, wherever it waits; it is kept, and its key goes on."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import psycopg
import pytest

from relay import Event, enqueue, publish, publish_many
from relay.admin import dead
from relay.admin.status import read_status
from relay.claims.outcomes import batch_of, merge_outcomes, not_sent
from relay.maintenance import expiry
from sinks.base import ARRIVED
from tests.integration.messages.conftest import Desk, fail, only_ordered, only_unordered
from tests.servers.base import wait_until

PAST, FUTURE = "2000-01-01", "2100-01-01"


def expired(desk: Desk) -> list[int]:
    return [id for (id,) in desk.sink.sql("select id from relay.dead where expired and error ^@ 'expired' order by id")]


def age(desk: Desk) -> None:
    desk.sink.sql("update relay.outbox set expires_at = now() where expires_at is not null")


def test_a_claim_sends_nothing_that_has_expired(desk: Desk) -> None:
    late = desk.sink.insert("k", expires_at=PAST)
    in_time = desk.sink.insert("k", expires_at=FUTURE)
    desk.settle(desk.claim())
    desk.flow()
    assert ([message.id for message in desk.sink.log], expired(desk)) == (in_time, late)
    assert desk.sink.count("dead", "attempts > 0") == 0
    assert desk.sink.is_empty(), "after_dead = block is for failures"


def test_a_claim_that_has_waited_for_a_lock_sends_nothing_that_expired_meanwhile(desk: Desk) -> None:
    late = desk.sink.insert("k", expires_at=FUTURE)
    waiting = "select count(*) from pg_locks where relation = 'relay.claims'::regclass and not granted"
    with ThreadPoolExecutor() as pool, psycopg.connect(desk.sink.url) as other:
        other.execute("lock table relay.claims in share mode")
        claim = pool.submit(desk.claim)
        wait_until(lambda: other.execute(waiting).fetchone() != (0,))
        other.execute("update relay.outbox set expires_at = clock_timestamp()")
    desk.settle(claim.result())
    desk.flow()
    assert (desk.sink.log, expired(desk)) == ([], late)


def test_messages_expire_without_a_claim(desk: Desk) -> None:
    ids = desk.sink.insert("a", expires_at=FUTURE, kind="held")
    desk.hold(kind="held")
    ids += desk.sink.insert("b", expires_at=FUTURE) + desk.sink.insert("c", expires_at=FUTURE, run_at=FUTURE)
    desk.sink.sql("update relay.sinks set paused_at = now(), paused_reason = 'x'")
    assert not expiry.expire(desk.database)
    age(desk)
    assert expiry.expire(desk.database) == {"main": 3}
    assert expired(desk) == ids
    status = read_status(desk.database)
    assert [(one.dead, one.expired) for one in status.sinks] == [(0, 3)]
    assert status.problems(max_age=60, max_dead=0) == []


@only_ordered
def test_a_key_goes_on_when_its_failing_message_expires(desk: Desk) -> None:
    first, second = desk.sink.insert("k", expires_at=FUTURE) + desk.sink.insert("k")
    desk.settle(desk.claim(), fail)
    age(desk)
    assert (desk.flow(), expired(desk)) == ([second], [first])


def test_what_is_claimed_or_perhaps_at_the_broker_does_not_expire_unasked(desk: Desk) -> None:
    ids = desk.sink.insert("k", expires_at=FUTURE)
    claim = desk.claim()
    age(desk)
    assert not expiry.expire(desk.database)
    desk.queue.release(claim, unknown=True, reason="no answer")
    assert not expiry.expire(desk.database)

    claim = desk.claim()
    decided = not_sent(claim, {}, fenced=True)
    assert batch_of(claim, decided, settled=(), lost=bool, stopping=bool).withdrawn == {*ids}
    desk.queue.settle(claim, desk.queue.decide(claim, merge_outcomes(claim, [ARRIVED], decided)))
    assert (desk.sink.count(), desk.sink.count("dead")) == (0, 0)


@only_unordered
def test_large_messages_expire_a_few_at_a_time(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expiry, "MAX_BYTES", 1)
    desk.sink.insert("a", "b", expires_at=PAST)
    assert [expiry.expire(desk.database).total() for _ in range(3)] == [1, 1, 0]


@only_unordered
def test_a_requeue_sends_an_expired_message(desk: Desk) -> None:
    ids = desk.sink.insert("k", expires_at=PAST)
    assert desk.flow() == []
    assert [dead.count(desk.database, dead.Filters(expired=which)) for which in (True, False)] == [1, 0]
    dead.requeue(desk.database, ids)
    assert desk.flow() == ids


@only_unordered
def test_every_way_of_writing_takes_it(desk: Desk) -> None:
    hour = timedelta(hours=1)
    with desk.sink.transaction() as conn:
        publish(conn, "k", {}, expires_at=hour, sink="main,other")
        enqueue(conn, "k", [], expires_at=hour, dedupe_key="d")
        publish_many(conn, [Event(kind="k", payload=b"x", expires_at=hour, dedupe_key="e")])
        conn.execute("select relay.publish('k', '{}', expires_at => now() + interval '1 hour')")
    assert desk.sink.count(where="expires_at - created_at between '55 min' and '65 min'") == 5


@only_unordered
def test_the_broker_gets_no_schedule_beyond_the_expiry(desk: Desk) -> None:
    desk.sink.sql("update relay.sinks set hand_over = 900")
    desk.sink.sql("select relay.enqueue('k', '[]', now() + '9 min', expires_at => now() + '5 min')")
    assert list(desk.states().values()) == ["later"]
