"""Schedules while a relay of a release, which may know none, runs beside a new one."""

from datetime import datetime, timedelta
from itertools import pairwise

import pytest

from tests.compat.releases import TREE
from tests.compat.test_rollout import deploy
from tests.servers.base import wait_until


@pytest.mark.long
def test_each_tick_is_written_once(release, database_url, tmp_path, redis_url, redis_client):
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "stream": "main"}}
    deployment = deploy(release, database_url, tmp_path, sinks)
    with deployment.relay(release) as old:
        deployment.must(TREE, "migrate")
        deployment.configure(sinks, schedules={"beat": {"cron": "* * * * * *", "kind": "main.beat"}})
        deployment.must(TREE, "apply")
        deployment.configure(sinks)
        if release.schema > 2:  # Its relay goes on, but its commands do not start on a later schema.
            deployment.must(release, "status")
        with deployment.relay(TREE):
            wait_until(lambda: redis_client.xlen("main") >= 5, timeout=60)
        wait_until(lambda: not deployment.count("outbox"), timeout=60)
        assert old.server.running()
    sent = [fields[b"header:relay.tick"].decode() for _, fields in redis_client.xrange("main")]
    ticks = sorted(map(datetime.fromisoformat, sent))
    assert {later - earlier for earlier, later in pairwise(ticks)} == {timedelta(seconds=1)}
