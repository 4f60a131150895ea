"""Clusters of three hosts, one class for each broker. Their timeouts are the brokers' defaults unless a comment says
otherwise.
"""

from __future__ import annotations

import asyncio
import json
import re
import shutil
import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import redis
from nats.aio.client import Client

from tests.servers import kafka, nats, rabbitmq
from tests.servers.base import Server, port_open, run_server, wait_until
from tests.servers.debian import debian_root, loaded
from tests.servers.packages import conda_program, run_quietly
from tests.servers.redis import find_redis
from tests.survive.network import Host


class Program(NamedTuple):
    argv: list[Any]
    env: Mapping[str, str] | None = None


class Node:
    """The programs of one host. They can be killed, and started again with what they have stored."""

    def __init__(self, host: Host, folder: Path, stack: ExitStack) -> None:
        self.host = host
        self.address = host.address
        self.folder = folder
        self.programs: list[Program] = []
        self.servers: list[Server] = []
        self._stack = stack
        folder.mkdir()

    def file(self, name: str, text: str) -> Path:
        (self.folder / name).write_text(text)
        return self.folder / name

    def start(self) -> None:
        with self.host.entered():
            self.servers = [
                self._stack.enter_context(run_server(argv, ready=lambda: True, env=env, stop_signal=signal.SIGKILL))
                for argv, env in self.programs
            ]


