"""How a relay finds work: by notification, by polling, by the clock. How soon is measured by the benchmarks."""

from __future__ import annotations

import psycopg
import pytest

from tests.harness.outbox import Outbox
from tests.servers.base import wait_until

pytestmark = pytest.mark.full


def deliver_one_by_one(outbox: Outbox, count: int) -> None:
    for _ in range(count):
        outbox.insert()
        outbox.wait_until_empty()
    assert len(outbox.broker.deliveries()) == count


def is_idle(outbox: Outbox) -> bool:
    return outbox.count("idle_until > clock_timestamp()", table="relays") == 1


def test_a_notification_alone_wakes_an_idle_relay(outbox: Outbox) -> None:
    outbox.configure()
    outbox.stop_polling()
    with outbox.relay():
        wait_until(lambda: is_idle(outbox))
        deliver_one_by_one(outbox, 10)


def test_polling_alone_finds_each_message(outbox: Outbox) -> None:
    outbox.configure(database={"notify": False})
    with outbox.relay():
        deliver_one_by_one(outbox, 10)
        assert not is_idle(outbox)


def test_writers_notify_only_while_somebody_waits(outbox: Outbox) -> None:
    outbox.configure(database={"notify": False})
    with psycopg.connect(outbox.url, autocommit=True) as ear:
        ear.execute("listen relay")
        with outbox.relay():
            outbox.insert(3)
            outbox.wait_until_empty()
            assert list(ear.notifies(timeout=0.5)) == []
        outbox.configure()
        with outbox.relay():
            wait_until(lambda: is_idle(outbox))
            outbox.insert(2000)
            (notification,) = ear.notifies(timeout=30, stop_after=1)
            assert notification.payload == ""
            outbox.wait_until_empty()
        # It said goodbye.
        list(ear.notifies(timeout=0.5))
        outbox.insert(3)
        assert list(ear.notifies(timeout=0.5)) == []


@pytest.mark.parametrize("notify", [True, False])
def test_a_scheduled_message_wakes_a_worker_and_is_never_early(outbox: Outbox, notify: bool) -> None:
    outbox.configure(database={"notify": notify})
    outbox.stop_polling()
    with outbox.relay():
        for delay in (0.3, 0.8, 1.3, 1.3):
            outbox.insert_timed(delay)
        outbox.insert(1, run_at="9999-12-31")
        wait_until(lambda: len(outbox.broker.deliveries()) == 4)
    late = [delivery.late for delivery in outbox.broker.deliveries()]
    assert min(late) >= -0.005, late
    assert outbox.count() == 1


@pytest.mark.usefixtures("patient")
def test_many_messages_that_are_due_at_once_all_leave(outbox: Outbox) -> None:
    outbox.configure(batch_messages=500)
    with outbox.relay(), outbox.relay():
        outbox.sql(
            "insert into relay.outbox (kind, payload, run_at)"
            " select 'later', '1', now() + interval '1 second' from generate_series(1, 5000)"
        )
        outbox.wait_until_empty(timeout=40)
    copies = outbox.broker.copies()
    assert len(copies) == 5000
    assert set(copies.values()) == {1}
