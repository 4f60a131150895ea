"""Reads a Kafka sink's topics as a member of a consumer group. `progress.py` describes the content of the commits, and
`membership.py` explains how commits renew the leases.

librdkafka sends the heartbeats. While the consumer has no free capacity, the partitions are paused and polled, so that
a long job causes no rebalance.
"""

import re
import time
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Any, Final

from confluent_kafka import OFFSET_END, Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.basics.patterns import matches, overlap
from sinks.contract.sources import BrokerLease, CannotRewind, Measurement, Owner, Record, Source, Subscription
from sinks.kafka.client import POLL_INTERVAL_S
from sinks.kafka.errors import as_outage, denied, describe, error_of, library_log, log
from sinks.kafka.groups import Partition
from sinks.kafka.lag import GroupLag, report_gap
from sinks.kafka.listeners import bootstrap_addresses
from sinks.kafka.membership import PROOFS_PER_LEASE, Membership, is_classic, lease_s_of
from sinks.kafka.offsets import offsets_at, offsets_of
from sinks.kafka.options import KafkaOptions
from sinks.kafka.progress import Progress
from sinks.kafka.reader import consumer_of
from sinks.kafka.records import CREATED_AT, KIND, MESSAGE_ID, RENAMED, TOMBSTONE, topic_problem
from sinks.shared.envelopes.reading import RawRecord, Unreadable, plain_record, record_of, text_of

COMMIT_INTERVAL_S: Final = 0.1
PAUSE_AFTER_S: Final = 1.0
"""The seconds without free capacity after which partitions are paused. A pause discards librdkafka's prefetch."""
NO_ANSWER: Final = "the group's coordinator does not answer"

_FIELDS: Final = frozenset({MESSAGE_ID, KIND, CREATED_AT})
_WRITTEN_NAMES: Final = {sent: written for written, sent in RENAMED.items()}
_CLIENT_ID: Final = re.compile(r"outbox-relay-.+\.([0-9a-f]{6})")
"""The `client.id` of an ordered consumer: the sink's default, followed by the relay's id."""


