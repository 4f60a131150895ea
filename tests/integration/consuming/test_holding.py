"""What looks like an outage holds back no job that would succeed. Redis stands for all brokers."""

import pytest

from tests.harness.consuming import FOR_EVER, Shop, new_broker, numbered
from tests.servers.base import wait_until

SMALL = {"batch_messages": 50, "concurrency": 4}
"""A consumer then has memory for 100 jobs."""


@pytest.fixture
def shop(request, outbox):
    return lambda **keys: Shop(outbox, new_broker(request, "redis"), **SMALL | keys)


def test_a_rare_kind_goes_on_between_many_jobs_of_a_deferred_one(shop, outbox):
    shop = shop()
    for number in range(30):
        shop.write_all(numbered(30, 100, defers=True), kind="down")
        shop.write_all([{"n": number}], kind="up")
    with outbox.relay() as relay:
        shop.wait_for(30)
        assert [event["kind"] for event in relay.events("jobs_held_back")] == ["down"]
        shop.touch("mended")
        shop.wait_for(930)


def test_a_backlog_without_a_handler_holds_up_nothing(shop, outbox):
    shop = shop(handlers={"known": "tests.harness.consuming:handle"})
    shop.write_all(numbered(600), kind="unknown")
    shop.write_all(numbered(1), kind="known")
    with outbox.relay() as relay:
        shop.wait_for(1)
        assert relay.events("jobs_held_back") == []


def test_retries_that_succeed_show_that_there_is_no_outage(shop, outbox):
    shop = shop()
    shop.write_all(numbered(600, fails=1))
    with outbox.relay():
        shop.wait_for(600)


def test_blocked_keys_hold_up_nothing_even_after_failures_have_used_up_the_allowance(shop, outbox):
    shop = shop(ordered=True, after_dead="block", max_attempts=1)
    shop.write_all([job | {"key": f"k{job['n'] % 20}"} for job in numbered(600, fails=FOR_EVER)])
    shop.write({"n": 600}, key="free")
    with outbox.relay():
        shop.wait_for(1)
        wait_until(lambda: outbox.count("sink = 'billing'") == 580)
    assert len(shop.notes("begun")) == 21


def test_a_few_keys_with_quick_jobs_stay_in_the_broker(shop, outbox):
    shop = shop(ordered=True)
    shop.write_all([job | {"key": f"k{job['n'] % 2}"} for job in numbered(1000)])
    shop.send()
    with outbox.relay():
        shop.wait_for(1000)
    # On a busy machine even these jobs may look slow for a moment.
    assert sum(note["has_row"] for note in shop.notes("begun")) < 500


def test_keys_with_distant_retries_do_not_stop_the_others_for_good(shop, outbox):
    shop = shop(ordered=True, backoff={"base": "1h", "max": "1h"})
    shop.write_all([job | {"key": f"k{job['n'] % 20}"} for job in numbered(150, fails=1)])
    shop.write({"n": 150}, key="free")
    with outbox.relay():
        shop.wait_for(1)
