"""Apache Kafka 4.1 (KRaft, from Maven Central): one broker for everybody, or clusters of a test's own."""

from __future__ import annotations

import re
import shutil
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourcePatternType,
    ResourceType,
)

from tests.servers.base import LOCALHOST, Server, free_port, run_server, wait_until
from tests.servers.containers import container
from tests.servers.packages import CHEAP_JAVA, java_program, maven_jars, run_quietly
from tests.servers.proxy import FaultProxy

VERSION = "4.1.0"
JARS = (f"org.apache.kafka:kafka_2.13:{VERSION}", "org.slf4j:slf4j-simple:1.7.36")
SHARE_GROUP_JARS = ("org.apache.kafka:kafka_2.13:4.4.0", JARS[1])
"""A version in which share groups are no longer a preview."""
IMAGE = f"apache/kafka:{VERSION}"
IN_THE_IMAGE = """
printf %s "$PROPERTIES" > /tmp/server.properties
cd /opt/kafka/bin
./kafka-storage.sh format -t "$IDENTITY" -c /tmp/server.properties
exec ./kafka-server-start.sh /tmp/server.properties
"""
"""The image's own start would make a configuration from variables, and refuse SASL without a file of users."""
START_TIMEOUT_S = 180
QUICK_JVM = ("-Xmx512m", *CHEAP_JAVA)
USERS = {"relay": "relay-secret", "stranger": "stranger-secret"}
"""Who may log in at the SASL listener. They may do what a test's ACLs allow; on the plain one all is allowed."""


class Record(NamedTuple):
    """What a consumer finds in a topic."""

    topic: str
    partition: int
    offset: int
    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    headers: dict[str, bytes]


@dataclass
class Broker:
    """One node, broker and controller at once. May be killed and started again on the same data."""

    node: int
    folder: Path
    proxy: FaultProxy
    """In front of a listener of its own, which advertises the proxy's address: all traffic goes through it."""
    port: int = field(default_factory=free_port)
    sasl_port: int = field(default_factory=free_port)
    controller_port: int = field(default_factory=free_port)
    plugins: Path | None = None
    """A folder of compiled classes to add to the class path."""
    jvm: Sequence[str] = QUICK_JVM
    jars: Sequence[str] = JARS
    server: Server | None = None
    _running: ExitStack = field(default_factory=ExitStack)

    @property
    def properties(self) -> Path:
        return self.folder / "server.properties"

    def start(self, *, wait: bool = True) -> None:
        """Run it; it answers when this returns, unless told not to wait."""
        ready = self.answers if wait else lambda: True
        argv = [*java(*self.jvm, plugins=self.plugins, jars=self.jars), "kafka.Kafka", str(self.properties)]
        server = run_server(argv, ready=ready, name=f"kafka-{self.node}", timeout=START_TIMEOUT_S)
        self.server = self._running.enter_context(server)

    def stop(self) -> None:
        self._running.close()
        self.server = None

    def kill(self) -> None:
        """SIGKILL: no goodbye to the other nodes."""
        if self.server:
            self.server.kill()
        self.stop()

    def forget(self, topic: str) -> None:
        """Lose what it holds of a topic. Only while it does not run."""
        for folder in (self.folder / "data").glob(f"{topic}-*"):
            shutil.rmtree(folder)

    def answers(self) -> bool:
        admin = quiet_admin({"bootstrap.servers": f"{LOCALHOST}:{self.port}"})
        return self.node in admin.list_topics(timeout=2).brokers


