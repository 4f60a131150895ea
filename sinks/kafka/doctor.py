"""The Kafka checks of `relay doctor`: the topics that a sink needs, their replicas and retention, and its ACLs."""

from __future__ import annotations

import shlex
from collections.abc import Generator, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from sinks.doctor import NOT_CHECKED, Backlog, BuiltInKind, Finding
from sinks.kafka.access import AccessChecker
from sinks.kafka.claim_log import CONFIG, NEW_PARTITIONS, wrong_options
from sinks.kafka.client import Deadline
from sinks.kafka.errors import describe, missing
from sinks.kafka.schema_registry.options import WAITING_SUBJECT
from sinks.kafka.topics import TopicInfo, is_denied
from sinks.quantities import about_duration

if TYPE_CHECKING:
    from sinks.kafka.schema_registry.encoder import RecordEncoder

_kind: Final = partial(BuiltInKind.on_page, "kafka")

MISSING: Final = _kind(
    "kafka_topic_missing",
    "problem",
    "The messages for this topic wait in the outbox until it exists. In an ordered sink, so do the later messages of "
    "their keys, whatever their topic.",
    "Create the topic, or correct the sink's topic template. Adding partitions later can break the order of keys.",
    when="A topic does not exist, and the cluster does not report that it creates topics automatically.",
    check="Compare the name in the finding with the output of `kafka-topics.sh --list`.",
)
DENIED: Final = _kind(
    "kafka_denied",
    "problem",
    "The messages that need this permission wait in the outbox until it is granted.",
    "Add the ACL for the sink's user.",
    when="Kafka does not let the sink's user write to a topic. With `exactly_once`, the missing permission can also be "
    "for the claims topic or for the transactional ids.",
    check="If the user has no permission at all on a topic, Kafka does not reveal whether the topic exists, so check "
    "the name too. The doctor can check transactional ids only for a SASL user with `Describe` on the cluster.",
)
OFFLINE: Final = _kind(
    "kafka_partition_offline",
    "problem",
    "A partition without a leader takes no records, so the messages of its keys wait.",
    "Start the brokers that hold its replicas. An unclean leader election can lose acknowledged records.",
    when="A partition has no leader.",
    check="`kafka-topics.sh --describe --topic TOPIC` shows which brokers hold the partition's replicas.",
)
NOT_IN_SYNC: Final = _kind(
    "kafka_not_in_sync",
    "problem",
    "Kafka refuses writes to these partitions, or keeps fewer copies than the topic asks for.",
    "Start the missing brokers. If the topic has fewer replicas than min.insync.replicas, add replicas or lower it.",
    when="A partition has fewer in-sync replicas than `min.insync.replicas` demands.",
    check="Run `kafka-topics.sh --describe --topic TOPIC`, and compare `Isr` with `Replicas`.",
)
ONE_COPY: Final = _kind(
    "kafka_one_copy",
    "advice",
    "Kafka may acknowledge a message that only one broker has. If that broker loses its data, the message is lost.",
    "Use three replicas and min.insync.replicas = 2.",
    when="A topic has `min.insync.replicas = 1`. On a development broker, you can ignore this advice.",
)
EXPIRES: Final = _kind(
    "kafka_expires_on_arrival",
    "problem",
    'With timestamp = "written", retention counts from the insert. Kafka may delete these records unread.',
    'Raise retention.ms until consumers have caught up, or set timestamp = "sent". Pause the sink until you have done '
    "so.",
    when="A topic uses the time of the insert as its timestamp, and a due message is already older than half of "
    "`retention.ms`.",
)
RETENTION: Final = _kind(
    "kafka_retention",
    "advice",
    "The backlog arrives at once. If consumers need longer for it than the retention, they miss records.",
    "Raise retention.ms until consumers have caught up, or give the sink a window.",
    when="A due message is older than half of a topic's `retention.ms`.",
    check="Compare the retention in the finding with the time that your consumers need for the backlog in `relay "
    "status`.",
)
CLAIMS: Final = _kind(
    "kafka_claims_topic",
    "problem",
    "If Kafka removes the record of a claim too early, its messages may arrive twice after a crash.",
    "Give the topic the settings with which the relay creates it.",
    when="The claims topic of a sink with `exactly_once` is compacted, has a size limit, keeps records for less than "
    "seven days, or does not use `LogAppendTime`.",
)
INTERNAL_TOPIC: Final = _kind(
    "kafka_internal_topic",
    "problem",
    "Kafka cannot create this internal topic, so transactions or consumer groups only time out.",
    "Start more brokers, or lower the setting and restart the brokers. A single broker needs 1 for "
    "offsets.topic.replication.factor, transaction.state.log.replication.factor and transaction.state.log.min.isr.",
    when="The sink uses `exactly_once` or consumer groups, and the internal topic for that needs more replicas than "
    "there are brokers. Kafka's default is three.",
    check="This check needs `Describe` on `__transaction_state` or `__consumer_offsets`, and `DescribeConfigs` on the "
    "cluster.",
)
SCHEMA: Final = _kind(
    "kafka_schema_unavailable",
    "problem",
    "The messages that need this schema wait in the outbox until the relay can fetch and use it.",
    "Register the schema, or correct the sink's schema_registry table.",
    when="The [Schema Registry](../../sinks/schema-registry.md) cannot be reached, lacks the subject, or returns a "
    "schema that the relay cannot load.",
)


