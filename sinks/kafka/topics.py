"""Topic metadata, and the check that a topic is writable before records are produced to it.

librdkafka requests a missing or denied topic again only at its next metadata refresh, minutes later. So the sink
requests each topic that is new or was unavailable: one request of about a millisecond. It does not wait for a topic to
appear. If the cluster auto-creates topics, the request triggers that, and the message's next attempt finds the topic.

A producer that was once denied a topic requests it twice a second for as long as it lives, and the broker logs each
request. So that producer is replaced, and denied topics are checked by the admin client, which does not repeat
requests.
"""

import time
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final, NamedTuple

from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka.admin import AclOperation, AdminClient, ConfigResource, NewTopic, ResourceType

from sinks.base import SinkUnavailable
from sinks.kafka.batch_state import BatchState
from sinks.kafka.client import Deadline, KafkaClient, KafkaRecord
from sinks.kafka.errors import NO_ANSWER, as_outage, deferral, describe, error_of, library_log, log

MAX_SINGLE_REQUESTS: Final = 20
"""The maximum number of new or unavailable topics of one send whose metadata the producer requests one by one. The rest
are described in one admin request, which auto-creates none: a thousand missing topics must not delay other messages.
"""
MAX_CACHED: Final = 10_000
RECOUNT_AFTER_IDLE_S: Final = 0.5
"""The idle seconds after which an ordered sink asks for a topic's partitions again. So after a pause, all relays agree
on a key's partition. librdkafka alone keeps the old number of partitions for five minutes.
"""
RECOUNT_INTERVAL_S: Final = 5.0
"""The seconds between partition recounts of a busy sink. With N topics, each topic is recounted every N intervals."""
_PRODUCERS_ONLY: Final = frozenset({"transactional.id", "transaction.timeout.ms", "enable.idempotence"})
REPLICAS: Final = 3
_REPLICATION_ERRORS: Final = frozenset(
    {"INVALID_REPLICATION_FACTOR", "POLICY_VIOLATION", "INVALID_CONFIG", "INVALID_REQUEST"}
)
"""The errors after which a topic may still be created with the cluster's default replication factor."""


class TopicInfo(NamedTuple):
    """A topic's metadata, and this client's permissions on it."""

    id: str
    with_leader: list[int]
    """The ids of the partitions that have a leader."""
    partitions: int
    writable: bool
    """True if this client may write to the topic, or the broker does not report permissions."""
    readable: bool = True
    replicas: int = 1
    """The lowest number of replicas of any partition."""
    in_sync: int = 1
    """The lowest number of in-sync replicas of any partition that has a leader."""


