"""`relay messages hand-over`: scheduled jobs move to the broker, and keep their time."""

import json
from datetime import UTC, datetime

import pytest

AT = datetime(2999, 1, 2, 3, 4, 5, tzinfo=UTC)
WRITE = f"""insert into relay.outbox (kind, payload, run_at, expires_at)
            values ('Later', '[]', '{AT}', null), ('Expires', '[]', '{AT}', '2998-01-01')"""
COMMAND = ("messages", "hand-over", "--sink", "jobs", "--json")


@pytest.mark.parametrize("sink_type", ["celery", "sidekiq"])
def test_job_keeps_its_time(outbox, redis_url, redis_client, sink_type):
    outbox.configure({"jobs": {"type": sink_type, "url": redis_url}})
    outbox.sql(WRITE)
    for option, released in ("--dry-run", 0), ("--yes", 1), ("--yes", 0):
        assert json.loads(outbox.run_relay(*COMMAND, option).stdout)["released"] == released
    outbox.run_relay("run", "--drain")
    assert outbox.sql("select kind from relay.outbox") == [("Expires",)]
    if sink_type == "celery":
        assert [json.loads(task)["headers"]["eta"] for task in redis_client.lrange("celery", 0, -1)] == [AT.isoformat()]
    else:
        assert [at for _, at in redis_client.zrange("schedule", 0, -1, withscores=True)] == [AT.timestamp()]


def test_sink_whose_consumers_would_not_wait_is_refused(outbox, redis_url):
    outbox.configure({"jobs": {"type": "redis-stream", "url": redis_url}})
    outbox.sql(WRITE)
    assert outbox.run_relay(*COMMAND, "--yes").returncode == 2
    assert outbox.sql("select distinct run_at from relay.outbox") == [(AT,)]