def schema_findings(encoder: RecordEncoder, destinations: Sequence[str], deadline: Deadline) -> list[Finding]:
    """Return a finding for each Schema Registry subject of these destinations that has no usable schema, and
    `NOT_CHECKED` if subjects depend on the messages.
    """
    findings = []
    # A shadow copy is encoded with the subject of its original topic.
    for destination in dict.fromkeys(name.removesuffix("-shadow") for name in destinations):
        for subject, error in encoder.check(destination, deadline):
            if subject is None:
                findings.append(NOT_CHECKED.found("schemas: their subjects depend on the messages"))
            elif error is not None:
                findings.append(SCHEMA.found(f'subject "{subject}": {error}'))
    return list(dict.fromkeys(findings))


class ClusterChecks:
    """The doctor's checks of one cluster, with the sink's producer `options`. Methods may raise `SinkUnavailable`."""

    def __init__(self, options: Mapping[str, Any], deadline: Deadline) -> None:
        self._options = options
        self._deadline = deadline
        self._admin = AccessChecker(options)

    def close(self) -> None:
        self._admin.close()

    def supported(self) -> bool:
        """Return True if the cluster takes admin requests, which the other checks need."""
        return self._admin.takes_admin_requests(self._deadline)

    def topics(self, backlog: Backlog, *, stamps_written: bool) -> Iterator[Finding]:
        """Yield findings about each topic in `backlog.destinations`: existence, Write permission, leaders, replicas and
        retention. `stamps_written` is True if the sink has `timestamp = "written"`.
        """
        names = [name for name in backlog.destinations if not name.startswith(WAITING_SUBJECT)]
        if not names:
            yield NOT_CHECKED.found("topics: their names depend on the messages, and no message is waiting")
            return
        descriptions = self._admin.describe(names, self._deadline)
        missing_names = [
            name for name, topic in descriptions.items() if not isinstance(topic, TopicInfo) and missing(topic)
        ]
        if missing_names and not self._creates_topics():
            for name in missing_names:
                yield MISSING.found(
                    f'topic "{name}" does not exist', self._command("topics", "--create", "--topic", name)
                )
        for name in sorted(descriptions.keys() - missing_names):
            settings = yield from self._check_topic(name, descriptions[name], ("Write",))
            if settings:
                yield from self._check_retention(name, settings, backlog.age, stamps_written)

    def transactions(self, sink: str, name: str) -> Iterator[Finding]:
        """Yield findings about what `exactly_once` needs: the claim log, which is the topic `name`, and the ACL for the
        transactional ids of the sink named `sink`.
        """
        yield from self._check_internal_topic("__transaction_state", "transaction.state.log")
        topic = self._admin.describe([name], self._deadline)[name]
        if isinstance(topic, TopicInfo) or not missing(topic):
            settings = yield from self._check_topic(name, topic, ("Write", "Read"))
            for option, value, expected in wrong_options(settings):
                summary = f'topic "{name}" has {option} = {value}; expected {expected}'
                yield CLAIMS.found(summary, self._alter_command(name, option, expected))
        elif not self._admin.may_create(name, NEW_PARTITIONS, CONFIG, self._deadline):
            yield DENIED.found(
                f'topic "{name}" is missing, and Create is denied', self._acl_command("Create", "--topic", name)
            )
        prefix = f"outbox-relay.{sink}."
        is_allowed = self._admin.may_transact(prefix, self._deadline)
        if is_allowed is None:
            summary = f'the ACL of transactional ids "{prefix}*": that needs a SASL user with Describe on the cluster'
            yield NOT_CHECKED.found(summary, self._acl_command("Describe", "--cluster"))
        elif not is_allowed:
            command = self._acl_command("Write", "--transactional-id", prefix, "--resource-pattern-type", "prefixed")
            yield DENIED.found(f'no ACL allows Write on transactional ids "{prefix}*"', command)

    def offsets_topic(self) -> Iterator[Finding]:
        """Yield findings about the internal topic that consumer groups need."""
        yield from self._check_internal_topic("__consumer_offsets", "offsets.topic")

    def _check_internal_topic(self, name: str, prefix: str) -> Iterator[Finding]:
        """Check a topic that Kafka creates on first use, from the broker settings that start with `prefix`."""
        topic = self._admin.describe([name], self._deadline)[name]
        exists = isinstance(topic, TopicInfo)
        if not exists and not missing(topic):
            return
        brokers, settings = self._admin.brokers(self._deadline)
        factor = f"{prefix}.replication.factor"
        min_isr = f"{prefix}.min.isr"
        replicas = topic.replicas if exists else int(settings.get(factor, brokers))
        if not exists and replicas > brokers:
            yield INTERNAL_TOPIC.found(f'topic "{name}" needs {factor} = {replicas} brokers; running: {brokers}')
        elif not exists and not settings and brokers < 3:
            yield NOT_CHECKED.found(
                f"{factor}: that needs DescribeConfigs", self._acl_command("DescribeConfigs", "--cluster")
            )
        elif int(settings.get(min_isr, 1)) > replicas:
            yield NOT_IN_SYNC.found(f'topic "{name}" has replication factor {replicas}, but {min_isr} is higher')

    def _creates_topics(self) -> bool:
        client_allows = str(self._options.get("allow.auto.create.topics", True)).lower() == "true"
        return client_allows and self._admin.creates_topics(self._deadline)

    def _check_topic(
        self, name: str, topic: Any, operations: tuple[str, ...]
    ) -> Generator[Finding, None, Mapping[str, str]]:
        """Yield findings about a topic's permissions, leaders and replicas. Return its settings; empty if unreadable.

        `topic` is its `TopicInfo`, or the `KafkaError` from describing it. `operations` are the required ACL
        operations.
        """
        if not isinstance(topic, TopicInfo) and not is_denied(topic):
            yield MISSING.found(f'topic "{name}": {describe(topic)}', self._describe_command(name))
            return {}
        permissions = {"Write": topic.writable, "Read": topic.readable} if isinstance(topic, TopicInfo) else {}
        for operation in operations:
            if not permissions.get(operation):
                yield DENIED.found(
                    f'{operation} on topic "{name}" is denied', self._acl_command(operation, "--topic", name)
                )
        if not isinstance(topic, TopicInfo):
            return {}
        if offline_count := topic.partitions - len(topic.with_leader):
            summary = f'topic "{name}", partitions without a leader: {offline_count} of {topic.partitions}'
            yield OFFLINE.found(summary, self._describe_command(name))
        settings = self._admin.options(name, max(0.1, self._deadline.left))
        if settings is None:
            summary = f'retention and min.insync.replicas of topic "{name}": that needs DescribeConfigs'
            yield NOT_CHECKED.found(summary, self._acl_command("DescribeConfigs", "--topic", name))
            return {}
        yield from self._check_replicas(name, topic, int(settings.get("min.insync.replicas", 1)))
        return settings

    def _check_replicas(self, name: str, topic: TopicInfo, min_in_sync: int) -> Iterator[Finding]:
        if topic.with_leader and topic.in_sync < min_in_sync:
            summary = (
                f'topic "{name}" has min.insync.replicas = {min_in_sync}, and a partition with {topic.in_sync} in sync'
            )
            yield NOT_IN_SYNC.found(summary, self._describe_command(name))
        elif min_in_sync < 2:
            summary = f'topic "{name}" has min.insync.replicas = {min_in_sync} and replication factor {topic.replicas}'
            command = (
                self._alter_command(name, "min.insync.replicas", "2")
                if topic.replicas > 2
                else self._describe_command(name)
            )
            yield ONE_COPY.found(summary, command)

    def _check_retention(
        self, name: str, settings: Mapping[str, str], age: float, stamps_written: bool
    ) -> Iterator[Finding]:
        retention_s = int(settings.get("retention.ms", -1)) / 1000
        if retention_s >= 0 and age > retention_s / 2 and "delete" in settings.get("cleanup.policy", "delete"):
            kind = (
                EXPIRES if stamps_written and settings.get("message.timestamp.type") != "LogAppendTime" else RETENTION
            )
            summary = (
                f'topic "{name}" keeps records for {about_duration(retention_s)}; '
                f"a message waits for {about_duration(age)}"
            )
            yield kind.found(
                summary, self._alter_command(name, "retention.ms", str(round((retention_s + 2 * age) * 1000)))
            )

    def _describe_command(self, name: str) -> str:
        return self._command("topics", "--describe", "--topic", name)

    def _alter_command(self, name: str, option: str, value: str) -> str:
        return self._command("configs", "--alter", "--topic", name, "--add-config", f"{option}={value}")

    def _acl_command(self, operation: str, *resource: str) -> str:
        user = self._admin.principal or "User:NAME"
        return self._command("acls", "--add", "--allow-principal", user, "--operation", operation, *resource)

    def _command(self, name: str, *arguments: str) -> str:
        brokers = str(self._options.get("bootstrap.servers", ""))
        return shlex.join([f"kafka-{name}.sh", "--bootstrap-server", brokers, *arguments])
