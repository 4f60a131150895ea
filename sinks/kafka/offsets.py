"""Asks Kafka for the offsets of partitions.

Every request goes through a consumer. The admin client's `list_offsets` corrupts the process's memory if it times out
at the wrong moment, because librdkafka then runs the request in two threads.
"""

import time
from collections.abc import Iterable
from typing import Final

from confluent_kafka import Consumer, KafkaException, TopicPartition

from sinks.base import SinkUnavailable
from sinks.kafka.client import METADATA_TIMEOUT_S, Deadline
from sinks.kafka.errors import NO_ANSWER, describe, error_of, missing

Offsets = dict[tuple[str, int], int]
"""Offsets by (topic, partition)."""

_NEW_LEADER: Final = frozenset({"FENCED_LEADER_EPOCH", "NOT_LEADER_FOR_PARTITION", "UNKNOWN_LEADER_EPOCH"})
_TEMPORARY: Final = NO_ANSWER | _NEW_LEADER | {"_TIMED_OUT_QUEUE"}


def offsets_of(partitions: list[TopicPartition]) -> Offsets:
    """Return the offsets of a response. Raises `SinkUnavailable` if a partition has an error."""
    for partition in partitions:
        if partition.error is not None:
            raise SinkUnavailable(f"topic {partition.topic}: {describe(partition.error)}", unknown=False)
    return {(partition.topic, partition.partition): partition.offset for partition in partitions}


def offsets_at(consumer: Consumer, partitions: Iterable[tuple[str, int]], timestamp: int, timeout: float) -> Offsets:
    """Return the partitions' offsets at a time, with one request for each broker.

    Args:
        timestamp: milliseconds since 1970, or `OFFSET_BEGINNING` or `OFFSET_END` for the first or the end offsets.
        timeout: in seconds.
    """
    query = [TopicPartition(*partition, timestamp) for partition in partitions]
    return offsets_of(consumer.offsets_for_times(query, timeout)) if query else {}


def watermarks(consumer: Consumer, partition: TopicPartition, timeout: float) -> tuple[int, int]:
    """Return a partition's first offset, and its end offset: the last record's plus one. `timeout` is in seconds.

    Raises `SinkUnavailable` if either is negative: an unknown offset must not pass for an empty partition.
    """
    low, high = consumer.get_watermark_offsets(partition, timeout)
    if min(low, high) < 0:
        raise SinkUnavailable(
            f"topic {partition.topic}: partition {partition.partition} reports no offsets", unknown=False
        )
    return low, high


def await_end(consumer: Consumer, partition: TopicPartition, deadline: Deadline) -> int:
    """Return a partition's end offset, as `watermarks` does. Ask again while its topic is new or its leader changes."""
    started = time.monotonic()
    while True:
        # A request cannot be interrupted. So the first is short, to notice a stop, and later ones suit a slow broker.
        timeout = METADATA_TIMEOUT_S + time.monotonic() - started
        try:
            return watermarks(consumer, partition, min(timeout, max(0.1, deadline.left)))[1]
        except SinkUnavailable:  # Under load, Kafka can report a negative offset for a new topic.
            if deadline.over:
                raise
        except KafkaException as error:
            is_temporary = missing(error_of(error)) or error_of(error).name() in _TEMPORARY
            if deadline.over or not is_temporary:
                raise
        time.sleep(deadline.slice())
