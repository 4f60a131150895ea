"""A relay whose jobs cannot be imported is not ready, so that a bad image replaces no good one."""

import json

import pytest

from tests.harness.consuming import Shop, new_broker
from tests.servers.base import wait_until

HANDLER = "def handle(message):\n    pass\n"
executors = pytest.mark.parametrize("executor", ["thread", "process"])


def local(executor, module="shop_jobs"):
    return {"type": "local", "executor": executor, "handlers": {"*": f"{module}:handle"}}


def said(relay):
    found = json.loads(relay.get("readyz"))
    return found["state"], found["sinks"]["billing"]["state"]


def assert_unready_until_mended(outbox, relay, state):
    wait_until(lambda: said(relay) == ("jobs cannot be imported", "unavailable"))
    assert (relay.ready(), relay.metric("relay_ready"), relay.healthy()) == (False, 0, True)
    # The relay keeps trying to import the file, and must not find it empty.
    (outbox.folder / "mended").write_text(HANDLER)
    (outbox.folder / "mended").replace(outbox.folder / "shop_jobs.py")
    wait_until(lambda: said(relay) == ("ready", state))


@pytest.mark.one_case
@executors
def test_a_consumer_is_not_ready_beside_its_healthy_broker(request, outbox, executor):
    Shop(outbox, new_broker(request, "redis"), **local(executor))
    with outbox.relay() as relay:
        assert_unready_until_mended(outbox, relay, "ok")


@pytest.mark.one_case
@pytest.mark.parametrize("is_paused", [True, False])
@pytest.mark.parametrize("executor", ["process", "thread"])
def test_a_sink_of_the_table_is_not_ready_beside_a_healthy_one(outbox, executor, is_paused):
    outbox.configure({"main": {}, "billing": local(executor)})
    (outbox.folder / "shop_jobs.py").write_text("import no_such_library")
    if is_paused:
        outbox.sql("update relay.sinks set paused_at = now(), paused_reason = 'a test' where name = 'billing'")
    with outbox.relay() as relay:
        assert_unready_until_mended(outbox, relay, "paused" if is_paused else "ok")


@pytest.mark.long
@executors
def test_a_relay_that_waits_for_one_with_other_handlers_is_not_ready(outbox, executor):
    (outbox.folder / "old_jobs.py").write_text(HANDLER)
    outbox.configure({"main": {}, "billing": local(executor, "old_jobs")})
    with outbox.relay():
        outbox.configure({"main": {}, "billing": local(executor)})
        with outbox.relay() as new:
            assert_unready_until_mended(outbox, new, "waiting")


def test_a_relay_is_not_ready_while_it_imports(outbox):
    outbox.configure({"main": {}, "billing": local("thread")})
    waiting = "import os, time\nopen('begun', 'w').close()\nwhile not os.path.exists('go'):\n    time.sleep(0.01)\n"
    (outbox.folder / "shop_jobs.py").write_text(waiting + HANDLER)
    with outbox.relay(wait=False) as relay:
        outbox.insert()
        outbox.wait_until_empty()
        wait_until((outbox.folder / "begun").exists)
        assert said(relay)[0] == "starting"
        (outbox.folder / "go").touch()
        wait_until(relay.ready)
