"""The two sides of a drill. Each broker is behind a proxy, by which it can be taken away."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from typing import Any

import pytest
import redis

from tests.drill.application import Application, program_of
from tests.drill.drill import Broker, Postgres
from tests.drill.journal import TIMED_TICK, Journal
from tests.drill.natives import NAME, NATIVES
from tests.harness.redis_sinks import job_texts, payloads
from tests.servers.elasticmq import ElasticMq
from tests.servers.kafka import KafkaCluster
from tests.servers.postgres import migrate, new_cluster, new_database
from tests.servers.proxy import FaultProxy
from tests.servers.redis import RedisServer


def names(texts: Iterable[Any], pattern: str = NAME) -> list[str]:
    """Of the jobs in these messages. By default, without the ticks."""
    return [found[0] for text in texts if (found := re.search(pattern, str(text)))]


@pytest.fixture(scope="module")
def own_postgres() -> Iterator[Postgres]:
    """One that may be restarted. Every new database has the relay's schema."""
    with new_cluster() as cluster, closing(Postgres(cluster)) as postgres:
        migrate(cluster.url("template1"))
        yield postgres


@pytest.fixture
def relay_database_url(own_postgres: Postgres) -> Iterator[str]:
    with new_database(own_postgres.cluster.url()) as url:
        yield url


@pytest.fixture
def application(library: str, relay_database_url: str) -> Iterator[Application]:
    with program_of(library) as program:
        yield Application(library, relay_database_url, program, at_once=2)


@pytest.fixture
def broker(request: pytest.FixtureRequest, to: str) -> Any:
    return request.getfixturevalue(f"to_{to}")


Redis = tuple[str, redis.Redis, FaultProxy]


@pytest.fixture
def proxied_redis(redis_server: Callable[[str], RedisServer]) -> Iterator[Redis]:
    server = redis_server("redis:7.0")
    with server.client() as client, FaultProxy.before(server.url) as proxy:
        client.flushall()
        yield server.url, client, proxy


@pytest.fixture
def to_stream(proxied_redis: Redis) -> Broker:
    url, client, proxy = proxied_redis
    return Broker({"type": "redis-stream", "url": proxy.url(url)}, proxy, lambda: names(payloads(client, "main")))


@pytest.fixture
def to_sidekiq(proxied_redis: Redis) -> Broker:
    url, client, proxy = proxied_redis
    sink = {"type": "sidekiq", "url": proxy.url(url)}
    return Broker(sink, proxy, lambda: names(job_texts(client)), ticks=lambda: names(job_texts(client), TIMED_TICK))


@pytest.fixture
def to_workers(proxied_redis: Redis, application: Application) -> Iterator[Broker]:
    """Real Celery or real Sidekiq: a job has arrived when it has run."""
    url, client, proxy = proxied_redis
    sink = {"type": "sidekiq" if application.library == "delayed_job" else "celery", "url": proxy.url(url)}
    with closing(Journal(math.inf)) as journal, application.consumer(url, journal):
        yield Broker(sink, proxy, lambda: [] if client.exists("celery", "queue:default") else list(journal.ended))


@pytest.fixture
def to_kafka(kafka: KafkaCluster) -> Iterator[Broker]:
    topic, proxy = kafka.new_topic(partitions=3), kafka.brokers[0].proxy
    sink = {"type": "kafka", "topic": topic, "client": kafka.proxied_client}
    yield Broker(sink, proxy, lambda: names(record.value for record in kafka.read(topic)), exactly_once=False)
    proxy.resume()


@pytest.fixture
def to_sqs(elasticmq: ElasticMq, library: str) -> Iterator[Broker]:
    fifo = NATIVES[library].ordered
    queue = elasticmq.new_queue(fifo=fifo, VisibilityTimeout="3600")
    taken: list[str] = []

    def arrived() -> list[str]:
        taken.extend(names(message["Body"] for message in elasticmq.take(queue)))
        return taken

    with FaultProxy(elasticmq.host, elasticmq.port) as proxy:
        sink = {"type": "sqs", "queue": queue.rpartition("/")[2], "client": elasticmq.client_by(proxy.port)}
        yield Broker(sink, proxy, arrived, exactly_once=fifo)
