"""A rollback puts back no job that a broker may have, also where no fence can tell."""

from __future__ import annotations

import json

import psycopg
import pytest

from tests.harness.cutover import Cutover
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until
from tests.servers.sqs_answers import Cut, Fault
from tests.servers.sqs_stub import SqsStub

pytestmark = pytest.mark.full


def test_sqs_call_without_an_answer(outbox: Outbox, sqs_stub: SqsStub) -> None:
    """Jobs of a queue that refused them go back; those whose answer was lost only by force."""
    sqs_stub.on_send = lambda call: Cut(taken=True) if call.queue == "Lost" else Fault("AccessDenied", 403)
    cutover = Cutover(outbox, {"type": "sqs", "queue": "{kind}", "client": sqs_stub.client})
    cutover.add(2, "Denied")
    with outbox.relay():
        wait_until(lambda: outbox.count("last_error is not null") == 2)
        cutover.add(1, "Lost")
        wait_until(lambda: sqs_stub.bodies("Lost"))
        assert "--force puts back" in cutover("rollback", "--yes")
        assert cutover.native() == [1, 2]
        cutover("rollback", "--yes", "--force")
    assert (cutover.native(), outbox.count()) == ([1, 2, 3], 0)


def test_any_sink_that_does_not_know(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {})
    outbox.broker.script(later="unknown")
    cutover.add(50)
    with outbox.relay():
        wait_until(outbox.broker.deliveries)
        cutover("rollback", "--yes")
    sent = {json.loads(one.data)[0] for one in outbox.broker.deliveries()}
    assert sorted([*sent, *cutover.native()]) == list(range(1, 51))


def test_failed_rollback_does_not_leave_the_sink_halted(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {})
    outbox.broker.script(open="unavailable")
    cutover.add(3)
    with outbox.relay():
        wait_until(lambda: not cutover.native())
        outbox.sql("create function swallow() returns trigger language plpgsql as 'begin return null; end'")
        outbox.sql("create trigger swallow before insert on jobs for each row execute function swallow()")
        assert "is in the way" in cutover("rollback", "--yes", code=1)
        outbox.broker.script()
        outbox.wait_until_empty()
    assert len(outbox.broker.deliveries()) == 3


def test_keys_that_were_stuck_do_not_wait_after_the_next_start(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {"order": "key"})
    outbox.broker.script(kinds={"Send": {"do": "retry", "after": 3600}})
    cutover.add(9)
    with outbox.relay():
        wait_until(lambda: outbox.count("run_at = 'infinity'") == 9)
        assert "9 jobs went back" in cutover("rollback", "--yes")
        outbox.broker.script()
        cutover("set", "100")
        wait_until(lambda: len(outbox.broker.deliveries()) == 9)


def test_pause_works_while_the_native_table_is_locked(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {})
    with psycopg.connect(outbox.url) as migration:
        migration.execute("lock table jobs")
        assert "the log has no figures" in cutover("pause")
    assert outbox.count("share = 0", table="cutovers") == 1
