"""The servers of a run, which are killed and started again, and the wires of a seed that lead to them."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.harness.redis_clusters import Cluster, run_cluster
from tests.servers import elasticmq, kafka
from tests.servers.base import Server, free_port, wait_until
from tests.servers.elasticmq import ElasticMq
from tests.servers.kafka import KafkaCluster
from tests.servers.postgres import PostgresCluster, new_cluster
from tests.servers.profile import LOCAL, Profile
from tests.servers.proxy import FaultProxy
from tests.servers.redis import RedisServer, Sentinel, run_redis, run_redis_sentinel

NEEDS_REDIS = ("stream", "jobs")
BROKERS = 3
STARTS_WITHIN_S = 120.0


class Restartable[T]:
    """A server that may be killed, and started again on the same data and port.

    Args:
        run: runs it for the length of a `with` block.
    """

    def __init__(self, run: Callable[[], AbstractContextManager[T]]) -> None:
        self._run = run
        self._running = ExitStack()
        self.up = False

    def start(self) -> None:
        """Unless it runs. What was killed may need a moment to let go of what it had."""
        if not self.up:
            wait_until(self._start, timeout=STARTS_WITHIN_S, interval=0.2, what="the server starting again")
            self.up = True

    def _start(self) -> bool:
        self.server = self._running.enter_context(self._run())
        return True

    def stop(self) -> None:
        self.up = False
        self._running.close()

    def kill(self, server: Server) -> None:
        """SIGKILL the whole group."""
        server.kill()
        self.stop()


@dataclass
class Stage:
    """What all seeds of a run share. What no sink needs is not there."""

    cluster: PostgresCluster
    postgres: Restartable[Server]
    redis: Restartable[RedisServer]
    has_redis: bool
    slots: Cluster | None = None
    sentinel: Sentinel | None = None
    kafka: KafkaCluster | None = None
    sqs: ElasticMq | None = None
    before_sqs: FaultProxy | None = None
    """The way of all relays: a client of AWS finds its server by itself."""
    profile: Profile = LOCAL

    def start(self) -> None:
        """As if no seed had been before: all run, and nothing is in them. (Topics and queues are new for each.)"""
        self.postgres.start()
        if self.has_redis:
            self.redis.start()
        for server in self._redis_servers():
            with server.client() as client:
                client.flushall()

    def _redis_servers(self) -> Iterator[RedisServer]:
        if self.has_redis:
            yield self.redis.server
        if self.slots:
            yield from self.slots.nodes
        if self.sentinel:
            yield self.sentinel.current()


@contextmanager
def stage(sinks: Collection[str], postgres: int, redis: str, profile: Profile = LOCAL) -> Iterator[Stage]:
    """Start what these sinks need.

    Args:
        postgres: its version.
        redis: such as "redis:7.0".
    """
    with ExitStack() as stack:
        cluster = stack.enter_context(new_cluster(postgres))
        database = Restartable(
            lambda: cluster.run(max_prepared_transactions=20, track_commit_timestamp="on", **profile.postgres)
        )
        stack.callback(database.stop)
        database.start()
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relay-model-redis-")))
        port = free_port()
        # What it acknowledged it has written: whatever kills it then is no excuse.
        options = ("--appendonly", "yes", "--appendfsync", "always")
        server = Restartable(lambda: run_redis(redis, *options, port=port, folder=folder))
        stack.callback(server.stop)
        has_redis = any(name.startswith(NEEDS_REDIS) for name in sinks)
        if has_redis:
            server.start()
        sqs = stack.enter_context(elasticmq.run_elasticmq()) if _any(sinks, "sqs") else None
        made = Stage(
            cluster,
            database,
            server,
            has_redis,
            slots=stack.enter_context(run_cluster(redis)) if _any(sinks, "slots") else None,
            sentinel=stack.enter_context(run_redis_sentinel(redis, down_after_s=1))
            if _any(sinks, "sentinel")
            else None,
            kafka=stack.enter_context(kafka.new_cluster(BROKERS)) if _any(sinks, "kafka") else None,
            sqs=sqs,
            before_sqs=stack.enter_context(FaultProxy.before(sqs.url, profile.broker_s)) if sqs else None,
            profile=profile,
        )
        for proxy in made.slots.proxies if made.slots else ():
            proxy.round_trip_s = profile.broker_s
        if made.kafka:
            made.kafka.set_round_trip(profile.broker_s)
        yield made


def _any(sinks: Collection[str], beginning: str) -> bool:
    return any(name.startswith(beginning) for name in sinks)


class Wires:
    """Proxies of a seed: one for each relay and server, so that what one relay sends can be held back alone.

    Args:
        folder: of the seed.
        ways: how each relay reaches its database (`plan.WAYS`).
        urls: of the servers, by name.
    """

    def __init__(
        self, stack: ExitStack, folder: Path, ways: Sequence[str], urls: dict[str, str], profile: Profile
    ) -> None:
        self.folder = folder
        self.stack = stack
        """Ends with the seed."""
        self._ways = ways
        self.urls = urls
        self.proxies = {
            name: [
                stack.enter_context(FaultProxy.before(url, profile.broker_s if name == "redis" else profile.database_s))
                for _ in ways
            ]
            for name, url in urls.items()
        }

    def environment(self, relay: int) -> dict[str, str]:
        """What leads this relay to its proxies."""
        ports = {f"{name}.model": proxies[relay].port for name, proxies in self.proxies.items()}
        direct = self.proxies["postgres"][relay].url(self.urls["postgres"])
        way = self._ways[relay]
        url = direct if way == "direct" else self.proxies["pooler"][relay].url(self.urls["pooler"])
        apart = {"RELAY_DATABASE_LISTEN_URL": direct} if "apart" in way else {}
        return {"RELAY_DATABASE_URL": url, "MODEL_PORTS": json.dumps(ports), **apart}

    def heal(self) -> None:
        """End all faults."""
        for proxies in self.proxies.values():
            for proxy in proxies:
                proxy.resume()
