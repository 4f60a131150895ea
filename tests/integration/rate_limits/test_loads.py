"""What each sink type reads from its real broker."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import celery
import pytest
from confluent_kafka import Consumer, TopicPartition

from relay.config.registry import load_sink
from sinks.base import SinkConfig, SinkUnavailable
from sinks.testing import batch, message
from sinks.window import Load, Wanted
from tests.harness import kafka_sinks
from tests.servers.elasticmq import ElasticMq
from tests.servers.kafka import KafkaCluster, new_name
from tests.servers.redis import every_redis

DEPTH = Wanted(depth=100)
UNACKED = Wanted(depth=100, unacked=True)


@contextmanager
def made(kind: str, client: dict[str, Any] | None = None, **options: Any) -> Iterator[Any]:
    sink_class = load_sink(kind)
    config = SinkConfig("main", sink_class.Options.model_validate(options), send_timeout=30, client=client or {})
    with closing(sink_class(config)) as sink:
        yield sink


@pytest.fixture
def user(redis_client: Any) -> Iterator[Callable[[str], dict[str, Any]]]:
    """Makes the login of a user with the permissions that the docs name, and two that every sink has."""

    def login(commands: str) -> dict[str, Any]:
        redis_client.execute_command(
            "ACL", "SETUSER", "reader", "on", ">secret", "~*", "+ping", "+eval", *commands.split()
        )
        return {"username": "reader", "password": "secret"}

    yield login
    redis_client.execute_command("ACL", "DELUSER", "reader")


def test_sidekiq(redis_url: str, redis_client: Any, user: Any) -> None:
    jobs = {"a": {"enqueued_at": 1_700_000_002.5}, "b": {"enqueued_at": 1_700_000_001_500}, "c": [], "a-shadow": {}}
    for queue, job in jobs.items():
        redis_client.sadd("app:queues", queue)
        redis_client.lpush(f"app:queue:{queue}", json.dumps(job), json.dumps({"enqueued_at": 1_800_000_000.5}))
    with made("sidekiq", user("+llen +lindex +smembers"), url=redis_url, namespace="app") as sink:
        assert sink.load(Wanted(100, age=True)) == Load(6, 1_700_000_001.5)
        assert sink.load(Wanted(100, age=True, queues=("a", "none"))) == Load(2, 1_700_000_002.5)
    with made("sidekiq", url=redis_url, namespace="app", queue="c") as sink:
        assert sink.load(DEPTH) == Load(2)


def test_sidekiq_s_due_jobs_outside_its_queues(redis_url: str, redis_client: Any, user: Any) -> None:
    def add(key: str, queue: str, seconds: int, jobs: int) -> None:
        due = {json.dumps({"queue": queue, "jid": f"{seconds}{n}"}): time.time() + seconds for n in range(jobs)}
        redis_client.zadd(f"app:{key}", due)

    for one in [("schedule", "a", -5, 3), ("schedule", "a", 600, 4), ("schedule", "a-shadow", -5, 1)]:
        add(*one)
    add("retry", "b", -5, 700)
    redis_client.zadd("app:schedule", {"no job": 0})
    redis_client.lpush("app:queue:a", "{}")
    with made("sidekiq", user("+llen"), url=redis_url, namespace="app", queue="a") as sink:
        assert sink.load(DEPTH) == Load(1)
    with made("sidekiq", user("+llen +smembers +zcount +zrangebyscore"), url=redis_url, namespace="app") as sink:
        assert (sink.load(Wanted(100, queues=("a",))), sink.load(DEPTH)) == (Load(4), Load(703))


@pytest.mark.parametrize("transport", [{}, {"sep": ":", "priority_steps": list(range(10))}])
def test_celery_s_priorities_and_prefetched_tasks(redis_url: str, redis_client: Any, user: Any, transport: Any) -> None:
    options = {"global_keyprefix": "app:", **transport}
    with celery.Celery(broker=redis_url, broker_transport_options=options) as app, app.connection() as connection:
        app.send_task("later", queue="a", countdown=600, connection=connection)
        app.send_task("other", queue="b", priority=3, connection=connection)
        for priority in range(10):
            app.send_task("now", queue="a", priority=priority, connection=connection)
        with made("celery", user("+llen +hlen +hscan"), url=redis_url, prefix="app:", queue="a") as sink:
            assert sink.load(DEPTH) == Load(11)
            for queue in "aaaab":
                assert connection.default_channel.basic_get(queue, no_ack=False)
            assert (sink.load(DEPTH), sink.load(UNACKED)) == (Load(7), Load(10))


def test_celery(redis_url: str, redis_client: Any, user: Any) -> None:
    redis_client.lpush("app:a", 1, 2)
    redis_client.lpush("app:b", 1)
    with made("celery", user("+llen"), url=redis_url, prefix="app:", queue="a") as sink:
        assert (sink.load(DEPTH), sink.load(Wanted(100, queues=("a", "b")))) == (Load(2), Load(3))


@every_redis
def test_stream(redis_url: str, redis_client: Any, user: Any) -> None:
    with (
        made("redis-stream", user("+xlen +xinfo|groups +xrange"), url=redis_url) as every,
        made("redis-stream", url=redis_url, consumer_groups=["a"]) as one,
    ):
        assert every.load(DEPTH) == Load(0)
        for second in range(1, 11):
            redis_client.xadd("main", {"n": second}, id=f"{second}000-0")
        assert every.load(DEPTH) == one.load(DEPTH) == Load(10, 1)
        for group, count in (("a", 9), ("b", 3)):
            redis_client.xgroup_create("main", group, "0")
            redis_client.xreadgroup(group, "consumer", {"main": ">"}, count=count)
        assert (every.load(DEPTH), one.load(DEPTH)) == (Load(7, 4), Load(1, 10))
        redis_client.xack("main", "b", "1000-0", "2000-0", "3000-0")
        assert (every.load(UNACKED), one.load(UNACKED)) == (Load(10, 4), Load(10, 10))
        redis_client.xdel("main", "6000-0", "10000-0")
        assert (every.load(DEPTH), one.load(DEPTH)) == (Load(5, 4), Load(0))


def test_kafka(kafka: KafkaCluster) -> None:
    topic, groups = kafka.new_topic(partitions=2), [new_name(), new_name()]

    def commit(group: str, behind: int) -> None:
        ends = {record.partition: record.offset + 1 for record in kafka.read(topic)}
        with closing(Consumer({**kafka.client, "group.id": group})) as consumer:
            offsets = [TopicPartition(topic, partition, end - behind) for partition, end in ends.items()]
            consumer.commit(offsets=offsets, asynchronous=False)

    with made("kafka", kafka.client, topic=topic, consumer_groups=groups) as sink:
        assert sink.load(DEPTH) == Load(0)
        with kafka_sinks.opened(kafka.client, topic, exactly_once=True, claims_topic=new_name(), timeout=30) as sender:
            kafka_sinks.deliver_all(sender, [message(number, key=str(number)) for number in range(1, 21)])
        commit(groups[0], 0)
        markers = 2
        assert sink.load(DEPTH) == Load(20 + markers)
        commit(groups[1], 1)
        assert sink.load(DEPTH) == sink.load(DEPTH) == Load(2 + markers)
        commit(groups[1], 0)
        assert [sink.load(DEPTH).depth for _ in range(3)] == [markers, 0, 0]
        commit(groups[1], -1000)
        assert sink.load(DEPTH) == Load(20 + markers)


def test_sqs(elasticmq: ElasticMq) -> None:
    queue = elasticmq.new_queue()
    with made("sqs", elasticmq.client, queue=queue) as sink:
        sink.send(batch([message(number) for number in range(1, 8)]))
        assert sink.load(DEPTH) == Load(7)
        elasticmq.boto().receive_message(QueueUrl=queue, MaxNumberOfMessages=2)
        assert (sink.load(DEPTH), sink.load(UNACKED)) == (Load(5), Load(7))
        elasticmq.boto().send_message(QueueUrl=queue, MessageBody="of another producer", DelaySeconds=600)
        assert sink.load(DEPTH) == Load(6)
        with made("sqs", elasticmq.client, queue=queue, schedule="sqs") as scheduling:
            assert scheduling.load(DEPTH) == Load(5)
            elasticmq.boto().set_queue_attributes(QueueUrl=queue, Attributes={"DelaySeconds": "600"})
            assert scheduling.load(DEPTH) == Load(6)
        with pytest.raises(SinkUnavailable):
            sink.load(Wanted(100, queues=("missing",)))
