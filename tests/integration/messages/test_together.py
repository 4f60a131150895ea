"""Holds, expiry and cancels beside late routes, blocked keys, requeues and unavailable destinations."""

from __future__ import annotations

from datetime import timedelta

import psycopg
import pytest

from relay import cancel, reschedule
from relay.admin import apply, dead, holds
from relay.admin.messages import Filters
from relay.basics.statements import statement
from relay.process.drain import is_drained
from sinks.base import Defer, Reject
from tests.integration.messages.conftest import Desk, fail, only_ordered, only_unordered
from tests.servers.postgres import OLDEST_VERSION


def test_a_held_message_gets_its_route_and_stays_held(desk: Desk) -> None:
    ids = desk.sink.insert("k", sink="unrouted")
    desk.hold(kind="made")
    assert sum(apply.reroute(desk.database)) == 1
    assert (desk.flow(), desk.states()) == ([], {ids[0]: "held"})
    holds.end(desk.database, None)
    assert desk.flow() == ids


@only_ordered
def test_an_expired_message_is_not_taken_for_the_one_that_blocks_its_key(desk: Desk) -> None:
    blocker, requeued, discarded = desk.sink.insert("k") + desk.sink.insert("k", "k", expires_at="2100-01-01")
    behind = desk.sink.insert("k")
    desk.settle(desk.claim(), lambda _: Reject("as asked"))
    desk.sink.sql("update relay.outbox set expires_at = now() where expires_at is not null")
    desk.sink.upkeep()
    dead.requeue(desk.database, [requeued])
    assert desk.flow() == []
    assert dead.discard(desk.database, [discarded]).blocked == []
    dead.requeue(desk.database, [blocker])
    assert desk.flow() == [blocker, requeued, *behind]


@only_unordered
def test_a_requeued_copy_still_knows_that_another_sink_has_had_the_message(desk: Desk) -> None:
    desk.sink.sql("insert into relay.sinks (name) values ('other')")
    ids = desk.sink.insert(None, dedupe_key="d", sink="main,other")
    desk.sink.sql("delete from relay.outbox where sink = 'other'")
    desk.settle(desk.claim(), lambda _: Reject("as asked"))
    dead.requeue(desk.database, ids)
    with desk.sink.transaction() as conn:
        assert not cancel(conn, "d")


@pytest.mark.one_case
def test_held_messages_do_not_use_up_the_probes_of_a_destination(desk: Desk) -> None:
    desk.sink.insert(*map(str, range(60)), kind="held")
    free = desk.sink.insert("k")
    desk.settle(desk.claim(), lambda _: Defer("missing", "a queue"))
    desk.hold(kind="held")
    desk.sink.sql("update relay.destinations set retry_at = now()")
    assert desk.flow() == free
    assert desk.sink.count("destinations") == 0


def test_what_a_settle_parks_after_the_release_is_not_drained(desk: Desk) -> None:
    holds.begin(desk.database, Filters(kind="made"), "a reason", None)
    desk.sink.insert("k")
    claim = desk.claim()
    holds.end(desk.database, None)
    desk.settle(claim)
    assert not is_drained(desk.database, ["main"])


@only_ordered
@pytest.mark.system
@pytest.mark.parametrize("postgres", [OLDEST_VERSION], indirect=True, ids=["oldest"])
def test_a_message_that_is_rescheduled_while_its_key_is_unparked_keeps_its_time(desk: Desk) -> None:
    """A cursor holds the statement between its snapshot and its lock."""
    desk.sink.insert("k", dedupe_key="d")
    desk.settle(desk.claim(), fail)
    ((sink, key_hash, digest),) = desk.sink.sql("select sink, key_hash, key_digest from relay.stuck_keys")
    asked = {"sinks": [sink], "hashes": [key_hash], "digests": [digest], "messages": 1}
    with psycopg.connect(desk.sink.url) as relay, relay.cursor("unparking") as cursor:
        cursor.execute(statement("claims/settle/lock_waiting"), asked)
        with desk.sink.transaction() as conn:
            assert reschedule(conn, "d", timedelta(days=1))
        assert [place for _, _, place in cursor] == [None]
