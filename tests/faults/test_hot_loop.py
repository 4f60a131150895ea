"""Failing messages and empty tables do not make the relay spin.

A busy machine makes the time between two tries longer, never shorter: so the tests ask for at least so much.
"""

from __future__ import annotations

import time
from itertools import pairwise

import psycopg

from tests.harness.outbox import Outbox
from tests.servers.base import wait_until
from tests.servers.postgres import with_database

AT_START, IDLE_PER_S = 120, 20
"""The most transactions of a relay's start, and of each idle second: about twice the usual numbers."""


def transactions(outbox: Outbox) -> int:
    """How many transactions the database has seen, as far as its statistics have them."""
    number: int = outbox.sql(
        "select xact_commit + xact_rollback from pg_stat_database where datname = current_database()"
    )[0][0]
    return number


def tried(outbox: Outbox, id: int) -> list[float]:
    """When this message was in a call, in seconds since 1970."""
    return [call.at for call in outbox.broker.calls() if id in call.ids]


def gaps(times: list[float]) -> list[float]:
    return [later - earlier for earlier, later in pairwise(times)]


def test_a_full_batch_of_failures_follows_its_backoff(outbox: Outbox) -> None:
    outbox.configure(batch_messages=10, backoff={"base": "1s", "max": "1m"})
    outbox.broker.script(kinds={"bad": "retry"})
    with outbox.relay():
        bad = outbox.insert(10, kind="bad")
        wait_until(lambda: min(outbox.broker.tries()[id] for id in bad) >= 2)
        good = outbox.insert(5)
        asked = len(outbox.broker.calls())
        wait_until(lambda: set(outbox.broker.copies()) == set(good))
        # Retries that are due may fill most of a batch, so the good messages need not share a call.
        took = [number for number, call in enumerate(outbox.broker.calls()) if set(good) & set(call.ids)]
        assert max(took) < asked + 5, "they came behind those that fail"
        wait_until(lambda: min(outbox.broker.tries()[id] for id in bad) >= 4, timeout=30)
    # Full jitter from 1, 2 and 4 s: 3.5 s on average, and ten times as much for ten messages.
    waited = [sum(gaps(tried(outbox, id)[:4])) for id in bad]
    assert sum(waited) > 15, waited


def test_an_idle_relay_does_not_spin(outbox: Outbox) -> None:
    """Its transactions come from timers, so a number of them takes a time that no machine can shorten."""
    outbox.configure()
    database = outbox.url.rpartition("/")[2]
    # From another database, so that looking adds no transactions.
    with psycopg.connect(with_database(outbox.url, "postgres"), autocommit=True) as conn:

        def so_far() -> int:
            counted = "select xact_commit + xact_rollback from pg_stat_database where datname = %s"
            return conn.execute(counted, [database]).fetchall()[0][0]

        before, began = so_far(), time.monotonic()
        with outbox.relay():
            wait_until(lambda: so_far() - before > AT_START + IDLE_PER_S, timeout=100, interval=0.1)
            count, seconds = so_far() - before, time.monotonic() - began
    print(count, seconds)
    assert count < AT_START + IDLE_PER_S * seconds


def test_a_broker_that_holds_everything_is_asked_more_and_more_rarely(outbox: Outbox) -> None:
    outbox.configure(batch_messages=10)
    outbox.broker.script(kinds={"made": "hold"})
    with outbox.relay():
        oldest, *_ = outbox.insert(30)
        wait_until(lambda: len(tried(outbox, oldest)) >= 5, timeout=30)
        asked = tried(outbox, oldest)
        assert len(outbox.broker.calls()) <= 2 * len(tried(outbox, oldest)), "one search follows each probe"
        wait_until(lambda: outbox.count("attempts = 0") == 30)
    # Probes after 0.25, 0.5, 1, 2 s, with jitter down to the half.
    assert all(gap > least for gap, least in zip(gaps(asked), (0.12, 0.24, 0.49, 0.99), strict=False)), asked


def test_one_missing_destination_is_asked_more_and_more_rarely_while_others_flow(outbox: Outbox) -> None:
    outbox.configure(batch_messages=50)
    outbox.broker.script(kinds={"lost": {"do": "hold", "destination": "nowhere"}})
    with outbox.relay() as relay:
        held = outbox.insert(20, kind="lost")
        # Each probe has the oldest and the newest message. One more follows alone.
        while len(probes := [call.at for call in outbox.broker.calls() if {held[0], held[-1]} <= {*call.ids}]) < 4:
            outbox.insert(2)
            wait_until(lambda: outbox.count("kind = 'made'") == 0, what="the others being delivered")
        wait_until(lambda: outbox.count("attempts = 0") == 20)
        # After 1, 2, 4 s, with jitter down to the half.
        assert all(gap > least for gap, least in zip(gaps(probes), (0.49, 0.99, 1.99), strict=False)), probes
        assert [event["name"] for event in relay.events("destination_unavailable")] == ["nowhere"]
        outbox.broker.script()
        outbox.wait_until_empty()
