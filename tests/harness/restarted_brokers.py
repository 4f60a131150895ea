"""The brokers that a test can stop and start again, each with its sink."""

import json
import time
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.crash.brokers import section
from tests.crash.restarts import RestartedBroker, copy_of
from tests.harness.redis_sinks import bullmq_jobs
from tests.servers.base import LOCALHOST, free_port
from tests.servers.fast_receiver import SECRET, run_fast_receiver
from tests.servers.moto import run_moto
from tests.servers.nats import run_nats
from tests.servers.proxy import FaultProxy
from tests.servers.rabbitmq import run_rabbitmq
from tests.servers.redis import DEFAULT_VERSION, run_redis


class RedisStream(RestartedBroker):
    name = "redis-stream"
    exact = True
    ordered = True

    def start(self, stack):
        folder = Path(stack.enter_context(TemporaryDirectory()))
        durable = ("--appendonly", "yes", "--appendfsync", "always")
        self.serve = partial(run_redis, DEFAULT_VERSION, *durable, port=free_port(), folder=folder)
        self.stack = stack
        self.redis = stack.enter_context(self.serve())

    def restart(self):
        self.redis.server.kill()
        self.redis = self.stack.enter_context(self.serve())

    def configuration(self):
        return section(self.name, type="redis-stream", url=self.redis.url, stream="crash", order="key", shards=8)

    def held(self):
        with self.redis.client() as client:
            return [copy_of(entry[b"payload"], entry[b"message_id"].decode()) for _, entry in client.xrange("crash")]


class Http(RestartedBroker):
    """A receiver that checks each signature, and appends the request to a file before it answers."""

    name = "http"
    exact = False
    ordered = True

    def start(self, stack):
        self.file = Path(stack.enter_context(TemporaryDirectory())) / "requests"
        self.stack = stack
        self.receiver = stack.enter_context(run_fast_receiver(file=self.file))

    def restart(self):
        self.receiver.server.kill()
        self.receiver = self.stack.enter_context(run_fast_receiver(self.receiver.port, self.file))

    def configuration(self):
        url = f"{self.receiver.url}/hook"
        return section(self.name, type="http", url=url, signing_secrets=SECRET, order="key", shards=8)

    def held(self):
        return [copy_of(body, key) for key, body in map(json.loads, self.file.read_text().splitlines())]


class BullMq(RestartedBroker):
    """Redis with an append-only file. No worker removes a job, so BullMQ must drop every second copy."""

    name = "bullmq"
    exact = True
    ordered = True
    start, restart = RedisStream.start, RedisStream.restart

    def configuration(self):
        return section(self.name, type="bullmq", url=self.redis.url, order="key", shards=8)

    def held(self):
        with self.redis.client(60) as client:
            return [copy_of(job[b"data"], job_id) for job_id, job in bullmq_jobs(client)]


class Sns(RestartedBroker):
    """moto forgets everything when it ends, so only the proxy before it goes down. Its topics drop no duplicates: they
    are counted as sent, and each must have the `message_id` as its deduplication id."""

    name = "sns"
    exact = False
    ordered = True
    send_s = 4

    def start(self, stack):
        self.moto = stack.enter_context(run_moto())
        self.proxy = stack.enter_context(FaultProxy(LOCALHOST, self.moto.port))
        self.topic = self.moto.new_topic(fifo=True)

    def restart(self):
        self.proxy.refuse()
        self.proxy.cut()
        time.sleep(1)  # the length of the outage
        self.proxy.resume()

    def configuration(self):
        client = self.moto.client(self.proxy.port)
        options = {"topic": self.topic, "allow_loss": True, "in_flight": 2, "client": client}
        return section(self.name, type="sns", order="key", shards=8, **options)

    def held(self):
        return [copy_of(one["message"], one["deduplication_id"]) for one in self.moto.accepted(self.topic)]


class RabbitMq(RestartedBroker):
    name = "rabbitmq"
    exact = False
    ordered = True

    def start(self, stack):
        self.node = stack.enter_context(run_rabbitmq())
        self.queue = self.node.new_queue(kind="quorum")

    def restart(self):
        self.node.restart()

    def configuration(self):
        return section(self.name, type="rabbitmq", url=self.node.url(), routing_key=self.queue, order="key", shards=8)

    def held(self):
        return [copy_of(one.body, one.properties.message_id) for one in self.node.take(self.queue)]


class Nats(RestartedBroker):
    name = "nats"
    exact = True
    ordered = True

    def start(self, stack):
        self.server = stack.enter_context(run_nats())
        self.server.new_stream("crash", duplicate_window=3600 * 10**9)

    def restart(self):
        self.server.restart()

    def configuration(self):
        return section(self.name, type="nats", url=self.server.url(), subject="crash.{key}", order="key", shards=8)

    def held(self):
        return [copy_of(one.data, one.headers["message_id"]) for one in self.server.read("crash")]


BROKERS = RestartedBroker.__subclasses__()
