"""Reads a Kafka sink's topics as a member of a consumer group. `progress.py` says what it commits.

librdkafka sends the heartbeats. While the consumer has no room, the partitions are paused and polled, so that a long
job causes no rebalance.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from confluent_kafka import OFFSET_END, Consumer, KafkaException, TopicPartition

from sinks.base import BadOption, SinkConfig, SinkUnavailable
from sinks.envelopes.reading import Unreadable, record_of, text_of, unreadable
from sinks.kafka.client import POLL_INTERVAL_S
from sinks.kafka.errors import as_outage, denied, describe, library_log, log
from sinks.kafka.groups import Partition
from sinks.kafka.lag import GroupLag, report_gap
from sinks.kafka.listeners import bootstrap_addresses
from sinks.kafka.options import KafkaOptions
from sinks.kafka.progress import Progress
from sinks.kafka.reader import TopicReader, consumer_of, offsets_of
from sinks.kafka.records import CREATED_AT, KIND, MESSAGE_ID, TOMBSTONE, topic_problem
from sinks.patterns import matches, overlap
from sinks.sources import CannotRewind, Lease, Measurement, Owner, Record, Source, Subscription

COMMIT_INTERVAL_S: Final = 0.1
PAUSE_AFTER_S: Final = 1.0
"""The seconds without room after which the partitions are paused. A pause discards librdkafka's prefetch."""
SHORTEST_SESSION_S: Final = 6.0
"""The default of the broker's `group.min.session.timeout.ms`."""

_FIELDS: Final = frozenset({MESSAGE_ID, KIND, CREATED_AT})