@dataclass
class KafkaCluster:
    """Some brokers and what a test asks of them."""

    brokers: list[Broker]
    elsewhere: str = ""
    """Bootstrap servers of a cluster that somebody else runs."""

    @property
    def bootstrap(self) -> str:
        return self.elsewhere or ",".join(f"{LOCALHOST}:{broker.port}" for broker in self.brokers)

    @property
    def client(self) -> dict[str, str]:
        """librdkafka options of somebody who may do everything."""
        return {"bootstrap.servers": self.bootstrap}

    def set_round_trip(self, seconds: float) -> None:
        """Of `proxied_client`."""
        for broker in self.brokers:
            broker.proxy.round_trip_s = seconds

    @property
    def proxied_client(self) -> dict[str, str]:
        """The same, by way of the brokers' proxies."""
        return {"bootstrap.servers": ",".join(f"{LOCALHOST}:{broker.proxy.port}" for broker in self.brokers)}

    def client_as(self, user: str) -> dict[str, str]:
        """librdkafka options of one of `USERS`, with SASL/PLAIN."""
        return {
            "bootstrap.servers": ",".join(f"{LOCALHOST}:{broker.sasl_port}" for broker in self.brokers),
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": user,
            "sasl.password": USERS[user],
        }

    def admin(self) -> AdminClient:
        return quiet_admin(self.client)

    def new_topic(self, name: str = "", *, partitions: int = 1, replicas: int = 1, **config: str | int) -> str:
        """Create a topic (of a fresh name, unless given one); underscores in option names stand for dots."""
        name = name or new_name()
        options = {option.replace("_", "."): str(value) for option, value in config.items()}
        topic = NewTopic(name, num_partitions=partitions, replication_factor=replicas, config=options)
        admin = self.admin()
        admin.create_topics([topic])[name].result(timeout=20)

        def has_leaders() -> bool:
            found = admin.list_topics(name, timeout=5).topics[name]
            return len(found.partitions) == partitions and all(p.leader >= 0 for p in found.partitions.values())

        wait_until(has_leaders, what=f"leaders of topic {name}")
        with self._consumer("read_uncommitted") as consumer:
            _ends(consumer, [name])  # The metadata names a leader before that broker serves the partition.
        return name

    def wait_for_coordinator(self, group: str, topic: str) -> None:
        """Wait until a group's coordinator answers. That of a new broker needs a moment to load."""

        def answers() -> bool:
            with suppress(KafkaException):
                return consumer.committed([TopicPartition(topic, 0)], 30)[0].error is None
            return False

        with closing(Consumer({**self.client, "group.id": group, **QUIET})) as consumer:
            wait_until(answers, timeout=120, what="the group's coordinator")

    def delete_topic(self, name: str) -> None:
        admin = self.admin()
        admin.delete_topics([name])[name].result(timeout=20)
        wait_until(lambda: name not in admin.list_topics(timeout=5).topics, what=f"the end of topic {name}")

    def topic_option(self, name: str, option: str) -> str | None:
        resource = ConfigResource(ResourceType.TOPIC, name)
        admin = self.admin()
        value: str | None = admin.describe_configs([resource])[resource].result(timeout=20)[option].value
        return value

    def alter_topic(self, name: str, **config: str | int) -> None:
        entries = [
            ConfigEntry(option.replace("_", "."), str(value), incremental_operation=AlterConfigOpType.SET)
            for option, value in config.items()
        ]
        resource = ConfigResource(ResourceType.TOPIC, name, incremental_configs=entries)
        admin = self.admin()
        admin.incremental_alter_configs([resource])[resource].result(timeout=20)

    def allow(self, name: str, operation: AclOperation, *, user: str = "relay", **of: Any) -> None:
        """Let one of `USERS` do this to a topic, or to what `kind` and `pattern` say."""
        acl = AclBinding(*_acl(name, operation, user, **of))
        admin = self.admin()
        admin.create_acls([acl])[acl].result(timeout=20)
        # The controller confirms an ACL before the broker has applied it.
        given = AclBindingFilter(*_acl(name, operation, user, **of))
        wait_until(lambda: admin.describe_acls(given).result(timeout=20), what="the new ACL")

    def disallow(self, name: str, operation: AclOperation, *, user: str = "relay", **of: Any) -> None:
        """Take back what `allow` gave."""
        given = AclBindingFilter(*_acl(name, operation, user, **of))
        admin = self.admin()
        admin.delete_acls([given])[given].result(timeout=20)
        wait_until(lambda: not admin.describe_acls(given).result(timeout=20), what="the removal of the ACL")

    def denials(self, topic: str) -> int:
        """How often somebody was denied a topic, by the brokers' own logs. Not where they run in containers."""
        logs = [broker.server.log.read_text(errors="replace") for broker in self.brokers if broker.server]
        assert logs
        return sum(len(re.findall(f" is Denied .* on resource = Topic:LITERAL:{topic} ", log)) for log in logs)

    def leader(self, topic: str, partition: int = 0) -> Broker:
        found = self.admin().list_topics(topic, timeout=10).topics[topic].partitions[partition].leader
        return next(broker for broker in self.brokers if broker.node == found)

    def in_sync(self, topic: str) -> int:
        """How many replicas of its partitions are in sync."""
        partitions = self.admin().list_topics(topic, timeout=10).topics[topic].partitions.values()
        return sum(len(partition.isrs) for partition in partitions)

    def read(self, *topics: str, isolation: str = "read_committed", timeout: float = 20.0) -> list[Record]:
        """All records of the topics up to now; within a partition in offset order. Waits for open transactions."""
        with self._consumer("read_uncommitted") as consumer:
            ends = _ends(consumer, topics)
        with self._consumer(isolation) as consumer:
            return _read_until(consumer, ends, time.monotonic() + timeout)

    @contextmanager
    def _consumer(self, isolation: str) -> Iterator[Consumer]:
        consumer = Consumer({**self.client, "group.id": uuid4().hex, "isolation.level": isolation, **QUIET})
        try:
            yield consumer
        finally:
            consumer.close()