class KafkaSource(Source):
    """One consumer of a group. `options` are the librdkafka options of the sink's producers."""

    def __init__(
        self, config: SinkConfig[KafkaOptions], options: Mapping[str, Any], subscription: Subscription, owner: Owner
    ) -> None:
        self._options = options
        self._owner = owner
        self._group = subscription.group
        self._timeout = config.send_timeout
        self._topics = _topics_of(config, subscription)
        # A configured client.id stays as it is, because the broker's quotas may depend on it.
        self._shows_relay_id = subscription.ordered and options.get("client.id") == f"outbox-relay-{config.name}"
        self._subscription = subscription
        self._lease_s = lease_s_of(options, subscription.lease_s)
        self._coordinator_timeout_s = min(self._timeout, self._lease_s / PROOFS_PER_LEASE)
        """The longest wait for the group's coordinator. No lease is renewed meanwhile."""
        self._lag = GroupLag(options, self._group, self._timeout, self._partitions)
        self._member: Membership | None = None
        self._consumer: Any = None
        self._progress: dict[Partition, Progress | None] = {}
        """The progress of each assigned partition; None until the partition is first read."""
        self._buffers: dict[Partition, list[Any]] = {}
        """The messages that librdkafka has returned, and that have not yet fitted into a fetch."""
        self._withheld: list[Record] | None = None
        """The records that wait until Kafka confirms a commit, whose note tells the next owner about a crash."""
        self._commit_error = NO_ANSWER
        self._error: str | None = None
        self._is_denied = False
        """True if access to a topic is denied. librdkafka reports that once, so only a new record clears the flag."""
        self._is_paused = False
        self._polled_at = self._committed_at = 0.0

    def fetch(self, most: int, wait_s: float) -> Sequence[Record]:
        if any(progress and progress.lease.is_lost() for progress in self._progress.values()):
            # The process was frozen or cut off, so the group may have gone on without it.
            self._error = f"no commit has succeeded for {self._lease_s:.0f} s: {self._commit_error}"
            log.warning("group %s: %s", self._group, self._error, code="source_unavailable")
            self._leave()
        with as_outage():
            member = self._member or self._join()
            self._commit_periodically(member)
            records = self._read(member, most, wait_s)
            if records:
                self._error = None
                self._is_denied = False
            elif self._error is not None:
                self._check_recovery(self._error)
        return records

    def acknowledge(self, records: Sequence[Record], *, are_stored: bool = False) -> None:
        for record in records:
            progress, offset = record.position
            del progress.unfinished[offset]

    def release(self, records: Sequence[Record]) -> None:
        for record in records:
            record.position[0].released += 1

    def close(self) -> None:
        self._lag.close()
        self._commit(self._progress, is_running=False)
        self._leave(self._timeout)

    def lag(self) -> int:
        return self._lag.count()

    def measure(self) -> Measurement:
        return self._lag.measure()

    def rewind(self, to_ms: int) -> None:
        with consumer_of(self._options, "read_committed", self._group) as consumer:
            if not (partitions := self._partitions(consumer)):
                raise CannotRewind(f"Kafka has no topic {', '.join(self._topics)}")
            ends = offsets_at(consumer, partitions, OFFSET_END, self._timeout)
            offsets = offsets_at(consumer, partitions, max(to_ms, 0), self._timeout)
            starts = [
                TopicPartition(*partition, ends[partition] if offset < 0 else offset)
                for partition, offset in offsets.items()
            ]
            try:
                offsets_of(consumer.commit(offsets=starts, asynchronous=False))
            except KafkaException as error:
                if error_of(error).code() != KafkaError.UNKNOWN_MEMBER_ID:
                    raise
                raise CannotRewind(
                    f'group "{self._group}" still has consumers, and Kafka rewinds only a group without any:'
                    " pause the sink, and try again once its running jobs have ended"
                ) from error

    def relay_ids(self) -> list[str]:
        # `GroupReader.groups` explains why a relay must not send this request.
        with as_outage():
            admin = AdminClient({**self._options, "log_level": 2}, logger=library_log)
            admin.poll(0)  # With OAUTHBEARER this fetches the token.
            group = admin.describe_consumer_groups([self._group], request_timeout=self._timeout)[self._group].result()
        relay_ids = []
        for member in group.members:
            if (match := _CLIENT_ID.fullmatch(member.client_id)) is None:
                continue
            # Members that read other topics under the same group name take no records from this sink.
            partitions = member.assignment.topic_partitions
            if any(matches(topic, partition.topic) for topic in self._topics for partition in partitions):
                relay_ids.append(match[1])
        return relay_ids

    def conflict_with(self, other: Source) -> str | None:
        if not (isinstance(other, KafkaSource) and other._group == self._group):
            return None
        common_topics = [
            topic for topic in self._topics if any(overlap(topic, other_topic) for other_topic in other._topics)
        ]
        if not (common_topics and bootstrap_addresses(self._options) & bootstrap_addresses(other._options)):
            return None
        return f'topic "{common_topics[0]}" in group "{self._group}". Give each sink its own consume.group'

    # The membership.

    def _join(self) -> Membership:
        options: dict[str, Any] = {
            "fetch.wait.max.ms": 100,
            "fetch.queue.backoff.ms": 10,
            "queued.max.messages.kbytes": 16_384,
            "queued.min.messages": 20_000,
            # The consumer notices a new topic or partition within this interval.
            "topic.metadata.refresh.interval.ms": 10_000,
            "max.poll.interval.ms": round(1000 * max(300, self._lease_s)),
        }
        # With the newer group protocol, the broker controls these settings.
        classic_options = {
            "partition.assignment.strategy": "cooperative-sticky",
            "session.timeout.ms": round(1000 * self._lease_s),
            "heartbeat.interval.ms": 1000,
        }
        fixed_options = {
            "group.id": self._group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "allow.auto.create.topics": False,
            "log_level": 2,  # Otherwise librdkafka warns about each producer option.
            "error_cb": self._on_error,
        }
        options = {
            **options,
            **(classic_options if is_classic(self._options) else {}),
            **self._options,
            **fixed_options,
        }
        if self._shows_relay_id and self._owner.relay_id:
            options["client.id"] += f".{self._owner.relay_id}"
        self._member = member = Membership(options, self._options, self._lease_s, self._on_proof, self._on_refusal)
        self._consumer = member.consumer
        topics = [_regex(topic) if {"*", "?"} & {*topic} else topic for topic in self._topics]
        self._consumer.subscribe(topics, on_assign=self._on_assign, on_revoke=self._on_revoke, on_lost=self._on_lost)
        return member

    def _leave(self, wait_s: float = 0.0) -> None:
        """Close the client without a further commit."""
        self._forget(list(self._progress))
        member = self._member
        self._member = None
        self._consumer = None
        self._withheld = None
        self._is_paused = False
        if member is not None:
            member.leave(wait_s)

    # A client that is being closed also runs these three callbacks, from another thread. They ignore that client.

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if consumer is self._consumer:
            self._progress |= dict.fromkeys((partition.topic, partition.partition) for partition in partitions)

    def _on_revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if consumer is self._consumer:
            revoked_partitions = [(partition.topic, partition.partition) for partition in partitions]
            leases = [progress.lease for partition in revoked_partitions if (progress := self._progress.get(partition))]
            if leases:
                self._owner.wind_down(leases)
            # librdkafka releases the partitions only after Kafka has answered this commit.
            self._commit(revoked_partitions, is_running=False)
            self._on_lost(consumer, partitions)

    def _on_lost(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if consumer is self._consumer:
            self._forget([(partition.topic, partition.partition) for partition in partitions])
            if self._is_paused:  # A partition that comes back would still be paused.
                consumer.resume(partitions)

    def _forget(self, partitions: Iterable[Partition]) -> None:
        for partition in partitions:
            self._buffers.pop(partition, None)
            if progress := self._progress.pop(partition, None):
                progress.lease.lose()

    # Fetching.

    def _read(self, member: Membership, limit: int, wait_s: float) -> list[Record]:
        backlog = [message for messages in self._buffers.values() for message in messages]
        is_full = self._withheld is not None or sum(map(len, backlog)) >= self._subscription.fetch_bytes
        has_next = limit and backlog and self._withheld is None
        poll_limit = 0 if is_full else max(limit - len(backlog), 0)
        poll_wait_s = 0.0 if has_next else wait_s
        self._buffer_messages(self._poll(poll_limit, poll_wait_s))
        if self._withheld is None:
            if not (limit and self._load_progress(self._buffers)):
                return []
            records, needs_commit = self._records_of(self._take_messages(limit))
            if not needs_commit:
                return records
            self._withheld = records
            self._commit_now()
        elif not member.pending_commits and self._has_failed_commit():
            self._commit_now()
        if member.pending_commits or self._has_failed_commit():
            return []
        records, self._withheld = self._withheld, None
        return [record for record in records if not record.lease.is_lost()]

    def _poll(self, limit: int, wait_s: float) -> list[Any]:
        consumer = self._consumer
        if not limit:
            if time.monotonic() < self._polled_at + (POLL_INTERVAL_S if self._is_paused else PAUSE_AFTER_S):
                self._owner.wake.wait(wait_s)
                return []
            consumer.pause(consumer.assignment())
            self._is_paused = True
            wait_s = 0.0
        elif self._is_paused:
            consumer.resume(consumer.assignment())
            self._is_paused = False
        self._polled_at = time.monotonic()
        # With a timeout, `consume` would wait for the full number of messages. `poll` returns at the first message.
        messages: list[Any] = consumer.consume(max(limit, 1), 0)
        if messages or not wait_s:
            return messages
        message = consumer.poll(min(wait_s, POLL_INTERVAL_S))
        return [] if message is None else [message]

    def _buffer_messages(self, messages: list[Any]) -> None:
        for message in messages:
            if (error := message.error()) is None:
                self._buffers.setdefault((message.topic(), message.partition()), []).append(message)
            elif error.fatal():
                self._leave()
                raise KafkaException(error)
            else:
                self._error = describe(error)
                self._is_denied |= error.name() == "TOPIC_AUTHORIZATION_FAILED"
                log.warning("group %s: %s", self._group, self._error, code="source_unavailable")
        for partition in self._buffers.keys() - self._progress.keys():
            del self._buffers[partition]

    def _take_messages(self, limit: int) -> dict[Partition, list[Any]]:
        """Remove and return as many buffered messages as fit into one fetch, by number and by size."""
        messages_by_partition = {}
        bytes_left = self._subscription.fetch_bytes
        for partition in list(self._buffers):
            if limit > 0 and bytes_left > 0:
                messages = self._buffers.pop(partition)
                sizes = list(accumulate(map(len, messages[:limit])))
                count = min(bisect_left(sizes, bytes_left) + 1, len(sizes))
                messages_by_partition[partition] = messages[:count]
                limit -= count
                bytes_left -= sizes[count - 1]
                if count < len(messages):
                    self._buffers[partition] = messages[count:]
        return messages_by_partition

    def _records_of(self, buffers: dict[Partition, list[Any]]) -> tuple[list[Record], bool]:
        """Return the records, and whether a commit must precede their run, as for a new partition or after a crash."""
        records = []
        needs_commit = False
        foreign_kind = self._subscription.foreign_kind
        for partition, messages in buffers.items():
            progress = self._progress_at(partition, messages[0].offset())
            if progress.is_new or progress.next < (progress.end_after_crash or 0):
                needs_commit = True
                progress.is_new = False
                progress.committed = None
            for message in messages:
                offset = message.offset()
                if progress.take(offset):
                    record = _record_of(message, foreign_kind, progress.lease, (progress, offset))
                    record.crashes = 2 if offset < progress.suspect_below else 0
                    record.may_be_repeated = offset < progress.repeated_below
                    records.append(record)
        return records, needs_commit

    def _load_progress(self, partitions: Iterable[Partition]) -> bool:
        """Load the commits of the partitions that have no progress yet. Return False if the caller must retry later."""
        new_partitions = [TopicPartition(*partition) for partition in partitions if self._progress[partition] is None]
        if not new_partitions:
            return True
        try:
            commits = self._consumer.committed(new_partitions, self._coordinator_timeout_s)
        except KafkaException as error:
            # A rebalance delays the answer. If the cause is an outage, the other partitions' leases will show it.
            if error_of(error).name() == "_TIMED_OUT" and any(self._progress.values()):
                return False
            raise
        offsets_of(commits)
        for commit in commits:
            progress = self._progress[commit.topic, commit.partition] = Progress(
                self._new_lease(), commit.offset, commit.metadata
            )
            if progress.follows_crash:
                end = self._consumer.get_watermark_offsets(commit, cached=True)[1]
                progress.end_after_crash = progress.repeated_below = end
        return True

    def _new_lease(self) -> BrokerLease:
        """Return a lease whose first records are withheld until a commit has confirmed it."""
        now = time.monotonic()
        return BrokerLease(now + BrokerLease.SHARE * self._lease_s, now)

    def _progress_at(self, partition: Partition, offset: int) -> Progress:
        """Return the progress of a partition whose next record has this offset, and report a jump that lost records."""
        progress = self._progress[partition]
        assert progress is not None  # noqa: S101 - `_load_progress` has made it
        if offset < progress.next:
            text = (
                "topic %s, partition %d, went back from offset %d to %d: it was replaced, or has lost its last records"
            )
            log.warning(text, *partition, progress.next, offset, code="source_went_back")
            progress.lease.lose()
            progress = self._progress[partition] = Progress(self._new_lease(), offset, None)
        elif offset > progress.next >= 0:
            report_gap(self._consumer, self._group, partition, progress.next, offset, self._owner.observer)
        return progress

    def _on_error(self, error: Any) -> None:
        if error.name() == "_ALL_BROKERS_DOWN" or denied(error):
            self._error = self._error or describe(error)

    def _check_recovery(self, problem: str) -> None:
        """Raise `SinkUnavailable`, unless this consumer can read the group's offsets in a topic that exists."""
        with suppress(KafkaException, SinkUnavailable):
            partitions = [] if self._is_denied else self._partitions(self._consumer, 1.0)
            if partitions:
                offsets_of(self._consumer.committed([TopicPartition(*partitions[0])], 1.0))
                self._error = None
                return
        raise SinkUnavailable(problem, unknown=False)

    # Offsets.

    def _commit_periodically(self, member: Membership) -> None:
        """Commit the progress, which also renews the leases."""
        if any(self._progress.values()):
            member.watch_rebalance()
        is_busy = member.pending_commits or self._withheld is not None
        if is_busy or time.monotonic() < self._committed_at + COMMIT_INTERVAL_S:
            return
        self._committed_at = time.monotonic()
        # Advance to the client's position, which is past any transaction markers. They would otherwise count as lag for
        # ever.
        drained_partitions = [
            TopicPartition(*partition) for partition in self._progress if partition not in self._buffers
        ]
        positions = self._consumer.position(drained_partitions) if drained_partitions else ()
        for position in positions:
            partition = (position.topic, position.partition)
            if position.offset < 0 or not self._load_progress([partition]):
                continue
            progress = self._progress[partition]
            if progress and position.offset > progress.next:
                self._progress_at(partition, position.offset).next = position.offset
        self._commit(self._progress, is_running=True, repeats=member.needs_proof)

    def _commit(self, partitions: Iterable[Partition], *, is_running: bool, repeats: bool = False) -> None:
        """Commit the offsets that have changed, or with `repeats` all. The next commit makes up for a failure."""
        offsets = []
        for partition in partitions:
            progress = self._progress.get(partition)
            if progress and progress.next >= 0 and not progress.lease.is_lost():
                previous_commit = progress.committed
                progress.committed = progress.commit(is_running=is_running)
                if repeats or progress.committed != previous_commit:
                    offsets.append(TopicPartition(*partition, *progress.committed))
        if offsets and self._member is not None:
            self._member.commit(offsets)

    def _has_failed_commit(self) -> bool:
        return any(
            progress and progress.next >= 0 and progress.committed is None for progress in self._progress.values()
        )

    def _commit_now(self) -> None:
        """Commit, and wait briefly for the response. A synchronous commit is not used, because it has no timeout."""
        self._commit(self._progress, is_running=True)
        with suppress(KafkaException):  # Kafka answers this request after the commit.
            self._consumer.committed(
                [TopicPartition(*partition) for partition in self._progress], self._coordinator_timeout_s
            )
        # The commit's callback runs only during a poll, which may also return a message.
        self._buffer_messages(self._consumer.consume(1, 0))

    def _on_proof(self, until: float) -> None:
        self._commit_error = NO_ANSWER
        for progress in filter(None, self._progress.values()):
            progress.lease.renew(until)

    def _on_refusal(self, partition: TopicPartition, error: Any) -> None:
        self._commit_error = describe(error)
        if progress := self._progress.get((partition.topic, partition.partition)):
            progress.committed = None

    def _partitions(self, consumer: Consumer, timeout: float | None = None) -> list[Partition]:
        sole_topic = self._topics[0] if len(self._topics) == 1 and not topic_problem(self._topics[0]) else None
        topics = consumer.list_topics(sole_topic, timeout or self._timeout).topics
        matching_topics = {
            name: metadata for name, metadata in topics.items() if any(matches(topic, name) for topic in self._topics)
        }
        for metadata in matching_topics.values():
            if metadata.error is not None and metadata.error.name() != "UNKNOWN_TOPIC_OR_PART":
                raise KafkaException(metadata.error)
        return [(name, number) for name, metadata in matching_topics.items() for number in metadata.partitions]


def _topics_of(config: SinkConfig[KafkaOptions], subscription: Subscription) -> tuple[str, ...]:
    """Return the names and patterns of the topics to read. Raises `BadOption` if their records cannot be read."""
    options = config.options
    if options.envelope == "debezium":
        raise BadOption("consume", 'a sink without envelope = "debezium", whose records have no kind')
    if options.schema_registry is not None:
        raise BadOption("consume", "a sink without schema_registry: a local sink does not decode its records")
    topics = subscription.destinations_or(options.topic.text, config.name, "topics")
    for topic in topics:
        if problem := topic_problem(re.sub(r"[*?]", "x", topic)):
            raise BadOption("consume", f"legal topics in destinations: {problem}")
        if topic[0] in "*?":
            raise BadOption("consume", "patterns that begin with a name: others would match Kafka's own topics")
    return topics


def _regex(pattern: str) -> str:
    return "^" + pattern.replace(".", "[.]").replace("*", ".*").replace("?", ".") + "$"


def _record_of(message: Any, foreign_kind: str | None, lease: BrokerLease, position: Any) -> Record:
    fields: dict[str, Any] = {}
    headers: dict[str, Any] = {}
    key = message.key()
    value = message.value()
    try:
        raw_headers = message.headers() or ()
    except UnicodeDecodeError, SystemError:  # confluent-kafka returns no headers if any name is not UTF-8.
        raw_headers = ()
    for name, content in raw_headers:
        if name in _FIELDS:
            fields[name] = content.decode(errors="replace") if content else ""
        else:
            headers[_WRITTEN_NAMES.get(name, name)] = text_of(content)
    if value is None:
        headers[TOMBSTONE] = True
    if key is not None:
        key = text_of(key)
    try:
        return record_of(fields, key, value or b"", headers, lease, position)
    except Unreadable as error:
        headers |= {name: text_of(content) for name, content in raw_headers if name in _FIELDS}
        topic = message.topic()
        partition = message.partition()
        offset = message.offset()
        time_ms = message.timestamp()[1]
        location = f"topic {topic}, partition {partition}, offset {offset}"
        # The timestamp keeps the identity unique if the topic is recreated, and its offsets start again.
        raw_record = RawRecord(
            location, f"kafka:{topic}:{partition}:{offset}:{time_ms}", key, value or b"", headers, time_ms
        )
        return plain_record(error, raw_record, foreign_kind, lease, position)
