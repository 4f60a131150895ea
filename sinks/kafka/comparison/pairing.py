"""Finds the record that the existing producer has sent for each sampled row.

Any part of that record may differ from ours, even its id. So records are paired by *signatures*, which are combinations
of id, topic, key and value. The most reliable signature is tried first. A wrong pair can report a false difference, but
not a false match, because records count as equal only if they have the same bytes. A row that is still unpaired gets
the record that has its key and shares the most fields with it.

A row that still waits usually has no record, and the earlier events of its key resemble it. So such a row needs
stronger evidence.
"""

import base64
import json
import re
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Hashable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import count, islice
from typing import Any, Final, NamedTuple

from sinks.contract.takeover import SampleRow
from sinks.kafka.comparison.values import leaves, meaning, without_nulls

ID_NAME: Final = re.compile(r"(?i)((message|event|native|ce)[_.-]?)?id|.*uuid")
"""Matches the name of a header or a field that identifies an event."""
DISTINCT_LENGTH: Final = 16
"""The length from which an id or a value does not occur in an unrelated record by chance."""
MAX_LAYERS: Final = 4
"""The maximum number of envelopes and string encodings that are removed from a value."""
CLOCK_SKEW_US: Final = 60_000_000
"""The maximum number of microseconds by which a record's timestamp may precede the creation of its row."""
TIMESTAMP_PRECISION_US: Final = 1000
BY_KEY_AND_VALUE: Final = 4
IN_OTHER_TOPIC: Final = 6
BY_VALUE: Final = 7
BY_FIELD: Final = 8
WITHOUT_ID: Final = (BY_KEY_AND_VALUE, IN_OTHER_TOPIC, BY_VALUE, BY_FIELD)
"""The ranks of the signatures that have no id."""
RAREST_FIELDS: Final = 5
SPARE_CANDIDATES: Final = 10
"""The number of candidates that are kept for a signature, beyond one for each row that has the signature. The search
for a similar record also tries this many candidates for each of a row's rarest fields.
"""


def _parse_float(text: str) -> int | float:
    number = float(text)
    return int(number) if number.is_integer() else number


_ENCODER: Final = json.JSONEncoder(sort_keys=True)
_DECODER: Final = json.JSONDecoder(parse_float=_parse_float)
"""Reads `10.00` as `10`, so that both have the same signatures."""

Signature = tuple[Hashable, ...]
"""A rank, followed by parts of a record. A lower rank identifies the record more reliably."""


class ConsumerRecord(NamedTuple):
    """A record as a consumer sees it."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]
    partition: int = -1
    created_us: int | None = None
    offset: int = -1


class Pair(NamedTuple):
    row: SampleRow
    our_record: ConsumerRecord
    their_record: ConsumerRecord
    first_offset: int | None = None
    """The offset of the event's first copy; None if its record cannot be told from those of other rows."""
    is_similar: bool = False
    """True if the records share only the key and most fields."""


