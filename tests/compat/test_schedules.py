"""Schedules while a relay of a release runs beside a new one."""

from datetime import datetime, timedelta
from itertools import pairwise

import pytest

from tests.compat.deployment import deploy
from tests.compat.releases import TREE, side_by_side
from tests.servers.base import wait_until


@pytest.mark.long
@side_by_side
def test_each_tick_is_written_once(release, database_url, tmp_path, redis_url, redis_client):
    # With a stated order, the release's relay keeps serving the sink after the new apply.
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "stream": "main", "order": "none"}}
    deployment = deploy(release, database_url, tmp_path, sinks)
    with deployment.relay(release) as old:
        deployment.must(TREE, "migrate")
        deployment.configure(sinks, schedules={"beat": {"cron": "* * * * * *", "kind": "main.beat"}})
        deployment.must(TREE, "apply")
        deployment.configure(sinks)
        deployment.must(release, "status")
        with deployment.relay(TREE):
            wait_until(lambda: redis_client.xlen("main") >= 5, timeout=60)
        wait_until(lambda: not deployment.count("outbox"), timeout=60)
        assert old.server.running()
    sent = [fields[b"header:relay.tick"].decode() for _, fields in redis_client.xrange("main")]
    ticks = sorted(map(datetime.fromisoformat, sent))
    assert {later - earlier for earlier, later in pairwise(ticks)} == {timedelta(seconds=1)}


@pytest.mark.long
@side_by_side
def test_a_release_neither_ticks_nor_resumes_a_paused_schedule(
    release, database_url, tmp_path, redis_url, redis_client
):
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "stream": "main"}}
    deployment = deploy(release, database_url, tmp_path, sinks)
    deployment.must(TREE, "migrate")
    others = {"beat": {"cron": "TZ=Asia/Tokyo @every 1s", "kind": "main.beat"}}
    deployment.configure(sinks, schedules=others | {"paused": {"cron": "@yearly", "kind": "main.paused"}})
    deployment.must(TREE, "apply")
    deployment.must(TREE, "schedules", "pause", "paused", "--reason", "a test")
    same = {"beat": {"cron": "* * * * * *", "timezone": "Asia/Tokyo", "kind": "main.beat"}}
    deployment.configure(sinks, schedules=same | {"paused": {"cron": "* * * * * *", "kind": "main.paused"}})
    deployment.must(release, "apply")
    with deployment.relay(release):
        wait_until(lambda: redis_client.xlen("main") >= 3, timeout=60)
        deployment.must(release, "status", "--check")
    assert {fields[b"header:relay.schedule"] for _, fields in redis_client.xrange("main")} == {b"beat"}