class Cluster(ABC):
    """A broker on three nodes. The constructor downloads its programs."""

    sinks: Mapping[str, bool]
    """The names of its sinks, and whether each promises that there are no duplicates."""
    nodes: list[Node]

    def start(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        for node in nodes:
            node.programs = self.configure(node)
        for node in nodes:
            node.start()
        self.form()
        self.wait_for(self.whole)

    def form(self) -> None:
        """Wait until the new nodes are a cluster, with what the sinks send to."""
        self.wait_for(self.create)

    def wait_for(self, ask: Callable[[], Any]) -> Any:
        """Return the first true answer. A request can fail or get lost while the nodes elect their leaders."""
        answers = []
        try:
            wait_until(lambda: answers.append(ask()) or answers[-1], timeout=180, interval=1, what=ask.__name__)
        except TimeoutError as error:
            error.add_note("\n\n".join(server.tail(15) for node in self.nodes for server in node.servers))
            raise
        return answers[-1]

    def addresses(self, port: int) -> str:
        return ",".join(f"{node.address}:{port}" for node in self.nodes)

    def node_at(self, address: str) -> Node:
        return next(node for node in self.nodes if node.address == address)

    @abstractmethod
    def configure(self, node: Node) -> list[Program]:
        """Write a node's files, and return its programs."""

    def create(self) -> bool:
        """Try to create what the sinks send to."""
        return True

    @abstractmethod
    def keys(self, sink: str) -> dict[str, Any]:
        """Return the keys of a sink's section in relay.toml."""

    @abstractmethod
    def whole(self) -> bool:
        """Return whether every node is a working member."""

    @abstractmethod
    def leader(self) -> Node:
        """Return the node whose loss hurts most."""

    @abstractmethod
    def payloads(self, sink: str) -> list[bytes]:
        """Return all that a consumer of the sink has got so far, in order."""


class Kafka(Cluster):
    """Every node leads a partition of each topic. The `leader` is also the active controller."""

    def __init__(self) -> None:
        self.sinks = {"kafka": False, "kafka-once": True}
        self._java = kafka.java("-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")

    def configure(self, node: Node) -> list[Program]:
        voters = ",".join(f"{number}@{one.address}:9093" for number, one in enumerate(self.nodes))
        text = f"""
process.roles=broker,controller
node.id={self.nodes.index(node)}
controller.quorum.voters={voters}
listeners=PLAINTEXT://{node.address}:9092,CONTROLLER://{node.address}:9093
controller.listener.names=CONTROLLER
log.dirs={node.folder}/data
min.insync.replicas=2
offsets.topic.num.partitions=3
transaction.state.log.num.partitions=3
# A node that is back leads again after seconds, not minutes.
leader.imbalance.check.interval.seconds=5
"""
        file = node.file("server.properties", text)
        run_quietly(*self._java, "kafka.tools.StorageTool", "format", "-t", "c3Vydml2ZS1jbHVzdGVyMQ", "-c", file)
        return [Program([*self._java, "kafka.Kafka", file])]

    @property
    def _client(self) -> kafka.KafkaCluster:
        return kafka.KafkaCluster([], elsewhere=self.addresses(9092))

    def create(self) -> bool:
        found = self._client.admin().list_topics(timeout=5)
        for topic in self.sinks.keys() - found.topics.keys():
            self._client.new_topic(topic, partitions=3, replicas=3)
        return True

    def keys(self, sink: str) -> dict[str, Any]:
        return {"type": "kafka", "topic": sink, "exactly_once": self.sinks[sink], "client": self._client.client}

    def whole(self) -> bool:
        """The claims topic must have three replicas too, although the cluster's default is one."""
        for node in self.nodes:
            topics = kafka.quiet_admin({"bootstrap.servers": node.address}).list_topics(timeout=5).topics
            partitions = [one for topic in topics.values() for one in topic.partitions.values()]
            if not all(len(one.isrs) == 3 and one.leader == one.replicas[0] for one in partitions):
                return False
        return True

    def leader(self) -> Node:
        state = self.nodes[0].folder / "data/__cluster_metadata-0/quorum-state"
        return self.nodes[json.loads(state.read_text())["leaderId"]]

    def payloads(self, sink: str) -> list[bytes]:
        return [record.value for record in self._client.read(sink, timeout=120)]


class RabbitMq(Cluster):
    """One quorum queue with three members."""

    def __init__(self) -> None:
        self.sinks = {"rabbitmq": False}
        self._prefix = conda_program("rabbitmq-server", "rabbitmq-server", rabbitmq.VERSION).parents[1]
        self._taken: list[bytes] = []

    def _env(self, node: Node) -> dict[str, str]:
        return rabbitmq.environment(self._prefix, node.folder) | {
            "RABBITMQ_NODENAME": f"rabbit@{node.address}",
            "RABBITMQ_USE_LONGNAME": "true",
        }

    def configure(self, node: Node) -> list[Program]:
        lines = ["default_user = relay", "default_pass = relay"]
        lines.append("cluster_formation.peer_discovery_backend = classic_config")
        lines += [
            f"cluster_formation.classic_config.nodes.{n} = rabbit@{one.address}" for n, one in enumerate(self.nodes)
        ]
        node.file("rabbitmq.conf", "\n".join([*lines, ""]))
        node.file("enabled_plugins", "[].")
        node.file(".erlang.cookie", "SURVIVE").chmod(0o400)
        programs = ("bin/epmd", "lib/rabbitmq/sbin/rabbitmq-server")
        return [Program([self._prefix / program], self._env(node)) for program in programs]

    def _ask(self, expression: str) -> str:
        node = self.nodes[0]
        return rabbitmq.evaluate(self._prefix, self._env(node), f"{node.address}:25672", expression)

    @contextmanager
    def _channel(self) -> Iterator[Any]:
        with rabbitmq.channel_at(f"amqp://relay:relay@{self.nodes[0].address}") as channel:
            yield channel

    def _listens(self) -> bool:
        return all(port_open(5672, node.address) for node in self.nodes)

    def create(self) -> bool:
        if not self._listens() or int(self._ask("length(rabbit_nodes:list_running())")) < 3:
            return False
        with self._channel() as channel:
            channel.queue_declare("orders", durable=True, arguments={"x-queue-type": "quorum"})
        return True

    def keys(self, sink: str) -> dict[str, Any]:
        return {"type": "rabbitmq", "url": f"amqp://relay:relay@{self.addresses(5672)}", "routing_key": "orders"}

    def _members(self) -> dict[str, str]:
        """The Raft state of each member of the queue, by address."""
        members = self._ask("""[
            {proplists:get_value(<<"Node Name">>, Member), proplists:get_value(<<"Raft State">>, Member)}
            || Member <- rabbit_quorum_queue:status(<<"/">>, <<"orders">>)
        ]""")
        return dict(re.findall(r"'rabbit@([\d.]+)', (\w+)", members))

    def whole(self) -> bool:
        return self._listens() and sorted(self._members().values()) == ["follower", "follower", "leader"]

    def leader(self) -> Node:
        return self.node_at(next(address for address, state in self._members().items() if state == "leader"))

    def payloads(self, sink: str) -> list[bytes]:
        with self._channel() as channel:
            left = channel.queue_declare("orders", passive=True).method.message_count
            while count := min(left, 1000):
                # The writers go on. A further message must not be fetched: it would return to the queue, out of order.
                channel.basic_qos(prefetch_count=count)
                taken = list(islice(channel.consume("orders"), count))
                channel.cancel()
                channel.basic_ack(taken[-1][0].delivery_tag, multiple=True)
                self._taken += [body for _, _, body in taken]
                left -= count
        return self._taken


class Nats(Cluster):
    """One stream with three replicas, and the default duplicate window."""

    def __init__(self, version: str) -> None:
        self.sinks = {"nats": True}
        self._program = loaded(debian_root(nats.DEBIAN_SUITES[version], "nats-server"), "/usr/sbin/nats-server")

    def configure(self, node: Node) -> list[Program]:
        routes = json.dumps([f"nats://{one.address}:6222" for one in self.nodes])
        text = f"""
server_name: "{node.address.replace(".", "-")}"
listen: "{node.address}:4222"
jetstream {{ store_dir: "{node.folder}" }}
cluster {{ name: survive, listen: "{node.address}:6222", routes: {routes} }}
"""
        return [Program([*self._program, "--config", node.file("nats.conf", text)])]

    def _run(self, work: Any, node: Node | None = None) -> Any:
        async def connected() -> Any:
            async with Client() as client:
                url = f"nats://{(node or self.nodes[0]).address}"
                await client.connect(url, allow_reconnect=False, max_reconnect_attempts=1, reconnect_time_wait=0)
                return await work(client.jetstream(timeout=5))

        return asyncio.run(connected())

    def form(self) -> None:
        # If two followers join at once, the leader of NATS 2.10 may add one of them twice, and the other never.
        for _ in range(3):
            with suppress(TimeoutError):
                return wait_until(self.create, timeout=30, interval=1)
            for node in self.nodes:
                node.servers[0].kill()
                shutil.rmtree(node.folder / "jetstream")
            for node in self.nodes:
                node.start()
        return super().form()

    def create(self) -> bool:
        return bool(self._run(lambda api: api.add_stream(name="orders", subjects=["orders"], num_replicas=3)))

    def keys(self, sink: str) -> dict[str, Any]:
        return {"type": "nats", "url": f"nats://{self.addresses(4222)}", "subject": "orders"}

    def _group(self, node: Node | None = None) -> Any:
        return self._run(lambda api: api.stream_info("orders"), node).cluster

    def whole(self) -> bool:
        groups = map(self._group, self.nodes)
        return all(group.leader and [one.current for one in group.replicas] == [True, True] for group in groups)

    def leader(self) -> Node:
        return self.node_at(self._group().leader.replace("-", "."))

    def payloads(self, sink: str) -> list[bytes]:
        async def consume(api: Any) -> list[bytes]:
            count = (await api.stream_info("orders")).state.messages
            subscription = await api.subscribe("orders", stream="orders", ordered_consumer=True)
            return [(await subscription.next_msg(30)).data for _ in range(count)]

        return self._run(consume)


class Sentinel(Cluster):
    """A Redis and a sentinel on each node."""

    def __init__(self) -> None:
        self.sinks = {"redis": True}
        self._program = find_redis("redis:7.0")

    def configure(self, node: Node) -> list[Program]:
        first = self.nodes[0]
        both = f"bind {node.address}\nprotected-mode no\ndir {node.folder}\n"
        server = "appendonly yes\n" + ("" if node is first else f"replicaof {first.address} 6379\n")
        # The times of the example in Redis's manual. The defaults are 30 s and 3 minutes.
        sentinel = f"""
sentinel monitor orders {first.address} 6379 2
sentinel down-after-milliseconds orders 5000
sentinel failover-timeout orders 60000
"""
        return [
            Program([*self._program, node.file("redis.conf", both + server)]),
            Program([*self._program, node.file("sentinel.conf", both + sentinel), "--sentinel"]),
        ]

    def _ask(self, node: Node, port: int, *command: str) -> Any:
        with redis.Redis(node.address, port, socket_timeout=5) as client:
            return client.execute_command(*command)

    def keys(self, sink: str) -> dict[str, Any]:
        return {"type": "redis-stream", "url": f"redis+sentinel://{self.addresses(26379)}/orders/0", "stream": "orders"}

    def whole(self) -> bool:
        for node in self.nodes:
            primary = self._ask(node, 26379, "SENTINEL MASTER", "orders")
            replicas = self._ask(node, 26379, "SENTINEL SLAVES", "orders")
            if any(one["is_sdown"] or one["is_disconnected"] for one in (primary, *replicas)):
                return False
            if primary["num-other-sentinels"] != 2 or [one["master-link-status"] for one in replicas] != ["ok", "ok"]:
                return False
        return True

    def leader(self) -> Node:
        return self.node_at(self._ask(self.nodes[0], 26379, "SENTINEL MASTER", "orders")["ip"])

    def payloads(self, sink: str) -> list[bytes]:
        return [fields[b"payload"] for _, fields in self._ask(self.leader(), 6379, "XRANGE", "orders", "-", "+")]
