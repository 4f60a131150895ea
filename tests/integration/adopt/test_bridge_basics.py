"""A bridge from an application's table to Sidekiq's queue and to Kafka."""

import json
import re
from contextlib import closing

import pytest

from relay.adopt.testing.mover import SteppedMover
from relay.config.load import load
from relay.database.connection import Database
from tests.contract.entries.conftest import ADOPTION, Entry
from tests.harness.redis_sinks import jobs
from tests.servers.base import wait_until

UNSENT = "select id from events where published_at is null order by id"
SIDEKIQ = {"type": "sidekiq", "queue": "default", "retry": True, "active_job": False}
NEVER_SETTLES = """
import threading
from relay.claims.queue import Queue
Queue.decide = lambda *_: threading.Event().wait()
"""


@pytest.fixture
def table(outbox):
    return Entry(outbox, "adoption")


def test_rows_become_sidekiq_jobs_once_although_the_relay_is_killed(outbox, table, redis_url, redis_client):
    table.configure({"main": SIDEKIQ | {"url": redis_url}}, order="none", batch_messages=10)
    outbox.sql("insert into events (kind, payload) select 'MailJob', json_build_array(n) from generate_series(1, 50) n")
    outbox.patch_relays(NEVER_SETTLES)
    with outbox.relay() as relay:
        wait_until(lambda: jobs(redis_client))
        relay.kill()
    assert outbox.count() == 50, "the database does not know which jobs were sent"
    del outbox.environment["PYTHONPATH"]
    outbox.expire_claims()
    with outbox.relay():
        outbox.wait_until_empty()
    queued = sorted((job["class"], job["args"]) for job in jobs(redis_client))
    assert queued == [("MailJob", [number]) for number in range(1, 51)]
    assert outbox.sql(UNSENT) == []


def test_json_in_a_text_column_does_not_arrive_as_a_string(outbox, table, redis_url, redis_client):
    outbox.sql("alter table events alter payload drop default, alter payload type text")
    table.configure({"main": SIDEKIQ | {"url": redis_url}}, order="none")
    outbox.sql("insert into events (kind, payload) values ('MailJob', '[1, 2]')")
    outbox.run_relay("run", "--drain")
    assert [job["args"] for job in jobs(redis_client)] == [[1, 2]]


@pytest.mark.system
def test_the_status_and_the_doctor_call_it_a_bridge(outbox, table):
    table.configure()
    table.write(3)
    with outbox.relay():
        wait_until(lambda: "bridge events: 3 rows moved" in outbox.run_relay("status").stdout, timeout=60)
        outbox.sql("alter table events rename payload to renamed")
        wait_until(lambda: 'bridge "events" moves no' in outbox.run_relay("status", "--check").stderr, timeout=60)
        screens = [outbox.run_relay(*command.split()) for command in ("status --check", "doctor")]
    for screen in screens:
        assert 'bridge "events"' in screen.stdout
        assert not re.search(r"\badoption\b|cut-?over", screen.stdout + screen.stderr, re.IGNORECASE)


def test_old_and_new_rows_reach_kafka_in_the_order_of_each_key(outbox, table, kafka):
    topic = kafka.new_topic(partitions=3)
    table.configure({"main": {"type": "kafka", "topic": topic, "client": kafka.client}}, batch_messages=20)

    def records():
        return [(record.key.decode(), json.loads(record.value)) for record in kafka.read(topic)]

    table.write(100, keys=5)
    with outbox.relay():
        table.expect("good", arrived=records)
        table.write(100, keys=5)
        table.expect("good", arrived=records)
    assert outbox.sql(UNSENT) == []


def test_rows_that_would_still_wait_after_their_transfer_are_not_sent(outbox, table):
    """Every poll would send them again."""
    outbox.sql("drop trigger relay_wake on events")
    done = {"published_at": {"sql": "case when id = 1 then now() end"}}
    outbox.configure(adopt={"events": ADOPTION | {"done": done}})
    with closing(Database(outbox.url, brief=True)) as database:
        mover = SteppedMover(load(None, outbox.environment).adopt["events"], database, wait=bool)
        table.write(1)
        mover.round()
        assert (outbox.count(), mover.trouble) == (1, None)
        table.write(2)
        for _ in range(3):
            mover.round()
    assert (outbox.count(), outbox.sql(UNSENT)) == (1, [(2,), (3,)])
    assert mover.trouble is not None
