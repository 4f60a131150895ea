"""PostgreSQL itself crashes: what a relay relies on after that was on disk, whatever the database's settings."""

from __future__ import annotations

import signal
from collections import Counter
from pathlib import Path
from typing import Any

from tests.harness.outbox import SHORT_LEASE, Outbox
from tests.harness.scripted import ScriptedBroker
from tests.integration.adopt import procrastinate
from tests.servers.base import wait_until
from tests.servers.postgres import migrate, new_cluster
from tests.servers.redis import run_redis

LAZY: dict[str, str | int] = {"synchronous_commit": "off", "wal_writer_delay": "10s", "wal_writer_flush_after": "1GB"}
"""Commits reach the disk as late as they can, so that a crash loses the most."""
MESSAGES = 9000
AS_A_CRASH = signal.SIGQUIT
"""Nothing more is written. After SIGKILL, sessions that live on could keep the next start from its memory."""


def test_a_crash_makes_no_copies_where_commits_are_not_waited_for(tmp_path: Path) -> None:
    """A claim that a crash has undone leaves nobody who would ask the fence about it. So it is with every commit that
    says what was sent: a settle, a token that is kept."""
    (tmp_path / "broker").mkdir()
    with run_redis() as redis, new_cluster() as cluster:
        with cluster.run(**LAZY) as server:
            migrate(cluster.url())
            outbox = Outbox(cluster.url(), tmp_path, ScriptedBroker(tmp_path / "broker"))
            outbox.configure({"main": {"type": "redis-stream", "url": redis.url, "stream": "s"}}, lease=SHORT_LEASE)
            outbox.sql(
                "begin; set local synchronous_commit = on; insert into relay.outbox (kind, payload)"
                f" select 'made', '{{}}' from generate_series(1, {MESSAGES}); commit"
            )
            with outbox.relay() as relay:
                wait_until(lambda: redis.client().xlen("s") > MESSAGES / 4, interval=0.01)
                server.stop(AS_A_CRASH)
                wait_until(lambda: not relay.ready())
                with cluster.run(**LAZY):
                    wait_until(relay.ready, timeout=30)
                    outbox.wait_until_empty(timeout=60)
        entries: Any = redis.client().xrange("s")
        copies = Counter(fields[b"message_id"] for _, fields in entries)
    assert len(copies) == MESSAGES
    assert set(copies.values()) == {1}


def test_a_job_that_was_sent_is_not_in_its_table_again_after_a_crash(tmp_path: Path) -> None:
    """A move does not wait for the disk; the claim behind it does."""
    (tmp_path / "broker").mkdir()
    with run_redis() as redis, new_cluster() as cluster:
        with cluster.run(**LAZY) as server:
            migrate(cluster.url())
            procrastinate.create(cluster.url())
            outbox = Outbox(cluster.url(), tmp_path, ScriptedBroker(tmp_path / "broker"))
            outbox.configure(
                {"main": {"type": "redis-stream", "url": redis.url, "stream": "s"}},
                adopt={"jobs": {"library": "procrastinate", "sink": "main", "batch_messages": 10}},
            )
            outbox.sql(
                "begin; set local synchronous_commit = on; insert into procrastinate_jobs (queue_name, task_name)"
                f" select 'default', 'app.send' from generate_series(1, {MESSAGES}); commit"
            )
            with outbox.relay() as relay:
                wait_until(lambda: redis.client().xlen("s") > 100, interval=0.01)
                server.stop(AS_A_CRASH)
                relay.kill()
        with cluster.run(**LAZY):
            native = {str(job) for (job,) in outbox.sql("select id from procrastinate_jobs where status = 'todo'")}
            waiting = {job for (job,) in outbox.sql("select headers ->> 'native_id' from relay.outbox")}
        entries: Any = redis.client().xrange("s")
        sent = {fields[b"header:native_id"].decode() for _, fields in entries}
    assert native.isdisjoint(sent | waiting)
    assert len(native | sent | waiting) == MESSAGES
