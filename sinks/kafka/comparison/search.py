"""Searches Kafka for the records of the sampled rows, and explains why a row has none."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from sinks.base import SinkUnavailable
from sinks.contract.takeover import Position, SampleRow
from sinks.kafka.comparison.advice import SinkModel
from sinks.kafka.comparison.pairing import CLOCK_SKEW_US, ConsumerRecord, Pair, Pairing
from sinks.kafka.comparison.partitioners import partition_of
from sinks.kafka.reader import TopicReader

INITIAL_DEPTH: Final = 2000
"""The first pass reads at least this many offsets per partition, if `max_records` allows. Each further pass reads up to
ten times as many.
"""
MAX_SIMILAR_TOPICS: Final = 10
"""The maximum number of similarly named topics to search for missing records. They share one `max_records`."""


def _extends(name: str, topic: str) -> bool:
    """Return whether `name` is `topic` with a prefix or a suffix, as in `shop.orders`. The case may differ."""
    return not name.startswith("__") and bool(re.search(rf"(?i)(^|[._-]){re.escape(topic)}($|[._-])", name))


def _is_after(position: Position | None, last_position: Position | None) -> bool:
    """Return whether a row comes after the last paired row. Any row does if no paired row has a position."""
    if last_position is None:
        return True
    return position is not None and position > last_position


class Search:
    """Reads at most about `max_records` from the end of each topic. `samples` has the newest row first."""

    def __init__(
        self, reader: TopicReader, samples: Sequence[tuple[SampleRow, ConsumerRecord]], max_records: int
    ) -> None:
        self._reader = reader
        self._samples = samples
        self._max_records = max_records
        self._pairing = Pairing(samples)
        self.partitions = reader.partition_counts()
        self.pairs: list[Pair] = []
        self.topics: list[str] = []
        self._gap_causes: dict[tuple[str, int], str] = {}
        """The reason why each partition's earliest records were not seen: "unread", "expired", or empty if all were
        seen.
        """
        self._first_us: dict[tuple[str, int], int] = {}
        """The time of the first record that was read from each partition."""

    def run(self, topics: Sequence[str]) -> None:
        """Read the sink's topics and `topics`. While records are missing, also read topics with similar names."""
        named_topics = sorted({*topics, *(record.topic for _, record in self._samples)} & self.partitions.keys())
        for topic in named_topics:
            self._read(topic, self._max_records, for_all_rows=topic in topics)
        incomplete_topics = sorted({record.topic for _, record in self.missing()})[:MAX_SIMILAR_TOPICS]
        similar_topics = [
            name
            for name in self.partitions
            if name not in named_topics and any(_extends(name, our_topic) for our_topic in incomplete_topics)
        ]
        similar_topics.sort(key=len)
        for topic in similar_topics[:MAX_SIMILAR_TOPICS]:
            try:
                self._read(topic, self._max_records // MAX_SIMILAR_TOPICS, for_all_rows=True)
            except SinkUnavailable:
                continue  # The topic is only a guess, and this client may not be allowed to read it.
            if not self.missing():
                break
        self.topics = [
            *named_topics,
            *sorted({pair.their_record.topic for pair in self.pairs}.difference(named_topics)),
        ]

    @property
    def has_records(self) -> bool:
        """See `Comparison.has_records`."""
        newest_us = max((row.message.created_us for row, _ in self._samples if not row.is_waiting), default=0)
        return any(
            partition[0] in self.topics and (self._gap_causes[partition] != "expired" or first_us <= newest_us)
            for partition, first_us in self._first_us.items()
        )

    def missing(self) -> list[tuple[SampleRow, ConsumerRecord]]:
        paired_ids = {id(pair.row) for pair in self.pairs}
        return [(row, record) for row, record in self._samples if id(row) not in paired_ids and row.scope != "excluded"]

    def _read(self, topic: str, max_records: int, *, for_all_rows: bool) -> None:
        depth = min(max(INITIAL_DEPTH, len(self._samples)), max(max_records // self.partitions[topic], 1))
        while True:
            ranges = self._reader.ranges(topic)
            starts = {partition: max(low, high - depth) for partition, (low, high) in ranges.items()}
            self._pairing.forget(topic)
            for partition, (low, _) in ranges.items():
                self._first_us.pop(partition, None)
                if starts[partition] > low:
                    self._gap_causes[partition] = "unread"
                else:
                    self._gap_causes[partition] = "expired" if low else ""
            for message in self._reader.between(starts, {partition: high for partition, (_, high) in ranges.items()}):
                time_us = max(message.timestamp()[1], 0) * 1000
                self._first_us.setdefault((topic, message.partition()), time_us)
                metadata = (message.partition(), time_us or None, message.offset())
                self._pairing.add(
                    ConsumerRecord(topic, message.key(), message.value(), message.headers() or (), *metadata)
                )
            self.pairs = self._pairing.pairs()
            # A record that only resembles its row may belong to another row, so keep searching for a better match. If
            # at least half of the pairs are like that, no better match is expected.
            weak_matches = [(pair.row, pair.our_record) for pair in self.pairs if pair.is_similar]
            unresolved_samples = self.missing()
            if 2 * len(weak_matches) < len(self.pairs):
                unresolved_samples += weak_matches
            times = [
                row.message.created_us for row, record in unresolved_samples if for_all_rows or record.topic == topic
            ]
            if not times:
                return
            earliest_us = min(times) - CLOCK_SKEW_US
            unread_partitions = [partition for partition in ranges if self._gap_causes[partition] == "unread"]
            if not any(self._may_precede(earliest_us, partition) for partition in unread_partitions):
                return
            read_count = sum(high - starts[partition] for partition, (_, high) in ranges.items())
            depth_budget = (max_records - read_count) // len(unread_partitions)
            if depth_budget <= depth // 10:
                return
            depth += min(9 * depth, depth_budget)

    def _may_precede(self, time_us: int, partition: tuple[str, int]) -> bool:
        return not 0 < self._first_us.get(partition, 0) < time_us

    def _paired_ranks(
        self, age_ranks: dict[int, int]
    ) -> tuple[dict[tuple[str, int], int], dict[tuple[str, bytes | None], int]]:
        """Return the age rank of the oldest paired row of each partition, and of the newest of each key."""
        oldest_by_partition: dict[tuple[str, int], int] = {}
        newest_by_key: dict[tuple[str, bytes | None], int] = {}
        for pair in self.pairs:
            rank = age_ranks[id(pair.row)]
            partition = (pair.their_record.topic, pair.their_record.partition)
            key = (pair.their_record.topic, pair.their_record.key)
            oldest_by_partition[partition] = max(rank, oldest_by_partition.get(partition, rank))
            newest_by_key[key] = min(rank, newest_by_key.get(key, rank))
        return oldest_by_partition, newest_by_key

    def causes(self, sink: SinkModel) -> Iterator[tuple[SampleRow, str]]:
        """Yield each row without a record, and the cause that the evidence supports."""
        # A higher rank means an older row.
        age_ranks = {id(row): rank for rank, (row, _) in enumerate(self._samples)}
        oldest_by_partition, newest_by_key = self._paired_ranks(age_ranks)
        oldest_rank = max((age_ranks[id(pair.row)] for pair in self.pairs if pair.row.is_recent), default=-1)
        last_position = max((pair.row.position for pair in self.pairs if pair.row.position), default=None)
        paired_kinds = {pair.row.message.kind for pair in self.pairs}
        for row, record in self.missing():
            topic = record.topic
            rank = age_ranks[id(row)]
            created_us = row.message.created_us
            if topic not in self.partitions:
                yield row, "no_topic"
                continue
            our_partition = partition_of(sink.partitioner, record.key, self.partitions[topic])
            partitions = [
                (topic, number) for number in range(self.partitions[topic]) if our_partition in (None, number)
            ]
            gaps = set()
            for partition in partitions:
                if created_us and self._first_us.get(partition):
                    may_be_in_gap = self._may_precede(created_us, partition)
                else:
                    # Without timestamps, assume a gap only if the row is older than the paired rows.
                    may_be_in_gap = rank > oldest_by_partition.get(partition, oldest_rank)
                if may_be_in_gap:
                    gaps.add(self._gap_causes.get(partition))
            latest_us = self._pairing.latest_us(record)
            has_key = latest_us is not None
            has_later_record = latest_us is not None and 0 < created_us < latest_us
            may_have_been_sent = not row.is_waiting or has_later_record
            newest_rank = newest_by_key.get((topic, record.key))
            has_newer_pair = newest_rank is not None and newest_rank < rank
            may_be_compacted = has_key and (newest_rank is None or has_newer_pair)
            if not self.pairs and has_key and may_have_been_sent:
                yield row, "other_values"
            elif row.is_waiting and _is_after(row.position, last_position):
                yield row, "lookalike" if self._pairing.has_lookalike(row) else "unsent"
            elif "unread" in gaps:
                yield row, "unread"
            elif self.pairs and "expired" in gaps:
                may_have_expired = created_us or row.is_recent or row.is_waiting or row.message.kind in paired_kinds
                yield row, "expired" if may_have_expired else "undated"
            elif may_be_compacted and sink.is_compacted(topic):
                # Compaction keeps only the newest record of a key.
                is_replaced = has_newer_pair or not row.is_recent
                yield row, "expired" if is_replaced else "absent"
            else:
                yield row, "absent"
