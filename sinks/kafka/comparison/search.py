"""Searches Kafka for the records of the sampled rows, and explains why a row has none."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from sinks.base import SinkUnavailable
from sinks.contract.takeover import SampleRow
from sinks.kafka.comparison.advice import Sending, partition_of
from sinks.kafka.comparison.pairing import CLOCK_SKEW_US, Pair, Pairing, Seen
from sinks.kafka.reader import TopicReader

FIRST_OFFSETS: Final = 2000
"""The fewest offsets that are first read from each partition. Each further pass reads ten times as many."""
SIMILAR_TOPICS: Final = 10
"""The number of topics whose names extend ours that are searched for missing records, within one topic's limit."""


def _extends(name: str, topic: str) -> bool:
    """Return whether `name` is `topic` with a prefix or a suffix, as in `shop.orders`. The case may differ."""
    return not name.startswith("__") and bool(re.search(rf"(?i)(^|[._-]){re.escape(topic)}($|[._-])", name))


class Search:
    """Reads at most about `max_records` from the end of each topic. `ours` has the newest row first."""

    def __init__(self, reader: TopicReader, ours: Sequence[tuple[SampleRow, Seen]], max_records: int) -> None:
        self._reader, self._ours, self._max_records = reader, ours, max_records
        self._pairing = Pairing(ours)
        self.partitions = reader.partition_counts()
        self.pairs: list[Pair] = []
        self.topics: list[str] = []
        self._truncated: dict[tuple[str, int], str] = {}
        """The partitions whose first records are "unread" or "expired"."""
        self._first_us: dict[tuple[str, int], int] = {}
        """The time of the first record that was read from each partition."""

    def run(self, topics: Sequence[str]) -> None:
        """Read our topics and these, and then similar ones while records are missing."""
        named = sorted({*topics, *(record.topic for _, record in self._ours)} & self.partitions.keys())
        for topic in named:
            self._read(topic, self._max_records, for_all_rows=topic in topics)
        lacking = sorted({record.topic for _, record in self.missing()})[:SIMILAR_TOPICS]
        others = [name for name in self.partitions if name not in named and any(_extends(name, own) for own in lacking)]
        others.sort(key=len)
        for topic in others[:SIMILAR_TOPICS]:
            try:
                self._read(topic, self._max_records // SIMILAR_TOPICS, for_all_rows=True)
            except SinkUnavailable:
                continue  # This client need not be allowed to read it.
            if not self.missing():
                break
        self.topics = [*named, *sorted({pair.theirs.topic for pair in self.pairs}.difference(named))]

    def missing(self) -> list[tuple[SampleRow, Seen]]:
        found = {id(pair.row) for pair in self.pairs}
        return [(row, record) for row, record in self._ours if id(row) not in found and row.scope != "excluded"]

    def _read(self, topic: str, max_records: int, *, for_all_rows: bool) -> None:
        depth = min(max(FIRST_OFFSETS, len(self._ours)), max(max_records // self.partitions[topic], 1))
        while True:
            ranges = self._reader.ranges(topic)
            starts = {where: max(low, high - depth) for where, (low, high) in ranges.items()}
            self._pairing.forget(topic)
            for where, (low, _) in ranges.items():
                self._first_us.pop(where, None)
                self._truncated[where] = "unread" if starts[where] > low else "expired" if low else ""
            for one in self._reader.between(starts, {where: high for where, (_, high) in ranges.items()}):
                time_us = max(one.timestamp()[1], 0) * 1000
                self._first_us.setdefault((topic, one.partition()), time_us)
                place = (one.partition(), time_us or None, one.offset())
                self._pairing.add(Seen(topic, one.key(), one.value(), one.headers() or (), *place))
            self.pairs = self._pairing.pairs()
            # A record that only resembles its row may belong to another one, unless that is true of most.
            similar = [(pair.row, pair.ours) for pair in self.pairs if pair.is_similar]
            unsure = [*self.missing(), *(similar if 2 * len(similar) < len(self.pairs) else ())]
            times = [row.message.created_us for row, record in unsure if for_all_rows or record.topic == topic]
            unread = [where for where in ranges if self._truncated[where] == "unread"]
            if not (times and any(self._may_precede(min(times) - CLOCK_SKEW_US, where) for where in unread)):
                return
            spare = (max_records - sum(high - starts[where] for where, (_, high) in ranges.items())) // len(unread)
            if spare <= depth // 10:
                return
            depth += min(9 * depth, spare)

    def _may_precede(self, time_us: int, where: tuple[str, int]) -> bool:
        return not 0 < self._first_us.get(where, 0) < time_us

    def causes(self, sending: Sending) -> Iterator[tuple[SampleRow, str]]:
        """Yield each row without a record, and the cause that the evidence supports."""
        age = {id(row): nth for nth, (row, _) in enumerate(self._ours)}
        by_age = sorted(self.pairs, key=lambda pair: age[id(pair.row)])
        oldest = {(pair.theirs.topic, pair.theirs.partition): age[id(pair.row)] for pair in by_age}
        oldest_anywhere = max((age[id(pair.row)] for pair in self.pairs if pair.row.is_recent), default=-1)
        newest = {(pair.theirs.topic, pair.theirs.key): age[id(pair.row)] for pair in reversed(by_age)}
        last = max((pair.row.position for pair in self.pairs if pair.row.position), default=None)
        paired_kinds = {pair.row.message.kind for pair in self.pairs}
        for row, record in self.missing():
            topic, nth, created_us = record.topic, age[id(row)], row.message.created_us
            if topic not in self.partitions:
                yield row, "no_topic"
                continue
            partition = partition_of(sending.partitioner, record.key, self.partitions[topic])
            places = [(topic, one) for one in range(self.partitions[topic]) if partition in (None, one)]
            # Without times, a record can only be out of reach if its row is older than those that were found.
            gaps = {
                self._truncated.get(where)
                for where in places
                if (
                    self._may_precede(created_us, where)
                    if created_us and self._first_us.get(where)
                    else nth > oldest.get(where, oldest_anywhere)
                )
            }
            latest_us = self._pairing.latest_us(record)
            has_key = latest_us is not None
            if not self.pairs and has_key and (not row.is_waiting or 0 < created_us < (latest_us or 0)):
                yield row, "other_values"
            elif row.is_waiting and (last is None or (row.position or last) > last):
                yield row, "unsent"
            elif "unread" in gaps:
                yield row, "unread"
            elif self.pairs and "expired" in gaps:
                is_excused = created_us or row.is_recent or row.is_waiting or row.message.kind in paired_kinds
                yield row, "expired" if is_excused else "undated"
            elif has_key and newest.get((topic, record.key), -1) < nth and sending.is_compacted(topic):
                is_replaced = (topic, record.key) in newest or not row.is_recent
                yield row, "expired" if is_replaced else "absent"
            else:
                yield row, "absent"
