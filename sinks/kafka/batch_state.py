"""The state of one send: which messages are decided, and which go out next.

Without order, everything goes out at once. With order, a *wave* goes out and is waited for, and it is made so that
nothing of it can pass an earlier message of its key:

- all messages of one partition leave as one record batch, which Kafka takes or refuses as a whole. So a wave holds at
  most as many bytes and messages as one record batch may;
- a key's messages are in one wave only as long as they go to the same topic;
- once a record batch was refused, its messages leave one a key and a record batch each, so that it shows which of
  them is unfit.

A transaction is all or nothing, so there one wave holds all.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sinks.base import Batch, Delivered, Reject
from sinks.kafka.client import Deadline, Record
from sinks.kafka.commit_record import CommitRecord
from sinks.key_order import BatchOutcomes


class Wave(NamedTuple):
    """What goes out next."""

    positions: list[int]
    """In the batch, rising."""
    alone: bool
    """Each in a record batch of its own."""


class Limits(NamedTuple):
    """What surely leaves as one record batch, as long as it is for one partition."""

    bytes: int
    messages: int


class BatchState:
    """One batch on its way. `records`: one a message; or the outcome of a message that has none.
    `ordered`: after the first message of a key that is not delivered, the key's later ones are not sent."""

    def __init__(
        self, batch: Batch, records: Sequence[Record | Reject], deadline: Deadline, *, ordered: bool = False
    ) -> None:
        self.batch = batch
        self.messages = batch.messages
        self.records = records
        self.deadline = deadline
        self.outcomes = BatchOutcomes(batch.messages, ordered=ordered)
        self.ordered = ordered
        self._suspects: set[int] = set()
        for position, record in enumerate(records):
            if isinstance(record, Reject):
                self.outcomes[position] = record

    @property
    def now_ms(self) -> int:
        """By the database's clock; not much time has passed since the claim."""
        return self.batch.claimed_us // 1000

    def record(self, position: int) -> Record:
        """Of a message that was not decided from the start."""
        record = self.records[position]
        if isinstance(record, Reject):
            raise LookupError(f"message {self.messages[position].id} has no record")
        return record

    def suspect(self, position: int) -> None:
        """It was in a record batch that was refused."""
        self._suspects.add(position)

    def progress(self) -> tuple[int, int]:
        """Changes with everything that is found out."""
        return self.outcomes.left(), len(self._suspects)

    def committed_with(self, positions: list[int]) -> CommitRecord:
        """What the batch's commit record says once these are sent too. It names those that had arrived before: if a
        second send of this claim held one, the later messages of its key would be sent again."""
        sent = {*positions, *(at for at, outcome in enumerate(self.outcomes) if isinstance(outcome, Delivered))}
        unsent = [message.id for position, message in enumerate(self.messages) if position not in sent]
        return CommitRecord.of((self.messages[position].id for position in sent), [*unsent, *self.batch.withheld])

    def wave(self, limits: Limits | None = None) -> Wave:
        """What goes out next; without positions once all is decided. `limits`: of one record batch; None where a
        transaction keeps the order."""
        undecided = list(self.outcomes.undecided())
        if self.ordered and limits is not None:
            return self._ordered_wave(undecided, limits)
        suspects = [position for position in undecided if position in self._suspects]
        if suspects and self.ordered:
            return Wave(undecided, alone=True)
        return Wave(suspects or undecided, alone=bool(suspects))

    def _ordered_wave(self, undecided: Sequence[int], limits: Limits) -> Wave:
        if self._suspects:
            first = {self.messages[position].key: position for position in reversed(undecided)}
            heads = {*first.values(), *(position for position in undecided if self.messages[position].key is None)}
            if suspects := sorted(heads & self._suspects):
                return Wave(suspects, alone=True)
        elif self._fits(undecided, limits):
            return Wave(list(undecided), alone=False)
        wave: list[int] = []
        size = 0
        topics: dict[str, str] = {}
        waiting: set[str | None] = set()
        for position in undecided:
            key = self.messages[position].key
            record = self.record(position)
            if key in waiting:
                continue
            if key is not None and (position in self._suspects or topics.setdefault(key, record.topic) != record.topic):
                waiting.add(key)
                continue
            size += record.size
            if wave and (size > limits.bytes or len(wave) == limits.messages):
                break
            wave.append(position)
        return Wave(wave, alone=False)

    def _fits(self, positions: Sequence[int], limits: Limits) -> bool:
        """Whether all of these surely leave as one record batch a partition: mostly so, and quicker to find out."""
        records = [self.record(position) for position in positions]
        size = sum(record.size for record in records)
        one_topic = len({record.topic for record in records}) == 1
        return one_topic and len(records) <= limits.messages and size <= limits.bytes
