"""A moved job keeps its limit of attempts: real consumers give it the runs that it has left, and no more."""

import json

import psycopg
import pytest

from tests.harness.command import Command
from tests.harness.redis_sinks import entries, jobs
from tests.servers.base import wait_until
from tests.servers.bullmq_worker import run_worker
from tests.servers.celery_worker import celery_worker, ran
from tests.servers.sidekiq import sidekiq_at

TABLE = "create table jobs (id serial primary key, kind text, payload jsonb, queue text, attempts int, most int)"
INSERT = "insert into jobs (kind, payload, queue, attempts, most) values ('doomed', '{}', '', %s, %s)"
ADOPT = """
[adopt.work]
library = "table"
done = "delete"
table = "jobs"
sink = "main"
kind = "kind"
queue = "queue"
attempts = "attempts"
max_attempts = "most"

[sinks.main]
"""


@pytest.fixture
def move(relay_database_url, tmp_path):
    """A function that has a relay deliver jobs with these attempts and limits to a sink with these keys."""

    def move(*limits, **sink):
        relay = Command(relay_database_url, tmp_path)
        relay.configure(ADOPT + "\n".join(f"{name} = {json.dumps(value)}" for name, value in sink.items()))
        relay("apply", "--yes")
        with psycopg.connect(relay_database_url, autocommit=True) as conn, relay.start("run") as process:
            try:
                conn.execute(TABLE)
                conn.cursor().executemany(INSERT, limits or [(2, 5)])
                left = "select (select count(*) from jobs) + (select count(*) from relay.outbox)"
                wait_until(lambda: conn.execute(left).fetchone() == (0,), timeout=60)
            finally:
                process.kill()

    return move


def test_sidekiq_runs_it_three_more_times(move, redis_server):
    server = redis_server("redis:7.0")
    with server.client() as client, sidekiq_at("8.1", server.url) as real:
        client.flushall()
        move(type="sidekiq", url=server.url, naming="PascalCase")

        def is_dead():
            # Sidekiq waits up to a minute between two runs.
            for job in client.zrange("retry", 0, -1):
                client.zadd("retry", {job: 0}, xx=True)
            return client.zcard("dead")

        with real.running():
            wait_until(is_dead, timeout=60)
        assert client.hvals("runs") == [b"3"]


@pytest.mark.parametrize(("retry", "expected"), [(7, [4, 0, 0, 7, 7]), (False, [False] * 5)])
def test_sidekiqs_retry_at_the_edges(move, redis_url, redis_client, retry, expected):
    move((0, 5), (4, 5), (9, 5), (2, None), (2, 0), type="sidekiq", url=redis_url, retry=retry)
    assert json.dumps([job["retry"] for job in jobs(redis_client)]) == json.dumps(expected)


def test_bullmq_runs_it_three_more_times(move, redis_url, redis_client):
    move(type="bullmq", url=redis_url)
    with run_worker(redis_url, "default") as runs:
        wait_until(lambda: redis_client.zcard("bull:default:failed") and len(runs()) >= 3, timeout=60)
        assert len(runs()) == 3


def test_celery_counts_the_earlier_attempts_against_the_tasks_four_retries(move, redis_url, redis_client):
    move(type="celery", url=redis_url)
    with celery_worker(redis_url):
        wait_until(lambda: redis_client.exists("given up"), timeout=60)
    assert ran(redis_client) == [{"limit": 5}] * 3


def test_a_streams_entry_has_both_numbers(move, redis_url, redis_client):
    move((2, 5), (0, None), type="redis-stream", url=redis_url, stream="jobs")
    limited, fresh = (
        {name: value for name, value in entry.items() if "attempts" in name} for entry in entries(redis_client, "jobs")
    )
    assert [int(limited[name]) for name in sorted(limited)] == [2, 5]
    assert fresh == {}


def test_kafkas_record_has_both_numbers(move, kafka):
    topic = kafka.new_topic()
    move(type="kafka", topic=topic, **{'client."bootstrap.servers"': kafka.bootstrap})
    (record,) = kafka.read(topic)
    headers = record.headers
    assert (int(headers["native_attempts"]), int(headers["native_max_attempts"])) == (2, 5)
