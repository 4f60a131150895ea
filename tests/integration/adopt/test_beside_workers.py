"""Relays move jobs while Procrastinate's own workers run others: every job is run by one of them, whatever is killed.

What else could go the same way: a relay that is frozen in the middle of a transaction.
"""

from __future__ import annotations

import json
import signal
from pathlib import Path

from tests.harness.outbox import SHORT_LEASE, Outbox
from tests.integration.adopt import procrastinate
from tests.servers.base import wait_until

ADOPT = {"jobs": {"library": "procrastinate", "sink": "main", "batch_messages": 7}}


def test_relays_and_native_workers_run_every_job_once_though_some_are_killed(outbox: Outbox, tmp_path: Path) -> None:
    procrastinate.create(outbox.url)
    outbox.configure(adopt=ADOPT, lease=SHORT_LEASE)
    outbox.broker.script()
    procrastinate.defer(outbox.url, 150)
    with outbox.relay() as killed, outbox.relay(), procrastinate.worker(outbox.url, tmp_path):
        wait_until(outbox.broker.deliveries)
        killed.kill()
        procrastinate.defer(outbox.url, 150, first=151)
        wait_until(lambda: _todo(outbox) == 0)
        outbox.wait_until_empty()
        wait_until(lambda: outbox.sql("select 1 from procrastinate_jobs where status = 'doing'") == [])
    moved = {one.message_id: json.loads(one.data)["number"] for one in outbox.broker.deliveries()}
    assert sorted([*moved.values(), *procrastinate.ran(outbox.url)]) == list(range(1, 301))
    assert outbox.sql("select distinct status::text from procrastinate_jobs") == [("succeeded",)]


def test_relay_that_freezes_in_a_transaction_gives_its_jobs_back(outbox: Outbox) -> None:
    """The server ends its session, and another relay takes them. When it goes on, it moves nothing twice."""
    procrastinate.create(outbox.url)
    outbox.configure(adopt=ADOPT, database={"timeout": "2s"})
    outbox.broker.script()
    procrastinate.defer(outbox.url, 20)
    with outbox.relay() as frozen:
        wait_until(outbox.broker.deliveries)
        frozen.signal(signal.SIGSTOP)
        procrastinate.defer(outbox.url, 20, first=21)
        with outbox.relay():
            wait_until(lambda: _todo(outbox) == 0)
            frozen.signal(signal.SIGCONT)
            outbox.wait_until_empty()
    numbers = {one.message_id: json.loads(one.data)["number"] for one in outbox.broker.deliveries()}
    assert sorted(numbers.values()) == list(range(1, 41))


def test_drain_ends_once_the_table_is_empty(outbox: Outbox) -> None:
    procrastinate.create(outbox.url)
    outbox.configure(adopt={"jobs": {**ADOPT["jobs"], "ahead": 5}})
    outbox.broker.script()
    procrastinate.defer(outbox.url, 30)
    done = outbox.run_relay("run", "--drain")
    assert done.returncode == 0, done.stderr
    assert _todo(outbox) == 0
    assert len(outbox.broker.deliveries()) == 30


def _todo(outbox: Outbox) -> int:
    count: int = outbox.sql("select count(*) from procrastinate_jobs where status = 'todo'")[0][0]
    return count