class Pairing:
    """Collects the records from Kafka that may match a sampled row. Memory use depends only on the sample's size."""

    def __init__(self, samples: Sequence[tuple[SampleRow, ConsumerRecord]]) -> None:
        # Identical records are paired newest first. Rows that still wait come last, because the producer has probably
        # not sent them.
        self._samples = samples = sorted(
            samples, key=lambda sample: (not sample[0].is_waiting, sample[0].position or ()), reverse=True
        )
        self._signatures = [set(_signatures(record, [row.id, str(row.message.message_id)])) for row, record in samples]
        self._signature_counts = Counter(signature for signatures in self._signatures for signature in signatures)
        counts = Counter(field for _, record in samples for field in _field_signatures(record))
        self._rarest_fields = [
            sorted(_field_signatures(record), key=counts.__getitem__)[:RAREST_FIELDS] for _, record in samples
        ]
        self._signature_counts.update({field: counts[field] for fields in self._rarest_fields for field in fields})
        self._latest_us: dict[str, dict[str, int]] = {_normalized_key(record.key): {} for _, record in samples}
        self._candidates: dict[Signature, deque[tuple[int, ConsumerRecord]]] = {}
        self._serial_numbers = count()
        self._rows_with_lookalike: set[str] = set()

    def add(self, record: ConsumerRecord) -> None:
        """Consider a record as a candidate. The records of a partition must be added in offset order."""
        candidate = (next(self._serial_numbers), record)
        signatures = list(_signatures(record))
        if (topics := self._latest_us.get(_normalized_key(record.key))) is not None:
            topics[record.topic] = max(topics.get(record.topic, 0), record.created_us or 0)
            signatures += _field_signatures(record)
        for signature in self._signature_counts.keys() & signatures:
            self._candidates.setdefault(
                signature, deque(maxlen=self._signature_counts[signature] + SPARE_CANDIDATES)
            ).append(candidate)

    def forget(self, topic: str) -> None:
        """Drop a topic's records, before it is read again."""
        for signature, candidates in self._candidates.items():
            self._candidates[signature] = deque(
                (candidate for candidate in candidates if candidate[1].topic != topic), candidates.maxlen
            )

    def latest_us(self, our_record: ConsumerRecord) -> int | None:
        """Return the time of the latest record with this topic and key; None if there is none."""
        return self._latest_us[_normalized_key(our_record.key)].get(our_record.topic)

    def has_lookalike(self, row: SampleRow) -> bool:
        """Return whether `pairs` has taken a record for an earlier event's, although it may be this waiting row's."""
        return row.id in self._rows_with_lookalike

    def pairs(self) -> list[Pair]:
        """Return the rows that have a record. No record is paired twice."""
        by_rank: defaultdict[Any, list[tuple[int, Signature]]] = defaultdict(list)
        for index, signatures in enumerate(self._signatures):
            for signature in sorted(self._candidates.keys() & signatures, key=self._signature_counts.__getitem__):
                by_rank[signature[0]].append((index, signature))
        pairs: dict[int, Pair] = {}
        used_numbers: set[int] = set()
        for rank in sorted(by_rank):
            confirmed_topics = {
                pair.our_record.topic for pair in pairs.values() if pair.our_record.topic == pair.their_record.topic
            }
            for index, signature in by_rank[rank]:
                if index in pairs:
                    continue
                if candidate := next(self._unused_candidates(index, signature, used_numbers, confirmed_topics), None):
                    number, their_record = candidate
                    used_numbers.add(number)
                    first_offset = self._first_offset(signature, their_record)
                    pairs[index] = Pair(*self._samples[index], their_record, first_offset)
        while self._pair_similar(pairs, used_numbers):
            pass
        return [pairs[index] for index in sorted(pairs)]

    def _unused_candidates(
        self, index: int, signature: Signature, used_numbers: set[int], confirmed_topics: Collection[str] = ()
    ) -> Iterator[tuple[int, ConsumerRecord]]:
        rank = signature[0]
        for number, their_record in reversed(self._candidates.get(signature, ())):
            pair = Pair(*self._samples[index], their_record)
            if number in used_numbers or not _may_pair(pair, rank, confirmed_topics):
                continue
            # A record with the same value counts even if it is a little older, because the clocks may differ.
            if pair.row.is_waiting and rank == BY_FIELD and _is_older(pair, TIMESTAMP_PRECISION_US):
                self._rows_with_lookalike.add(pair.row.id)
            else:
                yield number, their_record

    def _first_offset(self, signature: Signature, record: ConsumerRecord) -> int | None:
        copies = self._candidates[signature]
        if signature[0] not in WITHOUT_ID and self._signature_counts[signature] == 1:
            return min(
                copy.offset for _, copy in copies if (copy.topic, copy.partition) == (record.topic, record.partition)
            )
        return record.offset if len(copies) == self._signature_counts[signature] else None

    def _pair_similar(self, pairs: dict[int, Pair], used_numbers: set[int]) -> bool:
        """Add the pairs that share most fields to `pairs`, and return whether there were any."""
        expects_similar = not pairs or any(pair.is_similar for pair in pairs.values())
        matches = []
        for index, (row, record) in enumerate(self._samples):
            if index in pairs:
                continue
            # Skip a row that may have no record, because it could be paired with the record of an earlier event.
            expects_record = row.is_recent and row.scope == "included" and not row.is_waiting
            if not expects_similar and not expects_record:
                continue
            our_fields = set(_field_signatures(record))
            candidates = {
                number: (field, their_record)
                for field in self._rarest_fields[index][::-1]
                for number, their_record in islice(
                    self._unused_candidates(index, field, used_numbers), SPARE_CANDIDATES
                )
            }
            for number, (signature, their_record) in candidates.items():
                their_fields = set(_field_signatures(their_record))
                shared_count = len(our_fields & their_fields)
                min_count = min(len(our_fields), len(their_fields))
                is_close = (
                    2 * shared_count >= min_count
                    and self._signature_counts[signature] == 1
                    and their_record.topic == record.topic
                )
                has_all_fields = shared_count == len(our_fields)
                if not (has_all_fields or is_close):
                    continue
                pair = Pair(row, record, their_record, self._first_offset(signature, their_record), is_similar=True)
                if row.is_waiting and not (has_all_fields or self._is_only_later_record(pair, signature)):
                    self._rows_with_lookalike.add(row.id)
                else:
                    matches.append((shared_count / len(our_fields | their_fields), -index, number, pair))
        for _, negated_index, number, pair in sorted(matches, reverse=True):
            if -negated_index not in pairs and number not in used_numbers:
                pairs[-negated_index] = pair
                used_numbers.add(number)
        return bool(matches)

    def _is_only_later_record(self, pair: Pair, field: Signature) -> bool:
        """Return whether a candidate is known to be no older than its row, and no other record has this field."""
        has_times = bool(pair.row.message.created_us and pair.their_record.created_us)
        return has_times and len(self._candidates[field]) == 1


