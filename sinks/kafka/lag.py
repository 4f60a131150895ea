"""Measures how far a consumer group is behind its topics, and reports the records that it has lost."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType

from sinks.base import SinkUnavailable
from sinks.contract.sources import Measurement, Observer
from sinks.kafka.errors import as_outage, library_log, log
from sinks.kafka.groups import Partition
from sinks.kafka.offsets import offsets_at, offsets_of
from sinks.kafka.progress import ended_ranges
from sinks.kafka.reader import consumer_of

READ_TIMEOUT_S: Final = 1.5
"""The timeout in seconds for reading the oldest records, and separately for reading the retention settings."""
RETENTION_INTERVAL_S: Final = 600.0
"""The seconds between two requests for the settings of the retention."""
DEFAULT_GROUP_RETENTION_S: Final = 7 * 86_400.0
"""The default of the broker's `offsets.retention.minutes`."""

_MINIMAL_FETCH: Final = {"enable.partition.eof": True, "max.partition.fetch.bytes": 1024, "queued.min.messages": 1}
"""Consumer options that fetch as little as possible. A broker still sends a partition's first record batch whole."""


class GroupLag:
    """The backlog of one group. It keeps its connections until `close`, and never joins the group.

    Args:
        options: the librdkafka options of the sink's producers.
        partitions: returns the partitions that the group reads.
    """

    def __init__(
        self, options: Mapping[str, Any], group: str, timeout: float, partitions: Callable[[Consumer], list[Partition]]
    ) -> None:
        self._options = options
        self._group = group
        self._timeout = timeout
        self._partitions = partitions
        self._clients = ExitStack()
        self._consumer: Any = None
        self._written_at: dict[tuple[Partition, int], float] = {}
        """The timestamp of the first record at or after each (partition, offset), in seconds since 1970. This cache
        avoids reading the same record again while a group is stalled.
        """
        self._retention: tuple[float | None, float | None] = None, None
        self._retention_due_at = 0.0

    def count(self) -> int:
        """Return the number of offsets that the group has not finished."""
        with as_outage():
            return sum(count for _, count in self._backlog()[0].values())

    def measure(self) -> Measurement:
        with as_outage():
            backlog, lost_count = self._backlog()
            starts = {partition: start for partition, (start, count) in backlog.items() if count}
            times = self._times_at(starts)
            if backlog and time.monotonic() >= self._retention_due_at:
                self._retention = self._read_retention({topic for topic, _ in backlog})
                self._retention_due_at = time.monotonic() + RETENTION_INTERVAL_S
        # Transaction markers and aborted records have offsets too, so a partition may have no record to run.
        messages = sum(backlog[partition][1] for partition in starts if times.get(partition, 0.0) is not None)
        timestamps = [timestamp for timestamp in times.values() if timestamp is not None and timestamp > 0]
        if timestamps:
            oldest_s = max(time.time() - min(timestamps), 0.0)
        elif messages:
            oldest_s = None
        else:
            oldest_s = 0.0
        return Measurement(messages, oldest_s, lost_count, *self._retention)

    def close(self) -> None:
        self._consumer = None
        with suppress(SinkUnavailable):
            self._clients.close()

    def _backlog(self) -> tuple[dict[Partition, tuple[int, int]], int]:
        """Return each partition's first unfinished offset and its number of unfinished offsets. Also return the total
        number of unfinished offsets that Kafka has deleted.
        """
        if self._consumer is None:
            consumer_context = consumer_of({**self._options, **_MINIMAL_FETCH}, "read_committed", self._group)
            self._consumer = self._clients.enter_context(consumer_context)
        self._consumer.poll(0)  # With OAUTHBEARER this renews the token.
        if not (partitions := self._partitions(self._consumer)):
            return {}, 0
        # Read the first offsets, then the commits, then the ends. All three can advance meanwhile, so in another order
        # a valid commit could appear to be outside its partition's range.
        firsts = offsets_at(self._consumer, partitions, OFFSET_BEGINNING, self._timeout)
        commits = self._consumer.committed([TopicPartition(*partition) for partition in partitions], self._timeout)
        offsets_of(commits)
        ends = offsets_at(self._consumer, partitions, OFFSET_END, self._timeout)
        backlog = {}
        lost_count = 0
        for commit in commits:
            partition = commit.topic, commit.partition
            if 0 <= commit.offset <= ends[partition]:
                finished_ranges = ended_ranges(commit.offset, commit.metadata)
                start = max(commit.offset, firsts[partition])
                lost_count += _count_unfinished(commit.offset, start, finished_ranges)
            else:
                finished_ranges = []
                start = firsts[partition]
            backlog[partition] = start, _count_unfinished(start, ends[partition], finished_ranges)
        return backlog, lost_count

    def _times_at(self, starts: Mapping[Partition, int]) -> dict[Partition, float | None]:
        """Return the time of each partition's first record from these offsets on; None if it has no such record. A
        partition that does not answer in time is left out.
        """
        self._written_at = {
            position: self._written_at[position] for position in starts.items() if position in self._written_at
        }
        times: dict[Partition, float | None] = {
            partition: timestamp for (partition, _), timestamp in self._written_at.items()
        }
        if assignments := [
            TopicPartition(*partition, start) for partition, start in starts.items() if partition not in times
        ]:
            self._consumer.incremental_assign(assignments)
            deadline = time.monotonic() + READ_TIMEOUT_S
            while len(times) < len(starts) and time.monotonic() < deadline:
                if (record := self._consumer.poll(0.05)) is None:
                    continue
                partition = (record.topic(), record.partition())
                if partition in times:
                    continue
                if record.error() is None:
                    times[partition] = self._written_at[partition, starts[partition]] = record.timestamp()[1] / 1000
                    self._consumer.incremental_unassign([TopicPartition(*partition)])
                elif record.error().name() == "_PARTITION_EOF":
                    times[partition] = None
            self._consumer.unassign()
        return times

    def _read_retention(self, topics: set[str]) -> tuple[float | None, float]:
        """Return the retention of records, and the retention of an empty group's offsets, in seconds. Without the
        permission `DescribeConfigs`, the first is None, and the second is Kafka's default.
        """
        admin = AdminClient({**self._options, "log_level": 2}, logger=library_log)
        admin.poll(0)
        brokers = list(self._consumer.list_topics(min(topics), self._timeout).brokers)[:1]
        resources = [ConfigResource(ResourceType.TOPIC, topic) for topic in topics]
        resources += [ConfigResource(ResourceType.BROKER, str(broker)) for broker in brokers]
        topic_retentions = []
        group_retention_s = DEFAULT_GROUP_RETENTION_S
        for future in admin.describe_configs(resources, request_timeout=READ_TIMEOUT_S).values():
            with suppress(KafkaException):
                settings = {name: str(entry.value) for name, entry in future.result().items()}
                if "offsets.retention.minutes" in settings:
                    group_retention_s = 60.0 * int(settings["offsets.retention.minutes"])
                elif "delete" in settings.get("cleanup.policy", "") and int(settings.get("retention.ms", -1)) > 0:
                    topic_retentions.append(int(settings["retention.ms"]) / 1000)
        return min(topic_retentions, default=None), group_retention_s


def _count_unfinished(start: int, end: int, finished_ranges: Sequence[tuple[int, int]]) -> int:
    return max(end - start, 0) - sum(max(min(high, end) - max(low, start), 0) for low, high in finished_ranges)


def report_gap(
    consumer: Consumer, group: str, partition: Partition, expected_offset: int, offset: int, observer: Observer
) -> None:
    """Report a loss if the consumer's jump from `expected_offset` to `offset` has skipped deleted records."""
    # Transactions and compaction leave gaps too, but not before the partition's first offset.
    first_offset = consumer.get_watermark_offsets(TopicPartition(*partition), cached=True)[0]
    if (lost_count := min(first_offset, offset) - expected_offset) > 0:
        text = "Kafka has deleted up to %d records of topic %s, partition %d, before group %s read them"
        log.error(text, lost_count, *partition, group, code="source_lost_messages")
        observer.note_loss(lost_count)