class Admin:
    """An admin client, connected on first use. Unlike a producer's requests, its requests never auto-create a topic.

    `options` are those of the sink's producers.
    """

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._options = {name: value for name, value in options.items() if name not in _PRODUCERS_ONLY}
        self._client: AdminClient | None = None

    def close(self) -> None:
        self._flush_log()
        self._client = None

    def _flush_log(self) -> None:
        """Pass on the lines that librdkafka has logged. They tell why a request has timed out."""
        if self._client is not None:
            with suppress(KafkaException):
                self._client.poll(0)

    def ping(self, deadline: Deadline) -> None:
        """Check that a broker responds, with a request that librdkafka cannot serve from its cache. Raises
        `SinkUnavailable` if it fails.
        """
        try:
            with as_outage():
                await_result(self._admin().describe_cluster(request_timeout=_request_timeout(deadline)), deadline)
        finally:
            self._flush_log()

    def wait(self, deadline: Deadline) -> None:
        """Block for up to `POLL_INTERVAL_S` seconds, as a pause before a retry, while serving the client's events."""
        self._admin().poll(deadline.slice())

    def describe(self, names: Collection[str], deadline: Deadline) -> dict[str, TopicInfo | Any]:
        """Return each topic's metadata or `KafkaError`, by name. Raises `SinkUnavailable` without a response."""
        descriptions: dict[str, TopicInfo | Any] = {}
        query = TopicCollection(list(names))
        options = {"request_timeout": _request_timeout(deadline), "include_authorized_operations": True}
        for name, future in self._admin().describe_topics(query, **options).items():
            try:
                topic = await_result(future, deadline)
            except KafkaException as error:
                if error_of(error).name() in NO_ANSWER:
                    raise SinkUnavailable(describe(error_of(error)), unknown=False) from error
                descriptions[name] = error_of(error)
            else:
                descriptions[name] = _topic_info(topic)
        return descriptions

    def create(self, name: str, partitions: int, options: Mapping[str, str], deadline: Deadline) -> None:
        """Create a topic with the settings `options`. If it exists, do nothing. Raises `SinkUnavailable` on failure.

        It gets `REPLICAS` replicas, because Kafka's default is one, even in a cluster. If Kafka refuses that, as with
        fewer brokers or by a policy, it gets the cluster's default.
        """
        for replicas in (REPLICAS, -1):
            topic = NewTopic(name, num_partitions=partitions, replication_factor=replicas, config=dict(options))
            try:
                await_result(self._admin().create_topics([topic])[name], deadline)
                return
            except KafkaException as error:
                code = error_of(error).name()
                if code == "TOPIC_ALREADY_EXISTS":
                    return
                if replicas == -1 or code not in _REPLICATION_ERRORS:
                    reason = f"topic {name} is missing and cannot be created: {describe(error_of(error))}"
                    raise SinkUnavailable(reason, unknown=False) from error

    def options(self, name: str, seconds: float = 2.0) -> dict[str, str] | None:
        """Return a topic's settings by name; None if they cannot be read within `seconds`, or DescribeConfigs is
        denied.
        """
        resource = ConfigResource(ResourceType.TOPIC, name)
        try:
            settings = self._admin().describe_configs([resource], request_timeout=seconds)[resource].result(seconds)
        except (KafkaException, TimeoutError) as error:
            log.info("configuration of topic %s is not known: %s", name, error, code="kafka_topic_unknown")
            return None
        return {option: str(entry.value) for option, entry in settings.items()}

    def _admin(self) -> AdminClient:
        if self._client is None:
            with as_outage():
                self._client = AdminClient(self._options, logger=library_log)
        return self._client


