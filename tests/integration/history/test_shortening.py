"""Whatever shortens a history says how many messages will go, and waits for a confirmation."""

from __future__ import annotations

import json

import pytest

from tests.harness.command import Command
from tests.harness.facts import Facts

HISTORY = """
insert into relay.history_batches (sink, claimed_at, delivered_at, worker, bytes, ids, message_ids, kinds, keys,
                                   payloads, bodies, headers, max_attempts, created_ats, transactions)
values (%s, now(), now() - %s::interval, 'w', 0, array(select generate_series(1, %s::int)), '{}', '{}', '{}',
        '{}', '{}', '{}', '{}', '{}', '{}')
"""


def file(history='history = "7d"', name="orders", more=""):
    return f'[sinks.{name}]\ntype = "memory"\n{history}\n{more}\n[[routes]]\nkind = "*"\nsink = "{name}"\n'


@pytest.fixture
def relay(outbox):
    command = Command(outbox.url, outbox.folder)
    outbox.configure({"orders": {"type": "memory", "history": "7d"}}, routes=[{"kind": "*", "sink": "orders"}])
    for sink, age, messages in (("orders", "3 days", 1200), ("orders", "1 hour", 34), ("other", "3 days", 5)):
        outbox.sql(HISTORY, sink, age, messages)
    return command


def retention(outbox):
    return dict(outbox.sql("select name, extract(epoch from history)::int from relay.sinks"))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (file("history = 7"), "7d to 7s ... delete 1,234"),
        (file('history = "6M"'), "7d to 6m ... delete 1,234"),
        (file('history = "1d"'), "delete 1,200 ... 34 earlier"),
        (file('history = "6d"'), "delete 0 ... 1,234 earlier"),
        (file(""), "(7d) ends ... delete 1,234"),
        (file(name="renamed"), "new name ... delete 1,234"),
    ],
    ids=["7", "6M", "1d", "6d", "removed", "renamed"],
)
def test_without_an_answer_nothing_is_changed(relay, outbox, text, said):
    relay.configure(text)
    done = relay.run("apply")
    assert (done.returncode, retention(outbox)) == (1, {"orders": 7 * 86400})
    assert done.stderr == Facts(said)


@pytest.mark.parametrize(
    ("written", "readings"),
    [
        ("7", '"7" means 7 seconds (write 7s), not 7 days (write 7d)'),
        ('"6M"', '"6M" means 6 minutes (write 6m), not 6 months (write 180d)'),
    ],
    ids=["7", "6M"],
)
def test_both_readings_are_named_once(relay, written, readings):
    relay.configure(file(f"history = {written}"))
    assert relay.run("apply").stderr.count(f"sinks.orders.history: {readings}") == 1


def test_a_dry_run_counts_and_a_yes_applies(relay, outbox):
    relay.configure(file('history = "1d"'))
    (loss,) = relay.json("apply", "--dry-run")["history_losses"]
    assert (loss["sink"], loss["kept"], loss["messages"], loss["new_seconds"]) == ("orders", 1234, 1200, 86400)
    relay("apply", stdin="y\n")
    assert retention(outbox) == {"orders": 86400}
    relay.configure(file('history = "30m"'))
    done = relay.run("apply", "--yes", "--json")
    assert "will delete 1,234 delivered messages" in done.stderr, "a script is told too"
    assert (json.loads(done.stdout)["history_losses"][0]["messages"], retention(outbox)) == (1234, {"orders": 1800})


def test_keep_history_applies_all_the_rest(relay, outbox):
    relay.configure(file("history = 7", more="max_attempts = 3"))
    assert "keeps its history of 7d" in relay.run("apply", "--keep-history").stderr
    assert outbox.sql("select max_attempts, history::text from relay.sinks") == [(3, "168:00:00")]
    relay.configure(file('history = "1d"', name="renamed"))
    relay("apply", "--keep-history", "--yes")
    assert retention(outbox) == {"orders": 7 * 86400, "renamed": 86400}
    assert outbox.sql("select sink from relay.routes") == [("renamed",)]


def test_a_longer_history_or_an_empty_one_needs_no_answer(relay, outbox):
    relay.configure(file('history = "30d"'))
    assert relay.run("apply").stderr == ""
    outbox.sql("delete from relay.history_batches where sink = 'orders'")
    relay.configure(file('history = "1d"'))
    assert "shrinks from 30d to 1d; it is empty" in relay.run("apply").stderr
    assert retention(outbox) == {"orders": 86400}


def test_a_relay_with_another_file_deletes_nothing(relay, outbox):
    relay.configure(file("history = 7"))
    relay("run", "--drain")
    assert outbox.count("sink = 'orders'", table="history") == 1234
