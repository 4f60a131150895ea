"""A job starts while any worker of a fleet has a free slot, and each worker needs few connections."""

import os
from collections import Counter
from contextlib import ExitStack

import pytest

from tests.harness.consuming import Broker, Shop, numbered
from tests.servers.base import wait_until

# A relay that stands by finds no job by itself.
ONLY_WHEN_CALLED = """
from relay.process import sleep, watches
sleep.MIN_POLL_INTERVAL_S = sleep.MAX_POLL_INTERVAL_S = watches.STAND_BY_S = 3600.0
"""
SESSIONS = """
select substring(application_name from '[^ ]+$') from pg_stat_activity
 where datname = current_database() and application_name like 'outbox-relay %'
"""


@pytest.mark.parametrize("ordered", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_full_worker_calls_the_next_and_they_stand_by_again_afterwards(outbox, ordered):
    shop = Shop(outbox, Broker("table", {}, None), ordered=ordered, short_lease=True, concurrency=2)
    (outbox.folder / "sitecustomize.py").write_text(ONLY_WHEN_CALLED)
    outbox.environment["PYTHONPATH"] = os.pathsep.join([str(outbox.folder), os.getenv("PYTHONPATH", "")])

    def two_stand_by():
        return outbox.count("sinks -> 'billing' ->> 'watch' = 'stands_by'", table="relays") == 2

    with ExitStack() as relays:
        for _ in range(3):
            relays.enter_context(outbox.relay())
        wait_until(two_stand_by)
        for job in numbered(6, until="go"):
            shop.write(job)
            shop.wait_for(job["n"] + 1, "begun")
        assert list(Counter(note["pid"] for note in shop.notes("begun")).values()) == [2, 2, 2]
        wait_until(
            lambda: outbox.count("locked_until > claimed_at + interval '7 s'", table="claims") == 6, interval=0.2
        )
        # One relay also counts the backlog.
        wait_until(lambda: sorted(Counter(outbox.sql(SESSIONS)).values()) == [3, 3, 4], interval=0.2)
        shop.touch("go")
        shop.wait_until_finished()
        wait_until(two_stand_by, interval=0.2)
