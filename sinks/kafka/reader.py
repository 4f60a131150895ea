"""Reads a sink's topics and consumer offsets, for `relay verify`, `relay trace`, sink switches, windows and ramps.

It joins no group and commits nothing.
"""

import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import Any, Final

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from sinks.base import SinkConfig, SinkUnavailable
from sinks.kafka.client import POLL_INTERVAL_S
from sinks.kafka.errors import as_outage, library_log
from sinks.kafka.groups import GroupReader
from sinks.kafka.offsets import Offsets, offsets_at, offsets_of, watermarks
from sinks.kafka.options import KafkaOptions
from sinks.kafka.records import MESSAGE_ID
from sinks.receipts import Consumption, Stored, digest

MAX_RECORDS: Final = 1000
"""The maximum number of records that one `consume` call returns."""
TYPE_INTERVAL_S: Final = 5.0
"""The seconds between checks of whether a group without commits is a share group. Each check queries every broker."""
ID_HEADERS: Final = {"raw": MESSAGE_ID, "debezium": "id", "cloudevents": "ce_id", "cloudevents-structured": "ce_id"}
"""For each envelope, the name of the record header that holds the `message_id`."""
_STRUCTURED_ID: Final = re.compile(rb'\{"specversion":"1.0","id":"([^"]*)"')


@contextmanager
def consumer_of(options: Mapping[str, Any], isolation: str, group: str, prefix: str = "") -> Iterator[Consumer]:
    """Yield a consumer that commits nothing, made from the producer `options`, and close it afterwards.

    `isolation` is its `isolation.level`, and `group` its `group.id`. A `KafkaException` in the block becomes
    `SinkUnavailable`, whose reason starts with `prefix`.
    """
    consumer_options = {
        "group.id": group,  # librdkafka requires a group id.
        "isolation.level": isolation,
        "enable.auto.commit": False,
        "allow.auto.create.topics": False,
        "auto.offset.reset": "earliest",  # If retention has deleted the start offset, read the remaining records.
        "fetch.wait.max.ms": 20,
        "fetch.queue.backoff.ms": 20,
        "queued.max.messages.kbytes": 8192,
        "log_level": 2,  # Otherwise librdkafka warns about each producer option.
    }
    with as_outage(prefix), closing(Consumer({**options, **consumer_options}, logger=library_log)) as consumer:
        consumer.poll(0)  # With OAUTHBEARER this fetches the token.
        yield consumer