@lru_cache(maxsize=4096)
def _normalized_key(key: bytes | None) -> str:
    return _canonical_json(list(_layers(key))[-1])


def _field_signatures(record: ConsumerRecord) -> list[Signature]:
    key = _normalized_key(record.key)
    return [(BY_FIELD, key, *leaf) for leaf in dict.fromkeys(leaves(meaning(record.value)))]


def _may_pair(pair: Pair, rank: Hashable, confirmed_topics: Collection[str]) -> bool:
    """Return False for a record that can only be another row's, although it has the same value.

    Args:
        confirmed_topics: our topics in which more reliable signatures have already matched records.
    """
    our_record, their_record = pair.our_record, pair.their_record
    if rank == BY_VALUE and our_record.topic in confirmed_topics and their_record.topic != our_record.topic:
        return False
    return not (rank in WITHOUT_ID and _is_older(pair, CLOCK_SKEW_US))


def _is_older(pair: Pair, tolerance_us: int) -> bool:
    """Return whether the record's timestamp precedes the creation of the row."""
    their_us = pair.their_record.created_us
    return their_us is not None and their_us < pair.row.message.created_us - tolerance_us


def _signatures(record: ConsumerRecord, known_ids: Sequence[str] = ()) -> Iterator[Signature]:
    layers = list(_layers(record.value))
    # An envelope may carry the id itself, or among headers of its own.
    objects = [layer for layer in layers if isinstance(layer, dict) and "payload" in layer]
    objects += [
        envelope[name]
        for envelope in objects
        for name in ("headers", "metadata")
        if isinstance(envelope.get(name), dict)
    ]
    objects += [{name: text.decode(errors="replace")} for name, text in record.headers if text]
    ids = set(known_ids)
    for fields in objects:
        ids.update(str(value) for name, value in fields.items() if ID_NAME.fullmatch(name))
    key = _normalized_key(record.key)
    values = {_canonical_json(without_nulls(layer)) for layer in layers}
    yield from ((0, record.topic, event_id, key, value) for event_id in ids for value in values)
    yield from ((1, event_id, value) for event_id in ids for value in values if len(value) >= DISTINCT_LENGTH)
    yield from ((2, event_id) for event_id in ids if len(event_id) >= DISTINCT_LENGTH)
    yield from ((3, record.topic, event_id, key) for event_id in ids)
    yield from ((BY_KEY_AND_VALUE, record.topic, key, value) for value in values)
    yield from ((5, record.topic, event_id) for event_id in ids)
    yield from ((IN_OTHER_TOPIC, key, value) for value in values if len(key + value) >= DISTINCT_LENGTH)
    yield from ((BY_VALUE, value) for value in values if len(value) >= DISTINCT_LENGTH)


def _layers(data: bytes | None) -> Iterator[Any]:
    """Yield the data as JSON or else as text, and then whatever a converter or an envelope has wrapped in it."""
    value = parsed(data)
    yield value
    for _ in range(MAX_LAYERS):
        if isinstance(value, dict) and "payload" in value:
            value = value["payload"]
        elif isinstance(value, str):
            inner = _decode_string(value)
            if inner == value:
                return
            value = inner
        else:
            return
        yield value


def _decode_string(text: str) -> Any:
    if (value := parsed(text.encode(errors="surrogatepass"))) == text:
        with suppress(ValueError):
            decoded = parsed(base64.b64decode(text, validate=True))
            # Many short words are valid base64 by chance, so a short text is decoded only to an object or an array.
            return decoded if isinstance(decoded, dict | list) or len(text) >= DISTINCT_LENGTH else text
    return value


def parsed(data: bytes | None) -> Any:
    """Parse the data as JSON. Data that is not JSON is returned as a string."""
    if not data:
        return None
    try:
        return _DECODER.decode(data.decode())
    except ValueError, RecursionError:
        return data.decode(errors="backslashreplace")


def _canonical_json(value: Any) -> str:
    return _ENCODER.encode(value)