def _acl(
    name: str,
    operation: AclOperation,
    user: str,
    kind: ResourceType = ResourceType.TOPIC,
    pattern: ResourcePatternType = ResourcePatternType.LITERAL,
) -> tuple[Any, ...]:
    return kind, name, pattern, f"User:{user}", "*", operation, AclPermissionType.ALLOW


def new_name() -> str:
    """A topic's name that nobody has used yet."""
    return f"t-{uuid4().hex[:12]}"


QUIET = {"log_level": 0}


def quiet_admin(client: Mapping[str, Any]) -> AdminClient:
    return AdminClient({**client, **QUIET})


def _ends(consumer: Consumer, topics: Iterable[str]) -> dict[tuple[str, int], int]:
    """The offsets behind the last record of every partition that has any."""
    ends: dict[tuple[str, int], int] = {}
    for topic in topics:
        for partition in consumer.list_topics(topic, timeout=10).topics[topic].partitions:
            low, high = _watermarks(consumer, TopicPartition(topic, partition))
            if high > low:
                ends[topic, partition] = high
    return ends


def _watermarks(consumer: Consumer, partition: TopicPartition) -> tuple[int, int]:
    """First offset and the one behind the last. A topic is listed before its leader has taken over."""
    soon = {KafkaError.NOT_LEADER_FOR_PARTITION, KafkaError.LEADER_NOT_AVAILABLE}
    deadline = time.monotonic() + 20
    while True:
        try:
            low, high = consumer.get_watermark_offsets(partition, timeout=10)
        except KafkaException as error:
            if error.args[0].code() not in soon or time.monotonic() > deadline:
                raise
            time.sleep(0.05)
        else:
            return low, high


def _read_until(consumer: Consumer, ends: dict[tuple[str, int], int], deadline: float) -> list[Record]:
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for topic, partition in ends])
    records: list[Record] = []
    while ends:
        if time.monotonic() > deadline:
            raise TimeoutError(f"partitions {sorted(ends)} were not read to their end; {len(records)} records so far")
        for message in consumer.consume(5000, timeout=0.2):
            if message.error():
                raise KafkaException(message.error())
            records.append(_record(message))
        positions = consumer.position([TopicPartition(topic, partition) for topic, partition in ends])
        for position in positions:
            # Beyond the last record there may be the marker of a transaction, which nobody gets to see.
            if position.offset >= ends[position.topic, position.partition]:
                del ends[position.topic, position.partition]
    return records


