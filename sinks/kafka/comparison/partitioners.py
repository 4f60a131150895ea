"""Infers the existing producer's partitioner from the partitions of its records.

A topic may have records of another producer, or from before it grew. So a partitioner need not explain every record,
but it must explain most of them, and far more than it would by chance.
"""

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

from confluent_kafka import consistent, fnv1a, murmur2

from sinks.kafka.comparison.pairing import ConsumerRecord

PARTITIONERS: Final[Mapping[str, Callable[[bytes, int], int]]] = {
    "murmur2": murmur2,
    "fnv1a": fnv1a,
    "consistent": consistent,
}
"""librdkafka's partitioners that hash the key. They match the defaults of Java, Sarama and librdkafka respectively."""
KAFKAJS_LEGACY: Final = "kafkajs_legacy"
MIN_KEYS: Final = 5
"""The number of keys below which any partitioner or partition count may fit by chance."""
MIN_AGREEMENT: Final = 0.75
"""The share of placements that a partitioner must explain, of those that chance does not. Half would be too little,
because simple hashes agree in their lowest bit.
"""
MAX_PLACEMENTS: Final = 500
"""The number of placements on which each partitioner is tried with each former partition count."""
_REMEDY: Final = "which the relay lacks; stop the producer and let consumers catch up before the relay sends"


class Diagnosis(NamedTuple):
    partitioner: str | None
    """The value of the client's option `partitioner` that the records show; None if no value fits them."""
    cause: str | None = None
    """Why no value explains all records; None if `partitioner` does."""
    advice: str | None = None


class _Placement(NamedTuple):
    key: bytes
    partition: int
    partitions: int
    """The topic's present partition count."""


class _Hypothesis(NamedTuple):
    partitioner: str
    former_count: int | None = None
    """The partition count that the topics had when some of the records were written."""

    def explains(self, placement: _Placement) -> bool:
        return any(self._partition(placement.key, count) == placement.partition for count in self._counts(placement))

    def explains_all(self, placements: Sequence[_Placement]) -> bool:
        return all(map(self.explains, placements))

    def evidence(self, placements: Sequence[_Placement]) -> float:
        """Return how many more placements it explains than an unrelated hash would; 0 if that does not convince."""
        by_chance = sum(min(sum(1 / count for count in self._counts(placement)), 1) for placement in placements)
        excess = sum(map(self.explains, placements)) - by_chance
        explains_most = excess >= MIN_AGREEMENT * (len(placements) - by_chance)
        # By Hoeffding's inequality, an unrelated hash reaches this less than once in 2,900 times.
        is_significant = excess >= 2 * math.sqrt(len(placements))
        return excess if explains_most and is_significant else 0

    def _counts(self, placement: _Placement) -> list[int]:
        if self.former_count and placement.partition < self.former_count < placement.partitions:
            return [placement.partitions, self.former_count]
        return [placement.partitions]

    def _partition(self, key: bytes, partitions: int) -> int | None:
        if self.partitioner == KAFKAJS_LEGACY:
            return kafkajs_legacy_partition(key, partitions)
        return partition_of(self.partitioner, key, partitions)


def partition_of(partitioner: str, key: bytes | None, partitions: int) -> int | None:
    """Return the partition of a key; None if the partitioner chooses at random."""
    function = PARTITIONERS.get(partitioner.removesuffix("_random"))
    is_random = key is None or (not key and partitioner == "consistent_random")
    if function is None or is_random:
        return None
    return function(key or b"", partitions)


def diagnose(records: Sequence[ConsumerRecord], partitions: Mapping[str, int], our_partitioner: str) -> Diagnosis:
    """Return what the keyed records show. If several partitioners fit equally, `our_partitioner` is preferred."""
    counts = Counter(
        _Placement(record.key, record.partition, partitions[record.topic])
        for record in records
        if record.key and partitions[record.topic] > 1
    )
    placements = sorted(counts)
    partitioner = _likeliest_partitioner(placements, our_partitioner)
    if partitioner is None:
        # A few keys give too little evidence against one stray record, unless each has many records.
        usual_count = median(counts.values())
        usual_placements = [placement for placement in placements if 2 * counts[placement] > usual_count]
        if len(usual_placements) >= max(MIN_KEYS, MIN_AGREEMENT * len(placements)):
            partitioner = _likeliest_partitioner(usual_placements, our_partitioner)
    if partitioner is None:
        return Diagnosis(None, "custom", f"the producer uses a custom partitioner, {_REMEDY}")
    if partitioner == KAFKAJS_LEGACY:
        return Diagnosis(None, KAFKAJS_LEGACY, f"the producer uses kafkajs's legacy partitioner, {_REMEDY}")
    outliers = [placement for placement in placements if not _Hypothesis(partitioner).explains(placement)]
    if not outliers:
        return Diagnosis(partitioner)
    former_count = _former_count(partitioner, outliers)
    if former_count and len(outliers) >= MIN_KEYS:
        advice = f"some records fit a partition count of {former_count}; if the topic has grown, compare newer rows"
        return Diagnosis(partitioner, "grown", advice)
    outlier_keys = {placement.key for placement in outliers}
    keys = {placement.key for placement in placements}
    advice = (
        f'the records fit the partitioner "{partitioner}", except for {len(outlier_keys):,} of {len(keys):,} keys; '
        "check whether another producer writes to the topic, or whether the topic has grown"
    )
    return Diagnosis(partitioner, "outliers", advice)


def _likeliest_partitioner(placements: Sequence[_Placement], our_partitioner: str) -> str | None:
    settings = [our_partitioner, *(f"{algorithm}_random" for algorithm in PARTITIONERS)]
    hypotheses = [_Hypothesis(partitioner) for partitioner in (*settings, KAFKAJS_LEGACY)]
    for hypothesis in hypotheses:
        if hypothesis.explains_all(placements):
            return hypothesis.partitioner
    hypotheses += [_Hypothesis(partitioner, count) for count in _lower_counts(placements) for partitioner in settings]
    sample = placements[:: math.ceil(len(placements) / MAX_PLACEMENTS)]
    best = max(hypotheses, key=lambda hypothesis: hypothesis.evidence(sample))
    if best.evidence(sample):
        return best.partitioner
    return our_partitioner if _former_count(our_partitioner, placements) else None


def _former_count(partitioner: str, placements: Sequence[_Placement]) -> int | None:
    """Return a lower partition count that explains all placements which the present counts do not."""
    counts = _lower_counts(placements)
    return next((count for count in counts if _Hypothesis(partitioner, count).explains_all(placements)), None)


def _lower_counts(placements: Sequence[_Placement]) -> range:
    return range(1, max(placement.partitions for placement in placements))


def kafkajs_legacy_partition(key: bytes, partitions: int) -> int:
    """Return the partition that kafkajs's `LegacyPartitioner` chooses.

    Its hash is MurmurHash2, except that products are rounded to doubles, and a last partial word is mixed twice.
    """

    def times_m(word: int) -> int:
        return int(float(word - (word >> 31 << 32)) * 0x5BD1E995) & 0xFFFFFFFF

    state = 0x9747B28C ^ len(key)
    words = [int.from_bytes(key[start : start + 4], "little") for start in range(0, len(key), 4)]
    for word in map(times_m, words):
        state = times_m(state) ^ times_m(word ^ word >> 24)
    if len(key) % 4:
        state = times_m(state ^ words[-1])
    state = times_m(state ^ state >> 13)
    return ((state ^ state >> 15) & 0x7FFFFFFF) % partitions