class TopicReader:
    """Reads committed records and group offsets. Every method raises `SinkUnavailable` if Kafka does not respond.

    `options` are those of the sink's producers.
    """

    def __init__(self, options: Mapping[str, Any], config: SinkConfig[KafkaOptions]) -> None:
        self._options = options
        self._config = config
        self._timeout = config.send_timeout
        self._type_check_due_at: dict[str, float] = {}
        """By group, the monotonic time from which its type may be asked for again."""

    def read_back(self, topic: str, since_ms: int) -> Iterator[Stored]:
        """Yield the topic's committed records, from the timestamp `since_ms` (milliseconds since 1970) to its present
        end.
        """
        options = self._config.options
        # If the sink overrides Debezium's header `id`, it can send the message's id in a header `message_id` instead.
        header = MESSAGE_ID if MESSAGE_ID in options.headers else ID_HEADERS[options.envelope]
        with self._consumer("read_uncommitted") as consumer:
            ends = self._ends(consumer, topic)
            offsets = offsets_at(consumer, ends, max(since_ms, 0), self._timeout)
        starts = {partition: offset for partition, offset in offsets.items() if offset >= 0}
        for record in self.between(starts, ends):
            value = record.value()
            partition_id = record.partition()
            message_id = dict(record.headers() or ()).get(header) or _structured_id(value)
            yield Stored(message_id, digest(value), partition_id, f"{partition_id}:{record.offset()}")

    def partition_counts(self) -> dict[str, int]:
        """Return the number of partitions of each topic that this client may describe."""
        with self._consumer("read_uncommitted") as consumer:
            topics = consumer.list_topics(timeout=self._timeout).topics
        return {name: len(topic.partitions) for name, topic in topics.items() if topic.error is None}

    def ranges(self, topic: str) -> dict[tuple[str, int], tuple[int, int]]:
        """Return the first offset of each partition of a topic, and the end of its committed records."""
        with self._consumer("read_committed") as consumer:
            partitions = [(topic, number) for number in _partitions(consumer, topic, self._timeout)]
            return {
                partition: watermarks(consumer, TopicPartition(*partition), self._timeout) for partition in partitions
            }

    def checkpoint(self) -> Callable[[], bool]:
        """Note the present end of the sink's topic. Return a function that tells whether all `consumer_groups` have
        consumed up to there.
        """
        with self._consumer("read_uncommitted") as consumer:
            ends = self._ends(consumer, self._config.options.topic.constant or "")
        return lambda: all(self._has_passed(group, ends) for group in self._config.options.consumer_groups)

    def consumers(self, topic: str, partition: int, offset: int) -> list[Consumption]:
        """Return for each consumer group whether it has committed past the record at this offset.

        The groups are the sink's `consumer_groups` or, if that option is empty, all groups with an offset in this
        partition.
        """
        named_groups = self._config.options.consumer_groups
        consumptions = []
        for group in named_groups or self._groups():
            with self._consumer("read_committed", group) as consumer:
                (committed,) = self._committed(consumer, group, [(topic, partition)]).values()
            if committed >= 0 or named_groups:
                detail = f"committed offset {committed}" if committed >= 0 else "no committed offset"
                consumptions.append(Consumption(group, "consumed" if committed > offset else "unread", detail))
        return consumptions

    def group_reader(self) -> GroupReader:
        """Return a reader of the groups' state, with connections of its own."""
        admin = AdminClient({**self._options, "log_level": 2}, logger=library_log)
        admin.poll(0)
        return GroupReader(admin, partial(self._consumer, "read_uncommitted"), self._timeout)

    def _groups(self) -> list[str]:
        with as_outage():
            return self.group_reader().names()

    def _committed(self, consumer: Consumer, group: str, partitions: Iterable[tuple[str, int]]) -> Offsets:
        """Return the offsets of `consumer`'s group, which are negative without a commit. Refuses a share group."""
        query = [TopicPartition(*partition) for partition in partitions]
        offsets = offsets_of(consumer.committed(query, self._timeout)) if query else {}
        is_named = group in self._config.options.consumer_groups
        if (
            is_named
            and max(offsets.values(), default=0) < 0
            and time.monotonic() >= self._type_check_due_at.get(group, 0)
        ):
            self.group_reader().refuse_share_group(group)
            self._type_check_due_at[group] = time.monotonic() + TYPE_INTERVAL_S
        return offsets

    def _has_passed(self, group: str, ends: Offsets) -> bool:
        with self._consumer("read_committed", group) as consumer:
            offsets = self._committed(consumer, group, ends)
        starts = {partition: OFFSET_BEGINNING if offset < 0 else offset for partition, offset in offsets.items()}
        # Comparing offsets is not enough: a consumer does not commit past the marker that ends a transaction.
        return next(self.between(starts, ends), None) is None

    def _ends(self, consumer: Consumer, topic: str) -> Offsets:
        """Return the end offset of each non-empty partition of the topic. With a read_uncommitted `consumer`, the ends
        include the records of open transactions.
        """
        ends: Offsets = {}
        for partition in _partitions(consumer, topic, self._timeout):
            low, high = watermarks(consumer, TopicPartition(topic, partition), self._timeout)
            if low < high:
                ends[topic, partition] = high
        return ends

    def between(self, starts: Offsets, ends: Offsets) -> Iterator[Any]:
        """Yield the committed records of each partition in `starts`, from that offset to just before the one in
        `ends`.
        """
        unread_partitions = {partition for partition, start in starts.items() if start < ends[partition]}
        if not unread_partitions:
            return
        with self._consumer("read_committed") as consumer:
            consumer.assign([TopicPartition(*partition, starts[partition]) for partition in unread_partitions])
            received_at = time.monotonic()
            while unread_partitions:
                records: list[Any] = consumer.consume(MAX_RECORDS, POLL_INTERVAL_S)
                for record in records:
                    if _is_data(record) and record.offset() < ends[record.topic(), record.partition()]:
                        yield record
                        received_at = time.monotonic()
                positions = offsets_of(
                    consumer.position([TopicPartition(*partition) for partition in unread_partitions])
                )
                unread_partitions = {
                    partition for partition in unread_partitions if positions[partition] < ends[partition]
                }
                # Kafka ends the open transaction of a killed relay within two send time-outs.
                if unread_partitions and time.monotonic() - received_at > 3 * self._timeout:
                    reason = "topic {}, partition {}: no answer, or an open transaction hides its last records"
                    raise SinkUnavailable(reason.format(*min(unread_partitions)), unknown=False)

    def _consumer(self, isolation: str, group: str | None = None) -> AbstractContextManager[Consumer]:
        return consumer_of(self._options, isolation, group or f"outbox-relay.{self._config.name}")


