"""The state of one send: which messages have an outcome, and which are sent next.

Without order, all messages are sent at once. With order, they are sent in *waves*, and each wave is awaited. No message
of a wave can overtake an earlier message of its key, because:

- all records for one partition form one record batch, which Kafka accepts or refuses as a whole. So a wave has, for
  each partition, at most as many bytes and records as one record batch;
- a key's messages share a wave only while they go to the same topic;
- after Kafka refused a record batch, its messages are sent one for each key, each in a record batch of its own, to find
  the invalid one.

A transaction is atomic, so with transactions one wave holds all messages.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple, cast

from confluent_kafka import murmur2

from sinks.base import Batch, Defer, Delivered, Reject
from sinks.kafka.client import Deadline, KafkaRecord
from sinks.kafka.commit_record import CommitRecord
from sinks.key_order import BatchOutcomes


class Wave(NamedTuple):
    """The messages that are produced together. The sink waits for their delivery reports before it sends more."""

    positions: list[int]
    """The messages' indexes in the batch, ascending."""
    alone: bool
    """True if each message is sent in a record batch of its own."""


class BatchLimits(NamedTuple):
    """The maximum number of bytes and messages that librdkafka is certain to put into one record batch of a
    partition.
    """

    bytes: int
    messages: int

    def admit(self, sizes: Sequence[int]) -> bool:
        """Return whether records of these sizes, in bytes, are within the limits."""
        return len(sizes) <= self.messages and sum(sizes) <= self.bytes


class BatchState:
    """The progress of one `send`: each message's Kafka record, and its outcome so far.

    `records` has one item for each message: its record, or its outcome if none could be built. With `ordered`, the
    first undelivered message of a key stops that key's later messages.
    """

    def __init__(
        self,
        batch: Batch,
        records: Sequence[KafkaRecord | Reject | Defer],
        deadline: Deadline,
        *,
        ordered: bool = False,
    ) -> None:
        self.batch = batch
        self.messages = batch.messages
        self.records = records
        self.deadline = deadline
        self.outcomes = BatchOutcomes(batch.messages, ordered=ordered)
        self.ordered = ordered
        self.partitions = 1
        """The number of partitions over which murmur2 spreads the records of the batch's only topic. 1 if unknown."""
        self._suspects: set[int] = set()
        for position, record in enumerate(records):
            if not isinstance(record, KafkaRecord):
                self.outcomes[position] = record

    @property
    def now_ms(self) -> int:
        """The time of the claim by the database's clock, in milliseconds since 1970: the timestamp of commit
        records.
        """
        return self.batch.claimed_us // 1000

    def record(self, position: int) -> KafkaRecord:
        """Return the record at this index. Raises `LookupError` if no record could be built for the message."""
        record = self.records[position]
        if not isinstance(record, KafkaRecord):
            raise LookupError(f"message {self.messages[position].id} has no record")
        return record

    def records_at(self, positions: Sequence[int]) -> list[KafkaRecord]:
        """Return the records of the messages at these indexes, which have no outcome yet."""
        records = self.records
        return cast("list[KafkaRecord]", [records[position] for position in positions])

    def suspect(self, position: int) -> None:
        """Mark the message at this index as a suspect: Kafka refused its record batch, and it may be the cause. A later
        wave resends it in a record batch of its own.
        """
        self._suspects.add(position)

    def progress(self) -> tuple[int, int]:
        """Return the numbers of messages without an outcome, and of those ever passed to `suspect`. If a wave changes
        neither, it made no progress.
        """
        return self.outcomes.left(), len(self._suspects)

    def committed_with(self, positions: list[int]) -> CommitRecord:
        """Return the claim's commit record for a transaction that sends the messages at these indexes. Changes nothing.

        Messages that are already delivered count as sent too. Otherwise a second send of this claim could defer one of
        them, and the later messages of its key would be sent again. `Batch.withheld` counts as unsent.
        """
        sent = {
            *positions,
            *(position for position, outcome in enumerate(self.outcomes) if isinstance(outcome, Delivered)),
        }
        unsent = [message.id for position, message in enumerate(self.messages) if position not in sent]
        return CommitRecord.of((self.messages[position].id for position in sent), [*unsent, *self.batch.withheld])

    def wave(self, limits: BatchLimits | None = None) -> Wave:
        """Return the messages to send next, without changing any state; none once every message has an outcome.

        `limits` are those of one record batch, and cap a wave of an ordered sink. Pass None if a transaction keeps the
        order.
        """
        undecided = [position for position, outcome in enumerate(self.outcomes) if outcome is None]
        if self.ordered and limits is not None:
            return self._ordered_wave(undecided, limits)
        suspects = [position for position in undecided if position in self._suspects] if self._suspects else []
        if suspects and self.ordered:
            return Wave(undecided, alone=True)
        return Wave(suspects or undecided, alone=bool(suspects))

    def _ordered_wave(self, undecided: Sequence[int], limits: BatchLimits) -> Wave:
        if self._suspects:
            first_by_key = {self.messages[position].key: position for position in reversed(undecided)}
            heads = {
                *first_by_key.values(),
                *(position for position in undecided if self.messages[position].key is None),
            }
            if suspects := sorted(heads & self._suspects):
                return Wave(suspects, alone=True)
        elif self._fits_one_wave(undecided, limits):
            return Wave(list(undecided), alone=False)
        wave: list[int] = []
        size = 0
        topics: dict[str, str] = {}
        waiting_keys: set[str | None] = set()
        for position in undecided:
            key = self.messages[position].key
            record = self.record(position)
            if key in waiting_keys:
                continue
            if key is not None and (position in self._suspects or topics.setdefault(key, record.topic) != record.topic):
                waiting_keys.add(key)
                continue
            size += record.size
            if wave and (size > limits.bytes or len(wave) == limits.messages):
                break
            wave.append(position)
        return Wave(wave, alone=False)

    def _fits_one_wave(self, positions: Sequence[int], limits: BatchLimits) -> bool:
        """Return True if the messages at these indexes all go to one topic, and fit into one record batch for each
        partition.
        """
        records = self.records_at(positions)
        if len({record.topic for record in records}) != 1:
            return False
        if limits.admit([record.size for record in records]):
            return True
        by_key: defaultdict[bytes | None, list[int]] = defaultdict(list)
        for record in records:
            by_key[record.key].append(record.size)
        keyless_sizes = by_key[None] + by_key[b""]
        sizes = [list(keyless_sizes) for _ in range(self.partitions)]
        for key, key_sizes in by_key.items():
            if key:
                sizes[murmur2(key, self.partitions)] += key_sizes
        return all(map(limits.admit, sizes))
