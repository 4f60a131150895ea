"""Finds the existing producer's partitioner and tombstones in its topics. This also works if its rows are gone."""

from collections.abc import Sequence
from typing import Final

from sinks.contract.takeover import Habits
from sinks.kafka.comparison.pairing import ConsumerRecord
from sinks.kafka.comparison.partitioners import MIN_KEYS, diagnose
from sinks.kafka.reader import TopicReader

MAX_TOPICS: Final = 5
RECORDS_PER_TOPIC: Final = 1000


def read_habits(reader: TopicReader, topics: Sequence[str], our_partitioner: str) -> Habits:
    """Implement `Comparable.read_habits` for Kafka."""
    partitions = reader.partition_counts()
    existing_topics = [topic for topic in topics if topic in partitions][:MAX_TOPICS]
    records = [record for topic in existing_topics for record in _newest_keyed_records(reader, topic)]
    habits = Habits(
        has_tombstones=any(record.value is None for record in records),
        has_keys=bool(records),
        has_binary_keys=any(_has_binary_keys(records, topic) for topic in existing_topics),
    )
    diagnosis = diagnose(records, partitions, our_partitioner)
    if diagnosis.partitioner == our_partitioner and not diagnosis.cause:
        return habits
    keys = {record.key for record in records if partitions[record.topic] > 1}
    if len(keys) < MIN_KEYS:
        return habits._replace(partition_warning="the topic has too few keys to show the producer's partitioner")
    if diagnosis.partitioner in (None, our_partitioner):
        return habits._replace(partition_warning=diagnosis.advice)
    return habits._replace(partitioner=diagnosis.partitioner)


def _has_binary_keys(records: Sequence[ConsumerRecord], topic: str) -> bool:
    keys = [record.key or b"" for record in records if record.topic == topic]
    return 2 * sum(map(_is_binary, keys)) > len(keys)


def _is_binary(key: bytes) -> bool:
    try:
        return "\0" in key.decode()
    except UnicodeDecodeError:
        return True


def _newest_keyed_records(reader: TopicReader, topic: str) -> list[ConsumerRecord]:
    """Return the records without their headers, and with an empty value in place of any that they have."""
    ranges = reader.ranges(topic)
    depth = max(RECORDS_PER_TOPIC // max(len(ranges), 1), 1)
    starts = {partition: max(low, high - depth) for partition, (low, high) in ranges.items()}
    ends = {partition: high for partition, (_, high) in ranges.items()}
    return [
        ConsumerRecord(topic, record.key(), record.value() and b"", (), record.partition())
        for record in reader.between(starts, ends)
        if record.key()
    ]
