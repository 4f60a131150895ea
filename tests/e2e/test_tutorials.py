"""The examples for Sidekiq, Celery and Kafka, run as their READMEs say."""

import os
import re
from uuid import uuid4

import psycopg
import pytest

from tests.harness.examples import REDIS_URL, Example
from tests.servers.base import wait_until
from tests.servers.postgres import DEFAULT_VERSION, find_programs, new_database
from tests.servers.redis import run_redis
from tests.servers.sidekiq import sidekiq_at

pytestmark = pytest.mark.timeout(300)


@pytest.mark.long
def test_sidekiq_runs_the_due_row_of_a_bridged_table(database_url, tmp_path):
    with run_redis("redis:7.0") as redis, sidekiq_at("8.1", redis.url) as sidekiq, redis.client() as client:
        example = Example("bridge-to-sidekiq", tmp_path, RELAY_DATABASE_URL=database_url, REDIS_URL=redis.url)
        example.env["PATH"] += f"{os.pathsep}{find_programs(DEFAULT_VERSION)}"
        with (sidekiq.root / sidekiq.files.lstrip("/") / "workers.rb").open("a") as workers:
            workers.write((example.folder / "workers.rb").read_text())
        *deliver, show_waiting = example.commands
        with sidekiq.running():
            example.run(*deliver)
            wait_until(lambda: client.llen("receipts") and not client.llen("queue:default"))
        assert client.lrange("receipts", 0, -1) == [b"42"]
    assert example.run(show_waiting) == "[43]\n"


def test_a_worker_runs_the_committed_task(database_url, redis_url, redis_client, tmp_path):
    env = {"RELAY_DATABASE_URL": database_url, "DATABASE_URL": database_url.replace("://", "+psycopg://")}
    example = Example("fastapi-and-flask", tmp_path, {REDIS_URL: redis_url}, **env)
    *deliver, work, _ = example.commands
    example.run(*deliver)
    assert redis_client.llen("celery") == 1
    with example.start(work) as worker:
        wait_until(lambda: "receipt of order" in worker.tail(1000), timeout=90)
        assert re.findall(r"receipt of order (\d+)", worker.tail(1000)) == ["2"]


@pytest.mark.long
def test_the_topic_gets_the_committed_event(database_url, kafka, tmp_path):
    topic = f"orders-{uuid4().hex}"
    addresses = {"localhost:9092": kafka.bootstrap, '"orders"': f'"{topic}"', "sinks.orders": f"sinks.{topic}"}
    example = Example("events-to-kafka", tmp_path, addresses, RELAY_DATABASE_URL=database_url)
    *deliver, consume = example.commands
    example.run(*deliver)
    with example.start(consume) as consumer:
        wait_until(lambda: 'order.paid 42 {"id": 42}' in consumer.tail(1000), timeout=90)

    (record,) = kafka.read(topic)
    assert (record.key, record.value) == (b"42", b'{"id": 42}')
    assert record.headers.keys() == {"message_id", "kind", "created_at"}


@pytest.mark.long
def test_jobs_move_to_kafka_and_a_second_service_replays_them(database_url, postgres, kafka, tmp_path):
    with new_database(postgres) as billing_url:
        addresses = {"localhost:9092": kafka.bootstrap, "shop-": f"shop-{uuid4().hex}-"}
        addresses |= {"postgresql:///shop_orders": database_url, "postgresql:///shop_billing": billing_url}
        example = Example("table-to-kafka", tmp_path, addresses)
        # One shell, because the commands export variables.
        outputs = example.run(*(f"{command} 2>&1; echo '$'" for command in example.commands)).split("$\n")
        with psycopg.connect(database_url) as conn:
            waiting = conn.execute("select sink, kind, count(*) from relay.outbox group by 1, 2").fetchall()
    said = re.findall(r"^\$ .*\n((?:[^$`].*\n)*)", example.readme, re.MULTILINE)
    for command, expected, output in zip(example.commands, said, outputs, strict=False):
        if command.startswith("relay run"):
            assert sorted(output.splitlines()) == sorted(expected.splitlines())
        else:
            wanted, found = (re.sub(r"oldest \S+ old", "oldest", text).splitlines() for text in (expected, output))
            assert set(wanted) <= {line.strip() for line in found}, command
    assert waiting == [("events", "order.review", 8)]