class TopicCache:
    """Caches which of a sink's topics are writable, and their size limits."""

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._available: set[str] = set()
        self._unavailable: set[str] = set()
        self._denied: set[str] = set()
        self._limits: dict[str, int | None] = {}
        self._partitions: dict[str, int] = {}
        self._counted_at: dict[str, float] = {}
        self._used_at = 0.0

    def defer_unavailable(self, state: BatchState, client: KafkaClient) -> bool:
        """Check the batch's topics that are not cached as writable, and defer the messages of missing or denied ones.

        Return True if the caller must replace its producers: `client` was denied a topic and would request it for
        ever, or a topic has got more partitions. Raises `SinkUnavailable` if no broker responds.
        """
        topics = {record.topic for record in state.records if isinstance(record, KafkaRecord)}
        deadline = state.deadline
        # Check new topics first, because a topic that was unavailable a moment ago probably still is.
        topics_to_check = sorted(topics - self._available, key=self._unavailable.__contains__)
        if state.ordered:
            topics_to_check += self._due_for_recount(topics & self._available)
        old_counts = {topic: self._partitions[topic] for topic in topics_to_check if topic in self._partitions}
        producer_topics = [topic for topic in topics_to_check if topic not in self._denied][:MAX_SINGLE_REQUESTS]
        admin_topics = [topic for topic in topics_to_check if topic not in producer_topics]
        errors = self._topic_errors(admin_topics, deadline) if admin_topics else {}
        # If an unavailable topic is back, the producer must refresh its metadata too.
        producer_topics += [topic for topic in admin_topics if topic not in errors and topic in self._unavailable]
        for topic in producer_topics:
            if (metadata := client.topic(topic, deadline)).error is None:
                self._note_partitions(topic, len(metadata.partitions))
            else:
                errors[topic] = metadata.error
        grown_topics = [
            topic for topic, count in old_counts.items() if self._partitions[topic] > count and state.ordered
        ]
        for topic in grown_topics:
            text = "topic %s has grown from %d to %d partitions, so keys move to other partitions"
            log.warning(text, topic, old_counts[topic], self._partitions[topic], code="kafka_topic_grown")
        if len(self._unavailable) + len(self._available) > MAX_CACHED:
            self.forget()
        self._available.update(topic for topic in topics_to_check if topic not in errors)
        self._unavailable.difference_update(self._available)
        self._defer(state, errors)
        return bool(grown_topics) or any(is_denied(errors.get(topic)) for topic in producer_topics)

    def end_send(self) -> None:
        """Note the end of a send, from which the sink's idle time counts."""
        self._used_at = time.monotonic()

    def _due_for_recount(self, topics: Collection[str]) -> list[str]:
        now = time.monotonic()
        if now - self._used_at > RECOUNT_AFTER_IDLE_S:
            self._counted_at.clear()  # The sink may have been paused.
        counted_since = now - RECOUNT_INTERVAL_S * len(self._available)
        return [topic for topic in topics if self._counted_at.get(topic, counted_since) <= counted_since]

    def _note_partitions(self, topic: str, count: int) -> None:
        self._partitions[topic] = count
        self._counted_at[topic] = time.monotonic()

    def defer_denied(self, state: BatchState) -> None:
        """Ask Kafka about the topics of the messages without an outcome, and defer the messages whose topic denies
        writes.

        Call this after a failed transaction, whose reports do not name the denied topic. Raises `SinkUnavailable` if no
        broker responds.
        """
        topics = sorted({state.record(position).topic for position in state.outcomes.undecided()})
        errors = self._topic_errors(topics, state.deadline)
        self._defer(state, {topic: error for topic, error in errors.items() if is_denied(error)})

    def _defer(self, state: BatchState, errors: Mapping[str, Any]) -> None:
        self._available.difference_update(errors)
        self._unavailable.update(errors)
        self._denied &= self._unavailable
        self._denied.update(topic for topic, error in errors.items() if is_denied(error))
        if not errors:
            return
        for position in state.outcomes.undecided():
            topic = state.record(position).topic
            if topic in errors:
                state.outcomes[position] = deferral(errors[topic], topic)

    def failed(self, topic: str) -> None:
        """Stop treating the topic as writable, so that `defer_unavailable` checks it again in the next send."""
        self._available.discard(topic)

    def forget(self) -> None:
        """Clear the cache, so that every topic is checked again."""
        self._available.clear()
        self._unavailable.clear()
        self._denied.clear()
        self._limits.clear()
        self._partitions.clear()
        self._counted_at.clear()

    def limit(self, topic: str) -> int | None:
        """Return the topic's `max.message.bytes`, the maximum size of a record batch; None if it cannot be read. Either
        result is cached.
        """
        if topic not in self._limits:
            options = self._admin.options(topic)
            self._limits[topic] = None if options is None else int(options["max.message.bytes"])
        return self._limits[topic]

    def current_limit(self, topic: str) -> int | None:
        """As `limit`, but read a known limit again."""
        if self._limits.get(topic) is not None:
            del self._limits[topic]
        return self.limit(topic)

    def _topic_errors(self, topics: list[str], deadline: Deadline) -> dict[str, Any]:
        errors: dict[str, Any] = {}
        for name, metadata in self._admin.describe(topics, deadline).items():
            if not isinstance(metadata, TopicInfo):
                errors[name] = metadata
            elif not metadata.writable:
                errors[name] = KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)
            else:
                self._note_partitions(name, metadata.partitions)
        return errors


def _topic_info(description: Any) -> TopicInfo:
    with_leader = [
        partition for partition in description.partitions if partition.leader is not None and partition.leader.id >= 0
    ]
    operations = description.authorized_operations or (AclOperation.WRITE, AclOperation.READ)
    return TopicInfo(
        str(description.topic_id),
        [partition.id for partition in with_leader],
        len(description.partitions),
        writable=AclOperation.WRITE in operations,
        readable=AclOperation.READ in operations,
        replicas=min((len(partition.replicas) for partition in description.partitions), default=0),
        in_sync=min((len(partition.isr) for partition in with_leader), default=0),
    )


def is_denied(error: Any) -> bool:
    """Return True if this `KafkaError` denies access to one topic. `errors.denied` is about the client as a whole."""
    return error is not None and error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def _request_timeout(deadline: Deadline) -> float:
    return max(0.1, deadline.left)


def await_result(future: Future[Any], deadline: Deadline) -> Any:
    """Return an admin request's result. Raises `KafkaException` if it failed, `SinkUnavailable` at the deadline."""
    while True:
        try:
            return future.result(max(0.01, deadline.slice()))
        except TimeoutError:
            if deadline.over:
                raise SinkUnavailable("no answer in time", unknown=False) from None