def _record(message: Any) -> Record:
    where = message.topic(), message.partition(), message.offset()
    return Record(*where, message.key(), message.value(), message.timestamp()[1], dict(message.headers() or []))


def java(*options: str, plugins: Path | None = None, jars: Sequence[str] = JARS) -> list[str]:
    """A command line up to the class name, with Kafka's jars.

    Raises:
        ServerUnavailable: there is no Java, or no jars.
    """
    folder = maven_jars(*jars)
    logs = [f"-Dorg.slf4j.simpleLogger.{name}" for name in ("defaultLogLevel=warn", "log.kafka.authorizer.logger=info")]
    return [java_program(), *logs, *options, "-cp", f"{folder}/*:{plugins}" if plugins else f"{folder}/*"]


def java_source(source: Path, *arguments: str) -> list[str]:
    """A command line that compiles and runs one Java file with Kafka's jars."""
    return [*java(), str(source), *arguments]


@contextmanager
def new_cluster(
    brokers: int = 1,
    *,
    plugins: Path | None = None,
    jvm: Sequence[str] = QUICK_JVM,
    jars: Sequence[str] = JARS,
    **settings: str | int,
) -> Iterator[KafkaCluster]:
    """A running cluster of one's own.

    Args:
        jvm: the brokers' Java options.
        settings: broker settings over the tests' own; underscores stand for dots, unless the name has dots.

    Raises:
        ServerUnavailable: Kafka or Java cannot be had here.
    """
    with ExitStack() as stack:
        scratch = tempfile.TemporaryDirectory(prefix="relay-test-kafka-", ignore_cleanup_errors=True)
        folder = stack.enter_context(scratch)
        nodes = [
            Broker(
                node,
                Path(folder) / str(node),
                stack.enter_context(FaultProxy(LOCALHOST, free_port())),
                plugins=plugins,
                jvm=jvm,
                jars=jars,
            )
            for node in range(1, brokers + 1)
        ]
        identity = uuid4().hex[:22]
        for broker in nodes:
            broker.folder.mkdir()
            broker.properties.write_text(_properties(broker, nodes, settings))
            tool = [*java("-Xmx128m", *CHEAP_JAVA, plugins=plugins, jars=jars), "kafka.tools.StorageTool"]
            run_quietly(*tool, "format", "-t", identity, "-c", broker.properties)
        for broker in nodes:
            stack.callback(broker.kill)  # nobody needs its data any more
            broker.start(wait=False)
        try:
            wait_until(lambda: all(broker.answers() for broker in nodes), timeout=120, what="Kafka being ready")
        except TimeoutError as error:
            error.add_note("\n".join(broker.server.tail() for broker in nodes))
            raise
        yield KafkaCluster(nodes)


