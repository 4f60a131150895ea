"""Shadow copies reach the sink apart from real jobs, and change nothing on the native side."""

from __future__ import annotations

import json
import random
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from tests.harness.cutover import Cutover
from tests.harness.outbox import Outbox
from tests.servers.base import wait_until
from tests.servers.kafka import KafkaCluster
from tests.servers.sqs_stub import SqsStub


def copied(outbox: Outbox, sink: dict[str, Any], **keys: Any) -> Cutover:
    """Five jobs, of which native workers have run three before any relay looks."""
    cutover = Cutover(outbox, sink, share=0, **keys)
    cutover("shadow")
    cutover.add(5)
    outbox.sql("delete from jobs where id <= 3")
    cutover.drain()
    report = cutover.verify()
    assert (report["clean"], report["delivered"], cutover.native()) == (True, 5, [4, 5])
    return cutover


def test_stream_and_the_way_on(outbox: Outbox, redis_url: str, redis_client: Any) -> None:
    cutover = copied(outbox, {"type": "redis-stream", "url": redis_url})
    assert [fields[b"header:relay.shadow"] for _, fields in redis_client.xrange("main-shadow")] == [b"apart"] * 5
    assert not redis_client.exists("main")
    assert "shadow jobs --off" in cutover("set", "10", code=1)
    assert "shadow copies are on" in cutover("status")
    cutover("shadow", "--off")
    cutover("set", "100")
    assert "expected a rollout percentage of 0" in cutover("shadow", code=1)
    cutover.add(1)
    cutover.drain()
    assert (redis_client.xlen("main"), redis_client.xlen("main-shadow")) == (3, 5)


def test_sidekiq(outbox: Outbox, redis_url: str, redis_client: Any) -> None:
    copied(outbox, {"type": "sidekiq", "url": redis_url})
    assert redis_client.keys("queue:*") == [b"queue:default-shadow"]
    job = json.loads(redis_client.rpop("queue:default-shadow"))
    assert (job["queue"], job["shadow"], job["args"]) == ("default-shadow", True, [1])


def test_sqs(outbox: Outbox, sqs_stub: SqsStub) -> None:
    copied(outbox, {"type": "sqs", "queue": "orders.fifo", "client": sqs_stub.client})
    assert {call.queue for call in sqs_stub.sends()} == {"orders-shadow.fifo"}


def test_kafka_and_copies_that_cannot_be_sent(outbox: Outbox, kafka: KafkaCluster) -> None:
    topic = kafka.new_topic()
    apart = kafka.new_topic(f"{topic}-shadow")
    cutover = copied(outbox, {"type": "kafka", "client": kafka.client, "topic": topic, "order": "key"})
    assert (len(kafka.read(apart)), kafka.read(topic)) == (5, [])
    kafka.delete_topic(apart)
    cutover.add(3)
    with outbox.relay():
        wait_until(lambda: outbox.count("last_error is not null") == 3)
        assert "discarded unsent: 3" in cutover("shadow", "--off")
        cutover("set", "100")
        wait_until(lambda: len(kafka.read(topic)) == 5)
    assert cutover.verify()["never_sent"] == 0


def test_sink_without_destinations_must_be_asked_for(outbox: Outbox) -> None:
    assert 'set shadow = "marked"' in Cutover(outbox, {}, share=0)("shadow", code=2)
    outbox.sql("delete from relay.cutovers")
    copied(outbox, {}, shadow="marked")


def test_rights_and_rows_that_are_no_jobs(outbox: Outbox, redis_url: str, redis_client: Any) -> None:
    """A producer without rights loses no transaction, and a relay's role is told what the table's owner must run."""
    cutover = Cutover(outbox, {"type": "redis-stream", "url": redis_url}, share=0)
    producer, worker = (f"{role}_{random.getrandbits(40)}" for role in ("producer", "worker"))
    outbox.sql(f"create role {producer} login; create role {worker} login password 'x' in role relay_worker")
    outbox.sql(f"grant select, insert, update, delete on jobs to {producer}, {worker}")
    outbox.environment["RELAY_DATABASE"] = json.dumps({"url": make_conninfo(outbox.url, user=worker, password="x")})
    outbox.sql(cutover("shadow", code=1).partition("again: ")[2])
    (warning,) = (line for line in cutover("shadow").splitlines() if producer in line)
    insert = f"set role {producer}; insert into jobs (kind, payload) values ('Send', '[]')"
    outbox.sql(insert)
    outbox.sql(warning.partition("you run: ")[2])
    forge = "set role {}; insert into relay.shadow_jobs (adoption, source, job) values ('jobs', '{}', '{}')"
    for junk in ("", "(,,,,)", "(x,,,,)", "(,Send,,1,)"):
        outbox.sql(forge.format(producer, "jobs", junk))
    with pytest.raises(psycopg.errors.CheckViolation):
        outbox.sql(forge.format("relay_writer", "jobs", "(7,Send,,1,)"))
    outbox.sql(forge.format("relay_writer", "relay.outbox", "(7,Send,,1,)"))
    outbox.sql(insert)
    cutover.drain()
    assert [fields[b"header:native_id"] for _, fields in redis_client.xrange("main-shadow")] == [b"2"]
    assert cutover.verify()["clean"]
    drop = cutover("shadow", "--off", code=1).partition("again: ")[2]
    assert "its trigger is still there" in cutover("finish", code=3)
    outbox.sql(drop)
    assert "trigger" not in cutover("status")


def test_dead_copies_block_no_real_job(outbox: Outbox) -> None:
    cutover = Cutover(outbox, {"order": "key", "after_dead": "block"}, share=0, shadow="marked")
    outbox.broker.script(kinds={"Send": "reject"})
    cutover("shadow")
    cutover.add(6)
    with outbox.relay():
        wait_until(lambda: outbox.count(table="dead") == 3)
        cutover("shadow", "--off")
        outbox.broker.script()
        cutover("set", "100")
        wait_until(lambda: len(outbox.broker.deliveries()) == 6)
