"""What Kafka says of topics, and which of them can be written to, found out before anything is sent to them.

librdkafka asks again for a topic that is missing or denied only at its next refresh, minutes later. So the sink asks
for each topic that is new, or was unavailable last time: one request, about a millisecond. It does not wait for a topic
to appear: if the cluster creates topics itself, the question makes it do so, and the message's next attempt finds it.

A client that was told once that a topic is denied asks for it twice a second for as long as it lives, and the broker
logs each request. So that client is replaced, and the admin client asks for denied topics: it does not ask again.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from concurrent.futures import Future
from typing import Any, Final, NamedTuple

from confluent_kafka import KafkaError, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import AclOperation, AdminClient, ConfigResource, NewTopic, OffsetSpec, ResourceType

from sinks.base import SinkUnavailable
from sinks.kafka.batch_state import BatchState
from sinks.kafka.client import Deadline, KafkaClient, Record
from sinks.kafka.errors import as_outage, describe, error_of, hold, library_log, log

ONE_BY_ONE: Final = 20
"""Further topics are asked for in one request, which makes no cluster create them: a thousand missing topics must not
delay messages for others."""
REMEMBERED: Final = 10_000
_PRODUCERS_ONLY: Final = frozenset({"transactional.id", "transaction.timeout.ms", "enable.idempotence"})
_NO_ANSWER: Final = frozenset({"_TIMED_OUT", "_TRANSPORT", "_ALL_BROKERS_DOWN", "_DESTROY"})
_NO_LEADER: Final = frozenset({"NOT_LEADER_FOR_PARTITION", "LEADER_NOT_AVAILABLE", "UNKNOWN_TOPIC_OR_PART"})
_MOVES: Final = _NO_LEADER | {"UNKNOWN_LEADER_EPOCH", "FENCED_LEADER_EPOCH"}
"""A topic was just made, or another broker leads it from now on."""


class Topic(NamedTuple):
    """What Kafka says of a topic."""

    id: str
    led: list[int]
    """Partitions that have a leader."""
    partitions: int
    writable: bool
    """Whether we may write to it, as far as Kafka tells."""
    readable: bool = True
    replicas: int = 1
    """Of the partition that has the fewest."""
    in_sync: int = 1
    """Replicas in sync, of the partition with a leader that has the fewest."""


class Admin:
    """Asks about topics in a way that makes none: a cluster may create a topic that a producer asks for. `options`: of
    the sink's producers."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._options = {name: value for name, value in options.items() if name not in _PRODUCERS_ONLY}
        self._client: AdminClient | None = None

    def close(self) -> None:
        self._client = None

    def ask(self, deadline: Deadline) -> None:
        """Ask for a sign of life. What librdkafka remembers of a cluster would be none. Raises `SinkUnavailable` if no
        answer."""
        with as_outage():
            answer_of(self._admin().describe_cluster(request_timeout=_seconds(deadline)), deadline)

    def wait(self, deadline: Deadline) -> None:
        """Until it makes sense to ask again."""
        self._admin().poll(deadline.slice())

    def describe(self, names: Collection[str], deadline: Deadline) -> dict[str, Topic | Any]:
        """By name: the topic, or the `KafkaError` for which there is none. Raises `SinkUnavailable`."""
        found: dict[str, Topic | Any] = {}
        asked = TopicCollection(list(names))
        options = {"request_timeout": _seconds(deadline), "include_authorized_operations": True}
        for name, future in self._admin().describe_topics(asked, **options).items():
            try:
                topic = answer_of(future, deadline)
            except KafkaException as error:
                if error_of(error).name() in _NO_ANSWER:
                    raise SinkUnavailable(describe(error_of(error)), unknown=False) from error
                found[name] = error_of(error)
            else:
                found[name] = _topic(topic)
        return found

    def create(self, name: str, partitions: int, options: Mapping[str, str], deadline: Deadline) -> None:
        """Make a topic with the cluster's own number of replicas. Raises `SinkUnavailable` if that fails."""
        topic = NewTopic(name, num_partitions=partitions, replication_factor=-1, config=dict(options))
        try:
            answer_of(self._admin().create_topics([topic])[name], deadline)
        except KafkaException as error:
            if error_of(error).name() != "TOPIC_ALREADY_EXISTS":
                reason = f"topic {name} is missing and cannot be made: {describe(error_of(error))}"
                raise SinkUnavailable(reason, unknown=False) from error

    def options(self, name: str, seconds: float = 2.0) -> dict[str, str] | None:
        """A topic's configuration; None where Kafka does not tell (DESCRIBE_CONFIGS)."""
        resource = ConfigResource(ResourceType.TOPIC, name)
        try:
            found = self._admin().describe_configs([resource], request_timeout=seconds)[resource].result(seconds)
        except (KafkaException, TimeoutError) as error:
            log.info("configuration of topic %s is not known: %s", name, error, code="kafka_topic_unknown")
            return None
        return {option: str(entry.value) for option, entry in found.items()}

    def end(self, topic: str, partition: int, deadline: Deadline) -> int:
        """The offset behind a partition's last record. Raises `SinkUnavailable` if there is no answer."""
        where = TopicPartition(topic, partition)
        asked = {where: OffsetSpec.latest()}  # type: ignore[no-untyped-call]
        while True:
            try:
                futures = self._admin().list_offsets(asked, request_timeout=_seconds(deadline))
                offset = int(answer_of(futures[where], deadline).offset)
                if offset < 0:
                    # Seen under load, without an error, soon after a topic was made.
                    raise KafkaException(KafkaError(KafkaError.LEADER_NOT_AVAILABLE))
                return offset
            except KafkaException as error:
                if error_of(error).name() not in _MOVES or deadline.over:
                    raise SinkUnavailable(f"topic {topic}: {describe(error_of(error))}", unknown=False) from error
                self.wait(deadline)

    def _admin(self) -> AdminClient:
        if self._client is None:
            self._client = AdminClient(self._options, logger=library_log)
        return self._client


