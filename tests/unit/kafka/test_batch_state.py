"""Waves keep the order of each key, for any mixture of messages."""

from __future__ import annotations

from confluent_kafka import murmur2
from hypothesis import given
from hypothesis import strategies as st

from sinks.base import ARRIVED, DELIVERED, Defer, Message, Reject, never
from sinks.kafka.batch_state import BatchLimits, BatchState
from sinks.kafka.client import Deadline, KafkaRecord
from sinks.key_order import AFTER_FAILURE
from sinks.testing import batch as batch_of
from sinks.testing import message

LIMITS = BatchLimits(bytes=1000, messages=5)
MIXTURES = st.lists(
    st.tuples(st.sampled_from(["a", "b", None]), st.sampled_from(["one", "two"]), st.integers(1, 1500)), max_size=30
)


def work(mixture: list[tuple[str | None, str, int]], *, ordered: bool = True) -> BatchState:
    messages: list[Message] = []
    records: list[KafkaRecord | Reject] = []
    for number, (key, topic, size) in enumerate(mixture):
        messages.append(message(number, key=key))
        records.append(KafkaRecord(topic, b"", key.encode() if key else None, 0, [], size))
    return BatchState(batch_of(messages), records, Deadline(10, never), ordered=ordered)


@given(MIXTURES, st.data())
def test_nothing_in_a_wave_can_pass_an_earlier_message_of_its_key(
    mixture: list[tuple[str | None, str, int]], data: st.DataObject
) -> None:
    batch = work(mixture)
    gone: set[int] = set()
    while (wave := batch.wave(LIMITS)).positions:
        assert wave.positions == sorted(wave.positions)
        fits = sum(batch.record(at).size for at in wave.positions) <= LIMITS.bytes
        assert wave.alone or len(wave.positions) == 1 or (fits and len(wave.positions) <= LIMITS.messages)
        for at in wave.positions:
            key, topic, _ = mixture[at]
            earlier = [other for other in range(at) if mixture[other][0] == key is not None]
            assert {mixture[other][1] for other in set(earlier) & set(wave.positions)} <= {topic}
            assert set(earlier) <= gone | set(wave.positions)
            assert not wave.alone or not set(earlier) & set(wave.positions)
        refused = not wave.alone and data.draw(st.booleans())
        for at in wave.positions:
            if refused:
                batch.suspect(at)
            elif data.draw(st.integers(0, 9)):
                batch.outcomes[at] = DELIVERED
                gone.add(at)
            else:
                batch.outcomes[at] = Reject("unfit")
    assert None not in batch.outcomes


def test_those_behind_a_failure_are_not_sent() -> None:
    batch = work([("a", "one", 1), ("a", "two", 1), ("b", "one", 1), ("b", "one", 1), (None, "one", 1)])
    batch.outcomes[0] = Defer("missing", "one")
    batch.outcomes[2] = Reject("unfit")
    assert batch.wave(LIMITS).positions == [4]
    assert batch.outcomes[1] is batch.outcomes[3] is AFTER_FAILURE


def test_commit_record_names_what_had_arrived_before() -> None:
    batch = work([("a", "one", 1)] * 2)
    batch.outcomes[0] = ARRIVED
    assert batch.committed_with([1]).complete


def test_without_order_all_goes_out_at_once() -> None:
    batch = work([("a", "one", 5000)] * 20, ordered=False)
    assert batch.wave(LIMITS).positions == list(range(20))
    batch.suspect(3)
    assert batch.wave(LIMITS) == ([3], True)


@given(
    st.lists(st.tuples(st.sampled_from([*"abcdefg", "", None]), st.integers(1, 400)), max_size=20), st.integers(1, 5)
)
def test_a_wave_has_at_most_one_record_batch_for_each_partition(mixture, partitions):
    batch = work([(key, "one", size) for key, size in mixture])
    batch.partitions = partitions
    records = batch.records_at(batch.wave(LIMITS).positions)
    for partition in range(partitions):
        sizes = [one.size for one in records if not one.key or murmur2(one.key, partitions) == partition]
        assert sum(sizes) <= LIMITS.bytes
        assert len(sizes) <= LIMITS.messages


def test_known_partitions_make_one_wave_of_what_exceeds_one_record_batch():
    keys = {murmur2(key.encode(), 3): key for key in "abcdefghijk"}.values()
    batch = work([(key, "one", 900) for key in keys])
    assert batch.wave(LIMITS).positions == [0]
    batch.partitions = 3
    assert batch.wave(LIMITS).positions == [0, 1, 2]
