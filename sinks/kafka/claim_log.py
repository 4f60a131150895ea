"""The claim log: a topic to which each transaction writes one commit record.

The key is the claim's token, and the value is the text of a `CommitRecord`. A token's last record counts. The token
contains the partition of its records, and an offset to start reading from. Each sink has its own topic, so that another
sink's open transaction cannot delay a look-up.

Finding a record by a timestamp would need synchronized clocks, and choosing its partition by a hash would break when
partitions are added. Consumer group offsets would need no look-up. Revisit them when librdkafka no longer hangs while
it adds offsets to a transaction (see `session.py`).
"""

import random
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from typing import Any, Final
from uuid import UUID

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from sinks.base import SinkUnavailable
from sinks.kafka.client import Deadline, DeliveryReport, KafkaRecord, Refused
from sinks.kafka.commit_record import PARTITIONS, CommitRecord, LogPosition, log_position, tag_of
from sinks.kafka.errors import ErrorClass, describe, error_class, log, missing
from sinks.kafka.offsets import await_end, watermarks
from sinks.kafka.reader import consumer_of
from sinks.kafka.topics import Admin, TopicInfo

NEW_PARTITIONS: Final = 8
"""The number of partitions with which the relay creates a claim log."""
RETENTION_MS: Final = 7 * 24 * 3600 * 1000
"""The claim log's `retention.ms`, seven days: longer than a sender could stay stalled."""
CONFIG: Final = {
    "cleanup.policy": "delete",
    "retention.ms": str(RETENTION_MS),
    "retention.bytes": "-1",
    # Retention then depends on the brokers' clock alone.
    "message.timestamp.type": "LogAppendTime",
}
"""The topic settings with which the relay creates a claim log, and which it expects of an existing one."""
_KEY_BYTES: Final = 16
_IGNORED_ERRORS: Final = frozenset({"GROUP_AUTHORIZATION_FAILED", "_TRANSPORT", "_ALL_BROKERS_DOWN"})
"""Consumer errors that reading the claim log ignores: it needs no consumer group, and librdkafka reconnects."""


