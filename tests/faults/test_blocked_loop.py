"""An async job that blocks the event loop is named and stopped. The other async jobs lose no attempt."""

import json

import pytest

from tests.harness.consuming import Shop, new_broker, numbered
from tests.harness.disturbing_jobs import HANDLERS
from tests.servers.base import wait_until


@pytest.fixture
def shop(request, outbox):
    return Shop(outbox, new_broker(request, "table"), handlers=HANDLERS, timeout="1500ms", max_attempts=1, lease="1m")


def write(shop, how):
    shop.write({"how": how}, kind="blocks")
    shop.write_all(numbered(5), kind="waits")


@pytest.mark.long
@pytest.mark.parametrize(("how", "dead"), [("sleeps", []), ("in a task", [("blocks",)])], ids=["sleeps", "in a task"])
def test_the_culprit_is_named_and_no_other_job_loses_an_attempt(shop, outbox, how, dead):
    """The job that waits for a task times out. The one that sleeps returns afterwards, and is done, though late."""
    write(shop, how)
    with outbox.relay() as relay:
        shop.wait_until_finished()
        (event,) = relay.events("event_loop_blocked")
    assert (event["kind"], "disturbing_jobs.py:" in event["place"]) == ("blocks", True)
    assert (outbox.sql("select kind from relay.dead"), len(shop.notes())) == (dead, 5)


@pytest.mark.long
def test_a_call_that_keeps_the_gil_costs_the_others_no_attempt(shop, outbox):
    write(shop, "keeps the GIL")
    with outbox.relay():
        shop.wait_until_finished()
    assert (outbox.count("kind = 'waits'", table="dead"), len(shop.notes())) == (0, 5)


def test_a_task_that_an_ended_job_has_left_fails_livez_if_it_blocks(shop, outbox):
    outbox.environment["RELAY_HTTP__STUCK_AFTER"] = "1s"
    write(shop, "leaves a task")
    with outbox.relay() as relay:
        wait_until(lambda: "async handlers" in json.loads(relay.get("livez"))["stuck"], what="/livez failing")
        wait_until(lambda: relay.events("event_loop_blocked"), what="the log line")
        assert [event["kind"] for event in relay.events("event_loop_blocked")] == ["blocks"]
        shop.touch("mended")
        shop.wait_until_finished()
        wait_until(relay.healthy, what="/livez passing")
    assert outbox.count(table="dead") == 0
