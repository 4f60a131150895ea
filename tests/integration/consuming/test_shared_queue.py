"""Two services read one SQS queue, each with a configuration of its own and its own `kinds`."""

import json
from dataclasses import replace

import pytest

from sinks.base import SHADOW
from tests.harness.consuming import Shop, new_broker
from tests.harness.outbox import LONG_LEASE


def services(request, outbox, *, ordered):
    """Return the shop, and the relays of `billing` and of `mail`, whose files do not name each other."""
    shop = Shop(outbox, new_broker(request, "sqs", ordered=ordered), ordered=ordered, consume={"kinds": "order.*"})
    own = {
        "billing": shop.sinks["billing"] | {"lease": LONG_LEASE},
        "mail": shop.local | {"lease": LONG_LEASE, "consume": {"sink": "orders", "kinds": "mail.*"}},
    }
    # One database keeps the failures of both, so it must know both sinks.
    replace(outbox).configure(shop.sinks | {"mail": shop.local})
    files = [json.dumps({"orders": shop.sinks["orders"], name: keys}) for name, keys in own.items()]
    return shop, *(replace(outbox, environment=outbox.environment | {"RELAY_SINKS": file}) for file in files)


@pytest.mark.one_case
@pytest.mark.parametrize("ordered", [False, True], ids=["standard", "fifo"])
def test_a_service_leaves_the_jobs_of_the_other_in_the_queue(request, outbox, ordered):
    shop, billing, mail = services(request, outbox, ordered=ordered)
    for n in range(12):
        shop.write({"n": n}, kind="mail.sent" if n % 2 else "order.made", key=f"k{n % 3}")
    shop.write({"n": 99}, kind="mail.sent", key="k0", headers=json.dumps({SHADOW: True}))
    shop.send()

    drained = billing.run_relay("run", "--sink", "billing", "--drain")
    assert (drained.returncode, sorted(shop.numbers()), shop.lag()) == (0, [0, 2, 4, 6, 8, 10], 6)
    assert drained.stderr.count('"messages_passed_over"') == 1

    assert mail.run_relay("run", "--sink", "mail", "--drain").returncode == 0
    assert (sorted(shop.numbers("begun")), shop.lag(), outbox.count(table="dead")) == (list(range(12)), 0, 0)
    if ordered:
        assert [shop.numbers(key=f"k{key}") for key in range(3)] == [[0, 6, 3, 9], [4, 10, 1, 7], [2, 8, 5, 11]]


def test_a_job_that_was_passed_over_often_is_no_suspect_and_uses_no_attempt(request, outbox, elasticmq):
    shop, billing, _ = services(request, outbox, ordered=False)
    shop.write({"n": 0}, max_attempts=1)
    shop.send()
    client = elasticmq.boto()
    for _ in range(5):
        found = client.receive_message(QueueUrl=shop.broker.sink["queue"], VisibilityTimeout=0, WaitTimeSeconds=20)
        assert found["Messages"]
    drained = billing.run_relay("run", "--sink", "billing", "--drain")
    assert (drained.returncode, "suspects_stored" in drained.stderr) == (0, False)
    assert [note["attempts"] for note in shop.notes()] == [1]


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("ordered", [False, True], ids=["standard", "fifo"])
def test_while_both_run_each_job_runs_once_in_the_service_that_wants_it(request, outbox, ordered):
    shop, billing, mail = services(request, outbox, ordered=ordered)
    with billing.relay("--sink", "billing") as first, mail.relay("--sink", "mail") as second:
        for n in range(200):
            shop.write({"n": n}, kind="mail.sent" if n % 2 else "order.made", key=f"k{n % 25}")
        shop.send()
        shop.wait_for(200, timeout=500)
        shop.wait_until_finished()
        assert first.events("suspects_stored") + second.events("suspects_stored") == []
    assert sorted(shop.numbers("begun")) == list(range(200))
    assert {(note["kind"], note["pid"]) for note in shop.notes()} == {
        ("order.made", first.pid),
        ("mail.sent", second.pid),
    }
    for first_of_key in range(50) if ordered else ():
        assert [n for n in shop.numbers() if n % 50 == first_of_key] == list(range(first_of_key, 200, 50))