class KafkaSource(Source):
    """One consumer. `options` are those of the sink's producers."""

    def __init__(
        self, config: SinkConfig[KafkaOptions], options: Mapping[str, Any], subscription: Subscription, owner: Owner
    ) -> None:
        self._config, self._options, self._owner = config, options, owner
        self._group, self._timeout = subscription.group, config.send_timeout
        self._topics = _topics_of(config, subscription)
        session_ms = options.get("session.timeout.ms", 1000 * max(subscription.lease_s, SHORTEST_SESSION_S))
        self._session_s = min(float(session_ms) / 1000, 1800)
        self._lag = GroupLag(options, self._group, self._timeout, self._partitions)
        self._consumer: Any = None
        self._owned: dict[Partition, Progress | None] = {}
        """The assigned partitions. One has no progress until its first record."""
        self._problem: str | None = None
        self._is_denied = False
        """True if a topic may not be read. The client says that once, and only a record shows that it is over."""
        self._is_paused = False
        self._polled_at = self._committed_at = self._alive_until = 0.0

    def fetch(self, most: int, wait_s: float) -> Sequence[Record]:
        if any(progress and progress.lease.is_lost() for progress in self._owned.values()):
            # The process was frozen, so the group may have gone on without it.
            self._leave()
        with as_outage():
            if self._consumer is None:
                self._join()
            self._renew()
            if time.monotonic() > self._committed_at + COMMIT_INTERVAL_S:
                self._commit_progress()
            try:
                records = self._records_of(self._poll(most, wait_s))
            except (KafkaException, SinkUnavailable):
                self._leave()  # The client has handed out records that nobody will run.
                raise
            if records:
                self._problem, self._is_denied = None, False
            elif self._problem is not None:
                self._check_recovery(self._problem)
        return records

    def acknowledge(self, records: Sequence[Record], *, are_stored: bool = False) -> None:
        for record in records:
            progress, offset = record.position
            del progress.unfinished[offset]

    def close(self) -> None:
        self._lag.close()
        if self._consumer is not None:
            self._give_up(list(self._owned))
            self._leave()

    def lag(self) -> int:
        return self._lag.count()

    def measure(self) -> Measurement:
        return self._lag.measure()

    def rewind(self, to_ms: int) -> None:
        with consumer_of(self._options, "read_committed", self._group) as consumer:
            if not (partitions := self._partitions(consumer)):
                raise CannotRewind(f"Kafka has no topic {', '.join(self._topics)}")
            groups = TopicReader(self._options, self._config).group_reader().groups([self._group], partitions)
            if members := len(groups[self._group].members):
                raise CannotRewind(
                    f'group "{self._group}" still has {members} consumers, and Kafka rewinds only a group without any:'
                    " pause the sink, and try again once its running jobs have ended"
                )
            ends, found = (self._offsets_at(consumer, partitions, at) for at in (OFFSET_END, max(to_ms, 0)))
            starts = [TopicPartition(*one, ends[one] if at < 0 else at) for one, at in found.items()]
            # Kafka refuses this if a consumer has joined meanwhile.
            offsets_of(consumer.commit(offsets=starts, asynchronous=False))

    def conflict_with(self, other: Source) -> str | None:
        if not (isinstance(other, KafkaSource) and other._group == self._group):
            return None
        common = [topic for topic in self._topics if any(overlap(topic, theirs) for theirs in other._topics)]
        if not (common and bootstrap_addresses(self._options) & bootstrap_addresses(other._options)):
            return None
        return f'topic "{common[0]}" in group "{self._group}". Give each sink its own consume.group'

    # The membership.

    def _join(self) -> None:
        options = {
            "fetch.wait.max.ms": 100,
            "fetch.queue.backoff.ms": 10,
            "queued.max.messages.kbytes": 16_384,
            "queued.min.messages": 20_000,
            "topic.metadata.refresh.interval.ms": 10_000,  # A new topic or partition is found this late.
            "max.poll.interval.ms": round(1000 * max(300, self._session_s)),
        }
        # With the newer protocol, the broker has these settings.
        classic = {
            "partition.assignment.strategy": "cooperative-sticky",
            "session.timeout.ms": round(1000 * self._session_s),
            "heartbeat.interval.ms": 1000,
        }
        fixed = {
            "group.id": self._group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            "allow.auto.create.topics": False,
            "log_level": 2,  # Otherwise it warns about each producer option.
            "error_cb": self._on_error,
            "on_commit": self._on_commit,
        }
        is_classic = self._options.get("group.protocol", "classic") == "classic"
        self._consumer = Consumer(
            {**options, **(classic if is_classic else {}), **self._options, **fixed}, logger=library_log
        )
        topics = [_regex(topic) if {"*", "?"} & {*topic} else topic for topic in self._topics]
        self._consumer.subscribe(topics, on_assign=self._on_assign, on_revoke=self._on_revoke, on_lost=self._on_lost)

    def _leave(self) -> None:
        """Close the client without a further commit."""
        self._forget(list(self._owned))
        consumer, self._consumer, self._is_paused = self._consumer, None, False
        with suppress(KafkaException):
            consumer.close()
        self._owned.clear()

    def _renew(self) -> None:
        self._alive_until = until = time.monotonic() + self._session_s
        for progress in filter(None, self._owned.values()):
            progress.lease.renew(until)

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self._owned |= dict.fromkeys((one.topic, one.partition) for one in partitions)

    def _on_revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        revoked = [(one.topic, one.partition) for one in partitions]
        if leases := [progress.lease for one in revoked if (progress := self._owned.get(one))]:
            self._renew()
            self._owner.wind_down(leases)
        self._give_up(revoked)
        if self._is_paused:  # A partition that comes back would still be paused.
            consumer.resume(partitions)

    def _on_lost(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self._forget([(one.topic, one.partition) for one in partitions])
        if self._is_paused:
            consumer.resume(partitions)

    def _give_up(self, partitions: Sequence[Partition]) -> None:
        self._commit(partitions, is_running=False, wait=True)
        self._forget(partitions)

    def _forget(self, partitions: Iterable[Partition]) -> None:
        for one in partitions:
            if progress := self._owned.pop(one, None):
                progress.lease.lose()

    # Fetching.

    def _poll(self, most: int, wait_s: float) -> list[Any]:
        consumer = self._consumer
        if not most:
            if time.monotonic() < self._polled_at + (POLL_INTERVAL_S if self._is_paused else PAUSE_AFTER_S):
                self._owner.wake.wait(wait_s)
                return []
            consumer.pause(consumer.assignment())
            self._is_paused, wait_s = True, 0.0
        elif self._is_paused:
            consumer.resume(consumer.assignment())
            self._is_paused = False
        self._polled_at = time.monotonic()
        # With a time-out, `consume` would wait for all that it is asked for.
        found: list[Any] = consumer.consume(max(most, 1), 0)
        if found or not wait_s:
            return found
        first = consumer.poll(min(wait_s, POLL_INTERVAL_S))
        return [] if first is None else [first]

    def _records_of(self, items: list[Any]) -> list[Record]:
        by_partition: dict[Partition, list[Any]] = {}
        for item in items:
            if (error := item.error()) is None:
                by_partition.setdefault((item.topic(), item.partition()), []).append(item)
            elif error.fatal():
                raise KafkaException(error)
            else:
                self._problem = describe(error)
                self._is_denied |= error.name() == "TOPIC_AUTHORIZATION_FAILED"
                log.warning("group %s: %s", self._group, self._problem, code="source_unavailable")
        by_partition = {one: found for one, found in by_partition.items() if one in self._owned}
        if new := [one for one in by_partition if self._owned[one] is None]:
            self._begin(new)
        records: list[Record] = []
        risky = list(new)
        for one, found in by_partition.items():
            progress = self._checked(one, found[0].offset())
            if progress.next < (progress.doubtful_below or 0) and one not in new:
                risky.append(one)
            for item in found:
                if progress.take(offset := item.offset()):
                    record = _record_of(item, progress.lease, (progress, offset))
                    record.crashes = 2 if offset < progress.suspect_below else 0
                    record.may_be_repeated = offset < (progress.doubtful_below or 0)
                    records.append(record)
        # A record that kills the process at once must have left its trace.
        self._commit(risky, is_running=True, wait=True)
        return records

    def _begin(self, partitions: list[Partition]) -> list[Progress]:
        """Read the notes of partitions whose first records have come, and return their progress."""
        found = self._consumer.committed([TopicPartition(*one) for one in partitions], self._timeout)
        offsets_of(found)
        begun = []
        for one in found:
            progress = Progress(Lease(self._alive_until, time.monotonic()), one.offset, one.metadata)
            if progress.follows_crash:
                progress.doubtful_below = self._consumer.get_watermark_offsets(one, cached=True)[1]
            self._owned[one.topic, one.partition] = progress
            begun.append(progress)
        return begun

    def _checked(self, partition: Partition, offset: int) -> Progress:
        """Return the progress of a partition whose next record has this offset, and report a jump that lost records."""
        progress = self._owned[partition]
        assert progress is not None  # noqa: S101 - `_begin` has made it
        if offset < progress.next:
            text = (
                "topic %s, partition %d, went back from offset %d to %d: it was replaced, or has lost its last records"
            )
            log.warning(text, *partition, progress.next, offset, code="source_went_back")
            progress.lease.lose()
            progress = self._owned[partition] = Progress(Lease(self._alive_until, time.monotonic()), offset, None)
        elif offset > progress.next >= 0:
            report_gap(self._consumer, self._group, partition, progress.next, offset, self._owner.observer)
        return progress

    def _on_error(self, error: Any) -> None:
        if error.name() == "_ALL_BROKERS_DOWN" or denied(error):
            self._problem = self._problem or describe(error)

    def _check_recovery(self, problem: str) -> None:
        """Raise `SinkUnavailable`, unless this consumer can read the group's offsets in a topic that exists."""
        with suppress(KafkaException, SinkUnavailable):
            if not self._is_denied and (partitions := self._partitions(self._consumer, 1.0)):
                offsets_of(self._consumer.committed([TopicPartition(*partitions[0])], 1.0))
                self._problem = None
                return
        raise SinkUnavailable(problem, unknown=False)

    # Offsets.

    def _commit_progress(self) -> None:
        self._committed_at = time.monotonic()
        # The client's position is also past transaction markers, which would count as lag for ever.
        for at in self._consumer.position([TopicPartition(*one) for one in self._owned]) if self._owned else ():
            if at.offset >= 0:
                one = (at.topic, at.partition)
                if at.offset > (self._owned[one] or self._begin([one])[0]).next:
                    self._checked(one, at.offset).next = at.offset
        self._commit(self._owned, is_running=True, wait=False)

    def _commit(self, partitions: Iterable[Partition], *, is_running: bool, wait: bool) -> None:
        """Commit what has changed. A failure can only cause duplicates, and the next commit makes up for it."""
        offsets = []
        for one in partitions:
            if (progress := self._owned.get(one)) and not progress.lease.is_lost():
                before, progress.committed = progress.committed, progress.commit(is_running=is_running)
                if progress.committed != before:
                    offsets.append(TopicPartition(*one, *progress.committed))
        try:
            if offsets:
                self._on_commit(None, self._consumer.commit(offsets=offsets, asynchronous=not wait) or [])
        except KafkaException as error:
            self._on_commit(error, offsets)

    def _on_commit(self, error: Any, partitions: list[TopicPartition]) -> None:
        for one in partitions:
            if (error or one.error) and (progress := self._owned.get((one.topic, one.partition))):
                progress.committed = None

    def _partitions(self, consumer: Consumer, timeout: float | None = None) -> list[Partition]:
        sole = self._topics[0] if len(self._topics) == 1 and not topic_problem(self._topics[0]) else None
        topics = consumer.list_topics(sole, timeout or self._timeout).topics
        wanted = {name: one for name, one in topics.items() if any(matches(topic, name) for topic in self._topics)}
        for one in wanted.values():
            if one.error is not None and one.error.name() != "UNKNOWN_TOPIC_OR_PART":
                raise KafkaException(one.error)
        return [(name, number) for name, one in wanted.items() for number in one.partitions]

    def _offsets_at(self, consumer: Consumer, partitions: list[Partition], at: int) -> dict[Partition, int]:
        return offsets_of(consumer.offsets_for_times([TopicPartition(*one, at) for one in partitions], self._timeout))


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


def _record_of(item: Any, lease: Lease, position: Any) -> Record:
    fields: dict[str, Any] = {}
    headers: dict[str, Any] = {}
    key, value = item.key(), item.value()
    try:
        for name, content in item.headers() or ():
            (fields if name in _FIELDS else headers)[name] = content.decode(errors="replace") if content else ""
        if value is None:
            headers[TOMBSTONE] = True
        return record_of(fields, None if key is None else key.decode(), value or b"", headers, lease, position)
    except (Unreadable, UnicodeDecodeError, SystemError) as error:  # The client raises the last for such a name.
        cause = error if isinstance(error, Unreadable) else Unreadable("its key or a header's name is not UTF-8")
        place = f"topic {item.topic()}, partition {item.partition()}, offset {item.offset()}"
        return unreadable(cause, place, text_of(key) or None, value or b"", headers | fields, lease, position)
