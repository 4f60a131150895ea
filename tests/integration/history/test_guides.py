"""The commands that the guides give for an incident, run as they are printed."""

import re
import shlex
from datetime import timedelta

import pytest

from relay.commands.docs import find_text
from sinks import memory
from sinks.base import Defer, Reject, Retry

WHY = "guides/ordering#why-is-a-key-waiting"


def commands(section, values=None):
    text = find_text(section)
    for example, value in (values or {}).items():
        text = text.replace(example, str(value))
    return [shlex.split(line, comments=True) for line in re.findall(r"^\$ relay (.*)", text, re.MULTILINE)]


@pytest.fixture
def ids(site):
    """Two pending messages of the key 42, in the sink `orders`."""
    orders = {"type": "memory", "order": "key", "after_dead": "block", "history": "7d"}
    site.configure(orders=orders)
    yield site.outbox.insert(2, "order.paid", key="42", sink="orders")
    memory.forget("orders")


def fail_once(site, outcome):
    memory.intercept("orders", lambda _: outcome)
    with site.engine("orders") as engine:
        engine.run_once()
    memory.intercept("orders", None)


def delivered(site):
    """The ids that a whole relay has delivered, once it has nothing more to send."""
    done = site.outbox.run_relay("run", "--drain")
    assert done.returncode == 0, done.stderr
    return [id for (ids,) in site.outbox.sql("select ids from relay.history_batches order by batch") for id in ids]


@pytest.mark.parametrize(
    "outcome", [Retry("timeout"), Reject("timeout"), Defer("timeout", "topic")], ids=["stuck", "blocked", "unavailable"]
)
def test_why_a_key_waits(site, ids, outcome):
    fail_once(site, outcome)
    keys, pending, trace = (site.run(*command) for command in commands(WHY))
    assert re.search(r"orders +42 .*timeout", keys)
    assert "order.paid" in pending
    assert "timeout" in trace


def test_a_held_key_is_listed_too(site, ids):
    site.run("hold", "--key", "42", "--reason", "wrong tax rate")
    site.deliver("orders")
    assert re.search(r"orders +42 .*hold", site.run(*commands(WHY)[0]))


@pytest.mark.parametrize("send_dead", [True, False])
def test_a_blocked_key_continues(site, ids, send_dead):
    fail_once(site, Reject("timeout"))
    requeue, release = commands("guides/ordering#blocked-keys-and-head-of-line-blocking", {"5120": ids[0]})
    site.run(*([*requeue, "--yes"] if send_dead else release))
    assert delivered(site) == (ids if send_dead else ids[1:])


def test_a_dead_message_is_found_and_retried(site, ids):
    fail_once(site, Reject("timeout"))
    listed, shown = commands("guides/dead-messages#why-is-a-message-dead", {"5120": ids[0]})
    assert "timeout" in site.run(*listed)
    assert "timeout" in site.run(*shown)
    one, count, _ = commands("guides/dead-messages#retry-dead-messages", {"5120": ids[0]})
    assert site.json(*count)["matched"] == 1
    site.run(*one, "--yes")
    assert delivered(site) == ids


def test_a_day_is_replayed(site, ids):
    section = "guides/history-and-replay#replay-a-day-or-an-hour"
    assert delivered(site) == ids
    assert [site.json(*command, "--dry-run")["matched"] for command in commands(section)] == [0, 0, 0, 2]
    [(day,)] = site.outbox.sql("select distinct (delivered_at at time zone 'UTC')::date from relay.history")
    replay = commands(section, {"2026-01-28": day + timedelta(days=1), "2026-01-27": day})[1]
    site.run(*replay, "--yes")
    assert len(delivered(site)) == 4
