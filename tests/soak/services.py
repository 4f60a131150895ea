"""The servers of the soak test, the sinks that deliver to each, and the ways in which each fails."""

import base64
import json
import signal
from collections.abc import Callable
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial

import psutil

from tests.crash.brokers import Broker, Copy, KafkaBroker, SqsBroker, section
from tests.harness import restarted_brokers as restarted
from tests.model.stage import Restartable
from tests.servers import kafka
from tests.servers.elasticmq import run_elasticmq
from tests.servers.postgres import migrate, new_cluster
from tests.servers.proxy import FaultProxy


@dataclass
class Service:
    """A part of the system. Each fault, by its name, makes a context manager that lasts as long as the fault."""

    name: str
    faults: dict[str, Callable]
    sinks: tuple[Broker, ...] = ()
    consume: Callable[[], object] = lambda: None
    """Empties a broker that cannot hold the messages of many hours."""


@contextmanager
def _between(begin, end):
    begin()
    try:
        yield
    finally:
        end()


@contextmanager
def _killed(server, restart):
    server().kill()
    yield
    restart()


def _server_faults(server, restart):
    """`server` returns the process that runs now."""
    return {
        "killed": partial(_killed, server, restart),
        "frozen": lambda: _between(server().freeze, server().thaw),
    }


def _proxy_faults(proxy):
    """For a server that would forget its messages if it were killed."""
    return {
        "cut off": partial(_between, lambda: (proxy.refuse(), proxy.cut()), proxy.resume),
        "stalled": partial(_between, proxy.stall, proxy.resume),
    }


class RedisList(Broker):
    """A queue of Sidekiq or Celery, without order. `arguments` returns the arguments of a job."""

    exact = True
    ordered = False

    def __init__(self, name, stream, key, arguments):
        self.name, self._stream, self._key, self._arguments = name, stream, key, arguments

    def configuration(self):
        return section(self.name, type=self.name, url=self._stream.redis.url, queue="soak")

    def held(self):
        with self._stream.redis.client(60) as client:
            return [Copy(*self._arguments(json.loads(job))) for job in client.lrange(self._key, 0, -1)]


class Local(Broker):
    """The jobs of the model checker, which append their arguments to a file."""

    name = "local"
    exact = False
    ordered = True

    def __init__(self, folder):
        self._file = folder / "local_threads.jsonl"

    def configuration(self):
        return section(self.name, type="local", handlers={"*": "tests.model.jobs:local_threads"}, order="key", shards=8)

    def held(self):
        return [Copy(*json.loads(line)) for line in self._file.read_text().splitlines()]


class ConsumedSqs(SqsBroker):
    """`held` empties the queue, and remembers what it took."""

    def __init__(self, server):
        super().__init__(server)
        self._taken = []

    def held(self):
        self._taken += super().held()
        return self._taken


def _started(broker, stack):
    broker.start(stack)
    return broker


def _redis(stack, _):
    stream, bullmq = _started(restarted.RedisStream(), stack), restarted.BullMq()
    bullmq.redis = stream.redis  # It uses only the address, which a restart keeps.
    sidekiq = RedisList("sidekiq", stream, "queue:soak", lambda job: job["args"])
    celery = RedisList("celery", stream, "soak", lambda task: json.loads(base64.b64decode(task["body"]))[0])
    return _server_faults(lambda: stream.redis.server, stream.restart), (stream, bullmq, sidekiq, celery)


def _kafka(stack, _):
    cluster = stack.enter_context(kafka.new_cluster())
    (node,) = cluster.brokers
    faults = _server_faults(lambda: node.server, lambda: (node.stop(), node.start()))
    return faults, (KafkaBroker("kafka", cluster), KafkaBroker("kafka-once", cluster))


def _rabbitmq(stack, _):
    sink = _started(restarted.RabbitMq(), stack)
    return _server_faults(lambda: sink.node.server, sink.restart), (sink,)


def _nats(stack, _):
    sink = _started(restarted.Nats(), stack)
    return _server_faults(lambda: sink.server.server, sink.restart), (sink,)


def _http(stack, _):
    sink = _started(restarted.Http(), stack)
    return _server_faults(lambda: sink.receiver.server, sink.restart), (sink,)


def _sns(stack, _):
    sink = _started(restarted.Sns(), stack)
    return _proxy_faults(sink.proxy), (sink,)


def _sqs(stack, _):
    server = stack.enter_context(run_elasticmq())
    proxy = stack.enter_context(FaultProxy.before(server.url))
    sink = ConsumedSqs(replace(server, port=proxy.port))
    return _proxy_faults(proxy), (sink,), sink.held


def _local(_, folder):
    down = folder / "down"
    return {"deferring": partial(_between, down.touch, down.unlink)}, (Local(folder),)


BROKERS = {
    "redis": _redis,
    "kafka": _kafka,
    "rabbitmq": _rabbitmq,
    "nats": _nats,
    "http": _http,
    "sns": _sns,
    "sqs": _sqs,
    "local": _local,
}


def start_broker(name, stack, folder):
    return Service(name, *BROKERS[name](stack, folder))


class Postgres:
    """A server of this run alone, with the relay's schema."""

    def __init__(self, stack):
        cluster = stack.enter_context(new_cluster())
        self._running = Restartable(cluster.run)
        stack.callback(self._running.stop)
        self._running.start()
        self.url = cluster.url()
        migrate(self.url)

    @contextmanager
    def crashed(self, load):
        # The load pauses, so that it knows of each write whether it was committed.
        with load.paused:
            self._running.server.stop(signal.SIGQUIT)
            self._running.stop()
            yield
            self._running.start()

    def frozen(self):
        # Each backend has a process group of its own.
        first = psutil.Process(self._running.server.pid)
        return frozen(first, *first.children())


@contextmanager
def frozen(*processes):
    def send(number):
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)

    with _between(partial(send, signal.SIGSTOP), partial(send, signal.SIGCONT)):
        yield