class LagReader(TopicReader):
    """Measures how far the sink's `consumer_groups` lag on its topic, for a window. Keeps connections until `close`."""

    def __init__(self, options: Mapping[str, Any], config: SinkConfig[KafkaOptions]) -> None:
        super().__init__(options, config)
        self._exit_stack = ExitStack()
        self._consumers: dict[str, Consumer] = {}
        self._last_measurements: dict[str, tuple[Offsets, Offsets, bool | None]] = {}
        """By group, from its last measurement with a lag: the first unread offsets, the end offsets, and whether no
        committed record lies between them (None: not read yet).
        """

    def depth(self) -> int:
        """Return the lag of the slowest consumer group: its unread offsets, summed over the topic's partitions.

        Transaction markers and aborted records count too, unless the lag is found to consist of nothing else.
        """
        with as_outage():
            return max(map(self._group_lag, self._config.options.consumer_groups))

    def close(self) -> None:
        self._consumers.clear()
        with suppress(SinkUnavailable):
            self._exit_stack.close()

    def _group_lag(self, group: str) -> int:
        if group not in self._consumers:
            self._consumers[group] = self._exit_stack.enter_context(self._consumer("read_uncommitted", group))
        consumer = self._consumers[group]
        topic = self._config.options.topic.constant or ""
        consumer.poll(0)  # Serve the client's events. With OAUTHBEARER this also renews the token.
        if not (partitions := _partitions(consumer, topic, self._timeout)):
            return 0
        committed = self._committed(consumer, group, [(topic, number) for number in partitions])
        firsts = offsets_at(consumer, committed, OFFSET_BEGINNING, self._timeout)
        ends = offsets_at(consumer, committed, OFFSET_END, self._timeout)
        # A consumer without a commit, or with one outside the partition's range, may start from the beginning.
        starts = {
            partition: offset if firsts[partition] <= offset <= ends[partition] else firsts[partition]
            for partition, offset in committed.items()
        }
        lag = sum(max(ends[partition] - start, 0) for partition, start in starts.items())
        return 0 if lag and self._only_markers(group, starts, ends) else lag

    def _only_markers(self, group: str, starts: Offsets, ends: Offsets) -> bool:
        """Return True if only transaction markers and aborted records lie between the group's `starts` and `ends`.

        A consumer never commits past those, and they must not block a window for ever. To save reads, the result is
        False until two calls in a row have the same offsets. The range is then read once, and the result cached.
        """
        measurement = self._last_measurements.get(group)
        is_empty = None
        if measurement is not None and measurement[:2] == (starts, ends):
            is_empty = measurement[2]
            if is_empty is None:
                is_empty = next(self.between(starts, ends), None) is None
        self._last_measurements[group] = (starts, ends, is_empty)
        return bool(is_empty)


def _partitions(consumer: Consumer, topic: str, timeout: float) -> list[int]:
    """Return a topic's partition ids; none if it does not exist. Raises `KafkaException` for other errors."""
    metadata = consumer.list_topics(topic, timeout).topics[topic]
    if metadata.error is not None and metadata.error.name() != "UNKNOWN_TOPIC_OR_PART":
        raise KafkaException(metadata.error)
    return list(metadata.partitions)


def _is_data(record: Any) -> bool:
    """Return True if an item from `consume` is a record; False if it is the error that the consumer group is denied,
    which is harmless without a group. Raises `KafkaException` for any other error.
    """
    error = record.error()
    if error is not None and error.name() != "GROUP_AUTHORIZATION_FAILED":
        raise KafkaException(error)
    return error is None


def _structured_id(value: bytes | None) -> bytes:
    match = _STRUCTURED_ID.match(value or b"")
    return match[1] if match else b""