class Topics:
    """What is known of the topics of one sink."""

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._available: set[str] = set()
        self._unavailable: set[str] = set()
        self._denied: set[str] = set()
        self._limits: dict[str, int | None] = {}

    def hold_unavailable(self, state: BatchState, client: KafkaClient) -> bool:
        """Decide the messages whose topics cannot be written to. Return whether the client should be replaced, because
        it would ask for a topic without end. Raises `SinkUnavailable` if no broker answers."""
        topics, deadline = {record.topic for record in state.records if isinstance(record, Record)}, state.deadline
        # The new ones first: what was missing a moment ago is likely to be missing still.
        asked = sorted(topics - self._available, key=self._unavailable.__contains__)
        now = [topic for topic in asked if topic not in self._denied][:ONE_BY_ONE]
        later = [topic for topic in asked if topic not in now]
        errors = self._described(later, deadline) if later else {}
        # Where one is there that was not, librdkafka has to learn it too.
        now += [topic for topic in later if topic not in errors and topic in self._unavailable]
        errors |= {topic: error for topic in now if (error := client.topic(topic, deadline).error) is not None}
        if len(self._unavailable) + len(self._available) > REMEMBERED:
            self.forget()
        self._available.update(topic for topic in asked if topic not in errors)
        self._unavailable.difference_update(self._available)
        self._hold(state, errors)
        return any(is_denied(errors.get(topic)) for topic in now)

    def hold_denied(self, state: BatchState) -> None:
        """Decide the messages whose topics must not be written to, when reports do not tell which these are. Raises
        `SinkUnavailable` if no broker answers."""
        topics = sorted({state.record(position).topic for position in state.outcomes.undecided()})
        errors = self._described(topics, state.deadline)
        self._hold(state, {topic: error for topic, error in errors.items() if is_denied(error)})

    def _hold(self, state: BatchState, errors: Mapping[str, Any]) -> None:
        self._available.difference_update(errors)
        self._unavailable.update(errors)
        self._denied &= self._unavailable
        self._denied.update(topic for topic, error in errors.items() if is_denied(error))
        for position in state.outcomes.undecided() if errors else ():
            topic = state.record(position).topic
            if topic in errors:
                state.outcomes[position] = hold(errors[topic], topic)

    def failed(self, topic: str) -> None:
        """A message for it failed: ask before the next one."""
        self._available.discard(topic)

    def forget(self) -> None:
        """Ask for all of them again."""
        self._available.clear()
        self._unavailable.clear()
        self._denied.clear()
        self._limits.clear()

    def limit(self, topic: str) -> int | None:
        """Bytes that the topic takes in one record batch; None where Kafka does not tell (DESCRIBE_CONFIGS)."""
        if topic not in self._limits:
            options = self._admin.options(topic)
            self._limits[topic] = None if options is None else int(options["max.message.bytes"])
        return self._limits[topic]

    def _described(self, topics: list[str], deadline: Deadline) -> dict[str, Any]:
        errors: dict[str, Any] = {}
        for name, found in self._admin.describe(topics, deadline).items():
            if not isinstance(found, Topic):
                errors[name] = found
            elif not found.writable:
                errors[name] = KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)
        return errors


def _topic(said: Any) -> Topic:
    led = [one for one in said.partitions if one.leader is not None and one.leader.id >= 0]
    allowed = said.authorized_operations or (AclOperation.WRITE, AclOperation.READ)
    return Topic(
        str(said.topic_id),
        [one.id for one in led],
        len(said.partitions),
        writable=AclOperation.WRITE in allowed,
        readable=AclOperation.READ in allowed,
        replicas=min((len(one.replicas) for one in said.partitions), default=0),
        in_sync=min((len(one.isr) for one in led), default=0),
    )


def is_denied(error: Any) -> bool:
    return error is not None and error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED


def _seconds(deadline: Deadline) -> float:
    return max(0.1, deadline.left)


def answer_of(future: Future[Any], deadline: Deadline) -> Any:
    """Raises `KafkaException` if Kafka or librdkafka refuses, `SinkUnavailable` if no answer comes in time."""
    while True:
        try:
            return future.result(max(0.01, deadline.slice()))
        except TimeoutError:
            if deadline.over:
                raise SinkUnavailable("no answer in time", unknown=False) from None
