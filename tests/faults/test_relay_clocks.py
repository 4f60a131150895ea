"""A relay whose clock is ten minutes wrong: due times, leases and backoffs go by the database's."""

from __future__ import annotations

import time

import pytest

from tests.harness.faketime import faketime
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until


@pytest.mark.parametrize("order", ["none", "key"])
@pytest.mark.parametrize("offset_s", [600, -600])
@pytest.mark.one_case
def test_a_relay_with_a_wrong_clock(outbox: Outbox, offset_s: int, order: str) -> None:
    outbox.configure(order=order, lease="5s", backoff={"base": "60s", "max": "60s"})
    outbox.environment |= {
        "LD_PRELOAD": faketime(),
        "FAKETIME": f"{offset_s:+d}s",
        # No machine's steady clock is wrong; and how long to wait is told by it.
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    outbox.broker.script(kinds={"bad": "retry"})
    with outbox.relay(timeout=40):
        began = time.time()
        outbox.insert_timed()
        outbox.insert_timed(2.0)
        wait_until(lambda: len(outbox.broker.deliveries()) == 2)
        at_once, later = outbox.broker.deliveries()
        assert began <= at_once.at - offset_s <= time.time(), "the relay's clock is wrong"
        # Neither is late by the offset, or the wait for them would have failed.
        assert later.late - offset_s > -0.1

        ((before,),) = outbox.sql("select now()")
        outbox.insert(kind="bad", key="k")
        wait_until(lambda: outbox.count("run_at is not null") == 1)
        when, table = ("run_at", "outbox") if order == "none" else ("retry_at", "stuck_keys")
        assert outbox.count(f"{when} between %s and clock_timestamp() + '60s'", before, table=table) == 1

        # Computing, as under this library a short sleep of Python's is an error.
        outbox.broker.script(burn=4.0)
        outbox.insert()
        wait_until(lambda: outbox.count(table="claims") == 1)
        ((first,),) = outbox.sql("select locked_until from relay.claims")
        assert first > before
        renewed = "locked_until > %s and locked_until <= clock_timestamp() + '5s'"
        wait_until(lambda: outbox.count(renewed, first, table="claims") == 1, what="a renewal by one lease")
        wait_until(lambda: len(outbox.broker.deliveries()) == 3)