def _properties(broker: Broker, nodes: list[Broker], settings: Mapping[str, str | int]) -> str:
    listeners = f"PLAINTEXT://{LOCALHOST}:{broker.port},SASL_PLAINTEXT://{LOCALHOST}:{broker.sasl_port},PROXIED://"
    protocols = "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,PROXIED:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT"
    behind_proxy = f"{broker.proxy.upstream[0]}:{broker.proxy.upstream[1]}"
    passwords = " ".join(f'user_{user}="{password}"' for user, password in USERS.items())
    values: dict[str, str | int] = {
        "process.roles": "broker,controller",
        "node.id": broker.node,
        "controller.quorum.voters": ",".join(f"{node.node}@{LOCALHOST}:{node.controller_port}" for node in nodes),
        "listeners": f"{listeners}{behind_proxy},CONTROLLER://{LOCALHOST}:{broker.controller_port}",
        "advertised.listeners": f"{listeners}{LOCALHOST}:{broker.proxy.port}",
        "controller.listener.names": "CONTROLLER",
        "inter.broker.listener.name": "PLAINTEXT",
        "listener.security.protocol.map": protocols,
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
            f"org.apache.kafka.common.security.plain.PlainLoginModule required {passwords};"
        ),
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "log.dirs": str(broker.folder / "data"),
        "auto.create.topics.enable": "false",
        "offsets.topic.num.partitions": 4,
        "offsets.topic.replication.factor": min(3, len(nodes)),
        "transaction.state.log.num.partitions": 4,
        "transaction.state.log.replication.factor": min(3, len(nodes)),
        "transaction.state.log.min.isr": min(2, len(nodes)),
        "group.initial.rebalance.delay.ms": 0,
        # The newer group protocol takes its times from the broker. These are the shortest of the classic one.
        "group.consumer.session.timeout.ms": 6000,
        "group.consumer.min.session.timeout.ms": 6000,
        "group.consumer.heartbeat.interval.ms": 1000,
        "group.consumer.min.heartbeat.interval.ms": 1000,
        # The tests' messages carry times of long ago, and Kafka counts a record's age from its own timestamp.
        "log.retention.ms": -1,
        # A node that is back leads again what it led.
        "leader.imbalance.check.interval.seconds": 1 if len(nodes) > 1 else 300,
        "leader.imbalance.per.broker.percentage": 0,
        # A dead node is missed in seconds, so that a test of it is short; one alone is only slow.
        "broker.session.timeout.ms": 4000 if len(nodes) > 1 else 60_000,
        # A killed node can register again only when that session has expired. Kafka's default gives up at that moment.
        "initial.broker.registration.timeout.ms": START_TIMEOUT_S * 1000,
        # Heartbeats are most of the work of an idle broker.
        "broker.heartbeat.interval.ms": 500 if len(nodes) > 1 else 2000,
        # Otherwise an idle controller writes a record twice a second.
        "metadata.max.idle.interval.ms": 0,
        "controller.quorum.fetch.timeout.ms": 1000,
        "controller.quorum.election.timeout.ms": 500,
    }
    values |= {name if "." in name else name.replace("_", "."): value for name, value in settings.items()}
    return "".join(f"{name}={value}\n" for name, value in values.items())


@contextmanager
def mock_cluster(brokers: int = 1, **settings: str) -> Iterator[str]:
    """librdkafka's own mock brokers, in this process: yields the bootstrap servers. Topics appear when used."""
    options = {name.replace("_", "."): value for name, value in settings.items()}
    owner = Producer({"test.mock.num.brokers": brokers, **options, **QUIET})
    found = owner.list_topics(timeout=10).brokers.values()
    yield ",".join(f"{broker.host}:{broker.port}" for broker in found)
    del owner


@contextmanager
def _in_container() -> Iterator[KafkaCluster | None]:
    """A broker that answers where one on this machine would."""
    with FaultProxy(LOCALHOST, free_port()) as proxy:
        broker = Broker(1, Path("/tmp/kafka"), proxy)
        ports = {"PLAINTEXT": broker.port, "SASL_PLAINTEXT": broker.sasl_port, "PROXIED": proxy.upstream[1]}
        listeners = {**ports, "CONTROLLER": broker.controller_port}.items()
        settings = {"listeners": ",".join(f"{name}://:{port}" for name, port in listeners)}
        environment = {"PROPERTIES": _properties(broker, [broker], settings), "IDENTITY": uuid4().hex[:22]}
        with container(
            IMAGE,
            broker.port,
            ready=lambda _host, _port: broker.answers(),
            environment=environment,
            command=["sh", "-ec", IN_THE_IMAGE],
            same_ports=list(ports.values()),
        ) as place:
            yield KafkaCluster([broker]) if place else None


@pytest.fixture(scope="session")
def kafka() -> Iterator[KafkaCluster]:
    """The broker that tests share, in a container where that can be had: leave it running, use topics of your own.

    Auto-create is off.
    """
    with ExitStack() as stack:
        cluster = stack.enter_context(_in_container()) or stack.enter_context(new_cluster())
        # The first request for a group creates the offsets topic. These names hash to its four partitions.
        for group in "abcd":
            cluster.wait_for_coordinator(group, "none")
        yield cluster