class ClaimLog:
    """A sink's claim log, the topic `topic`. Creates the topic, looks up commit records in it, and builds new ones for
    the caller to produce. `options` are the librdkafka options of the sink's producers.
    """

    def __init__(self, admin: Admin, options: Mapping[str, Any], topic: str) -> None:
        self._admin = admin
        self._consumer = partial(consumer_of, options, group=topic, prefix=f"topic {topic}: ")
        self.topic = topic
        self._topic_info: TopicInfo | None = None
        self._tag: int | None = None
        self._foreign_logged = False
        self._trimmed_logged: deque[UUID] = deque(maxlen=1000)

    def prepare(self, deadline: Deadline) -> None:
        """Fetch the topic's metadata, and create the topic if it is missing. Raises `SinkUnavailable` on failure.

        Call this method before the other methods. It logs a warning if the topic was replaced, or has unsuitable
        settings.
        """
        previous_info = self._topic_info
        self._topic_info = self._describe_or_create(deadline)
        self._tag = tag_of(self._topic_info.id)
        if previous_info is not None and previous_info.id == self._topic_info.id:
            return
        if previous_info is not None:
            log.warning(
                "topic %s was replaced by another of its name: the results of the claims that were in progress are"
                " lost, and their messages may arrive twice",
                self.topic,
                code="kafka_claim_log_replaced",
            )
        self._check_options()

    def write_position(self, current_position: LogPosition | None, deadline: Deadline) -> LogPosition:
        """Return the partition for a sender's next commit records, with its end offset. Raises `SinkUnavailable`.

        `current_position` is the sender's current position, if any. Its partition is kept while it has a leader and the
        topic was not replaced. Otherwise a random partition with a leader is chosen.
        """
        with_leader = []
        if self._topic_info:
            with_leader = [partition_id for partition_id in self._topic_info.with_leader if partition_id < PARTITIONS]
        if (
            current_position is not None
            and current_position.tag == self._tag
            and current_position.partition in with_leader
        ):
            partition = current_position.partition
        else:
            partition = random.choice(with_leader or [0])
        with self._consumer("read_uncommitted") as consumer:
            end = await_end(consumer, TopicPartition(self.topic, partition), deadline)
        return LogPosition(partition, end, self._tag)

    def forgotten(self, token: UUID) -> bool:
        """Return True if the token's commit records are gone, because the topic was deleted and created again since the
        token was made. It compares with the topic that `prepare` last saw.
        """
        return log_position(token).tag not in {None, self._tag}

    def record(self, token: UUID, committed: CommitRecord, time_ms: int) -> KafkaRecord:
        """Build the Kafka record that stores `committed` for this token. It is not produced here. `time_ms` is its
        timestamp by the database's clock, in milliseconds since 1970.
        """
        value = committed.to_text().encode()
        return KafkaRecord(self.topic, value, token.bytes, time_ms, [], len(value) + 128, log_position(token).partition)

    def check(self, report: DeliveryReport) -> None:
        """Raise `SinkUnavailable` if a commit record's delivery report has an error of the topic, the cluster or the
        record. Success, time-outs and errors of the producer raise nothing.
        """
        error = report.error if isinstance(report, Refused) else report
        if isinstance(error, KafkaError) and error_class(error) in {
            ErrorClass.TOPIC,
            ErrorClass.CLUSTER,
            ErrorClass.BAD_RECORD,
        }:
            raise SinkUnavailable(f"topic {self.topic}: {describe(error)}", unknown=False)

    def find(self, tokens: Collection[UUID], deadline: Deadline, *, wait: bool = True) -> dict[UUID, CommitRecord]:
        """Return the latest commit record of each token that has a committed one. Raises `SinkUnavailable`.

        An open transaction hides its own records and all later ones of the partition. With `wait`, wait until it ends,
        at most until the deadline. Otherwise the hidden records count as not committed.
        """
        tokens_by_partition: dict[int, list[UUID]] = {}
        for token in tokens:
            if not self.forgotten(token):
                tokens_by_partition.setdefault(log_position(token).partition, []).append(token)
        commit_records: dict[UUID, CommitRecord] = {}
        for partition, partition_tokens in tokens_by_partition.items():
            commit_records |= self._find_in_partition(partition, partition_tokens, deadline, wait)
        return commit_records

    def _find_in_partition(
        self, partition: int, tokens: list[UUID], deadline: Deadline, wait: bool
    ) -> dict[UUID, CommitRecord]:
        topic_partition = TopicPartition(self.topic, partition)
        keys = {token.bytes: token for token in tokens}
        with self._consumer("read_uncommitted") as consumer:
            first_offset, end = watermarks(consumer, topic_partition, max(0.1, deadline.left))
            start = max(first_offset, min(log_position(token).offset for token in tokens))
            records = [(offset, key) for offset, key, _ in self._read(consumer, partition, start, end, keys, deadline)]
        self._log_trimmed(set(tokens) - {keys[key] for _, key in records}, first_offset)
        offsets = [offset for offset, _ in records]
        if not offsets:
            return {}
        with self._consumer("read_committed") as consumer:
            end = offsets[-1] + 1
            if not wait:
                # Stop before the first open transaction, where a read_committed consumer would wait.
                end = min(end, watermarks(consumer, topic_partition, max(0.1, deadline.left))[1])
            commit_records = self._read(consumer, partition, offsets[0], end, keys, deadline)
            return {keys[key]: committed for _, key, committed in commit_records}

    def _log_trimmed(self, tokens: Collection[UUID], first_offset: int) -> None:
        """Warn once for each token whose commit record Kafka may have deleted, because the token points before
        `first_offset`. The caller passes only tokens for which no record was found.
        """
        for token in tokens:
            position = log_position(token)
            # A token that was made before the claim log's end was known has neither a tag nor an offset.
            has_position = position.tag is not None or position.offset > 0
            if has_position and position.offset < first_offset and token not in self._trimmed_logged:
                self._trimmed_logged.append(token)
                template = (
                    "topic %s was trimmed, and may have lost the record of claim %s: its messages may arrive twice"
                )
                log.warning(template, self.topic, token, code="kafka_claim_forgotten")

    def _read(
        self, consumer: Consumer, partition: int, start: int, end: int, keys: Collection[bytes], deadline: Deadline
    ) -> Iterator[tuple[int, bytes, CommitRecord]]:
        """Yield offset, key and commit record of each record of the partition with one of these keys, from offset
        `start` to just before `end`. Raises `SinkUnavailable` if `end` is not reached by the deadline.
        """
        if start < end:
            consumer.assign([TopicPartition(self.topic, partition, start)])
        position = start
        while position < end:
            if deadline.over:
                reason = f"a transaction is open in partition {partition}, or no answer in time"
                raise SinkUnavailable(f"topic {self.topic}: {reason}", unknown=False)
            for message in consumer.consume(1000, timeout=deadline.slice()):
                error = message.error()
                if error is not None and error.name() in _IGNORED_ERRORS:
                    continue
                if error is not None:
                    raise KafkaException(error)
                offset = message.offset() or 0
                key = bytes(message.key() or b"")
                is_wanted = key in keys and offset < end
                committed = self._parse(message) if is_wanted else None
                if committed is not None:
                    yield offset, key, committed
                elif len(key) != _KEY_BYTES:
                    self._log_foreign_record(message)
            # A transaction marker takes an offset too, and is never returned to consumers.
            (reached,) = consumer.position([TopicPartition(self.topic, partition)])
            position = max(position, reached.offset)

    def _parse(self, message: Any) -> CommitRecord | None:
        """Return the commit record in a Kafka record's value. If the value is invalid, warn once and return None."""
        try:
            return CommitRecord.from_text((message.value() or b"").decode())
        except ValueError:
            self._log_foreign_record(message)
            return None

    def _log_foreign_record(self, message: Any) -> None:
        if not self._foreign_logged:
            self._foreign_logged = True
            template = "topic %s holds records that no relay wrote, such as partition %d, offset %d: they are skipped"
            log.warning(template, self.topic, message.partition(), message.offset(), code="kafka_claim_log_foreign")

    def _describe_or_create(self, deadline: Deadline) -> TopicInfo:
        created = False
        while True:
            description = self._admin.describe([self.topic], deadline)[self.topic]
            if isinstance(description, TopicInfo):
                # A topic that was just created may take a moment to appear, and to get leaders.
                if len(description.with_leader) >= (description.partitions if created else 1):
                    return description
            elif not missing(description):
                raise SinkUnavailable(f"topic {self.topic}: {describe(description)}", unknown=False)
            elif not created:
                self._admin.create(self.topic, NEW_PARTITIONS, CONFIG, deadline)
                created = True
                continue
            if deadline.over:
                raise SinkUnavailable(f"topic {self.topic} has no leader", unknown=False)
            self._admin.wait(deadline)

    def _check_options(self) -> None:
        """Log a warning for each setting of the topic that `wrong_options` finds unsuitable."""
        for option, value, expected in wrong_options(self._admin.options(self.topic) or {}):
            template = "topic %s: %s is %s; expected %s"
            log.warning(template, self.topic, option, value, expected, code="kafka_claim_log_options")


def wrong_options(options: Mapping[str, str]) -> Iterator[tuple[str, str, str]]:
    """Yield name, value and expected value of each of a claim log's topic settings that differs from `CONFIG`. A
    missing setting and a longer retention are accepted.
    """
    for option, expected in CONFIG.items():
        value = options.get(option, expected)
        is_longer = option == "retention.ms" and (int(value) == -1 or int(value) >= RETENTION_MS)
        if value != expected and not is_longer:
            yield option, value, expected
