"""The examples of the tutorials for Celery and Kafka, run as their READMEs say."""

import re
from uuid import uuid4

import pytest

from tests.harness.examples import REDIS_URL, Example
from tests.servers.base import wait_until

pytestmark = [pytest.mark.full, pytest.mark.timeout(300)]


def test_a_worker_runs_the_committed_task(database_url, redis_url, redis_client, tmp_path):
    env = {"RELAY_DATABASE_URL": database_url, "DATABASE_URL": database_url.replace("://", "+psycopg://")}
    example = Example("fastapi-and-flask", tmp_path, {REDIS_URL: redis_url}, **env)
    *deliver, work, _ = example.commands
    example.run(*deliver)
    assert redis_client.llen("celery") == 1
    with example.start(work) as worker:
        wait_until(lambda: "receipt of order" in worker.tail(1000), timeout=90)
        assert re.findall(r"receipt of order (\d+)", worker.tail(1000)) == ["2"]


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
