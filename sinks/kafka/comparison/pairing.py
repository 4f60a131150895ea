"""Finds the present producer's record of each row.

Any part of that record may differ from ours, also its id. So records are paired by *signatures*, the surest first. A
wrong pair can only show a difference that does not exist: records that count as equal have the same bytes.
Rows that are left over get the record of their key that shares most of their fields.
"""

from __future__ import annotations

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
LAYERS: Final = 4
"""The most envelopes and quotations that are taken off a value."""
CLOCK_SKEW_US: Final = 60_000_000
"""The most by which a record's time may precede that of its row."""
BY_KEY_AND_VALUE: Final = 4
IN_OTHER_TOPIC: Final = 6
BY_VALUE: Final = 7
BY_FIELD: Final = 8
WITHOUT_ID: Final = (BY_KEY_AND_VALUE, IN_OTHER_TOPIC, BY_VALUE, BY_FIELD)
"""The ranks of the signatures that have no id."""
RAREST_FIELDS: Final = 5
SPARE_CANDIDATES: Final = 10
"""A similar record is sought by a row's `RAREST_FIELDS`, among this many candidates for each."""

_ENCODER: Final = json.JSONEncoder(sort_keys=True)
_DECODER: Final = json.JSONDecoder(parse_float=lambda text: int(one) if (one := float(text)).is_integer() else one)
"""Reads `10.00` as `10`, so that both have the same signatures."""

Signature = tuple[Hashable, ...]
"""Its first item is its rank. A lower one is surer."""


class Seen(NamedTuple):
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
    ours: Seen
    theirs: Seen
    first_offset: int | None = None
    """The offset of the event's first copy; None if its record cannot be told from those of other rows."""
    is_similar: bool = False
    """True if the records share only the key and most fields."""


class Pairing:
    """Collects the candidates for our records among those that are read. Its memory depends only on ours."""

    def __init__(self, ours: Sequence[tuple[SampleRow, Seen]]) -> None:
        # Equal records are paired from the last backwards. A row that still waits is the least likely to have one.
        self._ours = ours = sorted(ours, key=lambda one: (not one[0].is_waiting, one[0].position or ()), reverse=True)
        self._signatures = [set(_signatures(record, [row.id, str(row.message.message_id)])) for row, record in ours]
        self._wanted = Counter(one for signatures in self._signatures for one in signatures)
        counts = Counter(one for _, record in ours for one in _fields(record))
        self._rarest = [sorted(_fields(record), key=counts.__getitem__)[:RAREST_FIELDS] for _, record in ours]
        self._wanted.update({one: counts[one] for fields in self._rarest for one in fields})
        self._latest_us: dict[str, dict[str, int]] = {_key(record.key): {} for _, record in ours}
        self._candidates: dict[Signature, deque[tuple[int, Seen]]] = {}
        self._numbers = count()

    def add(self, record: Seen) -> None:
        """Note a record. Those of one partition must be added in their order."""
        item, signatures = (next(self._numbers), record), list(_signatures(record))
        if (topics := self._latest_us.get(_key(record.key))) is not None:
            topics[record.topic] = max(topics.get(record.topic, 0), record.created_us or 0)
            signatures += _fields(record)
        for one in self._wanted.keys() & signatures:
            self._candidates.setdefault(one, deque(maxlen=self._wanted[one] + SPARE_CANDIDATES)).append(item)

    def forget(self, topic: str) -> None:
        """Drop a topic's records, before it is read again."""
        for one, items in self._candidates.items():
            self._candidates[one] = deque((item for item in items if item[1].topic != topic), items.maxlen)

    def latest_us(self, ours: Seen) -> int | None:
        """Return the time of the latest record with this topic and key; None if there is none."""
        return self._latest_us[_key(ours.key)].get(ours.topic)

    def pairs(self) -> list[Pair]:
        """Return the rows that have a record. No record is paired twice."""
        by_rank: defaultdict[Any, list[tuple[int, Signature]]] = defaultdict(list)
        for nth, signatures in enumerate(self._signatures):
            for one in sorted(self._candidates.keys() & signatures, key=self._wanted.__getitem__):
                by_rank[one[0]].append((nth, one))
        found: dict[int, Pair] = {}
        used: set[int] = set()
        for rank in sorted(by_rank):
            right_topics = {one.ours.topic for one in found.values() if one.ours.topic == one.theirs.topic}
            for nth, one in by_rank[rank]:
                if nth not in found and (item := next(self._free(nth, one, used, right_topics), None)):
                    used.add(item[0])
                    found[nth] = Pair(*self._ours[nth], item[1], self._first_offset(one, item[1]))
        while self._pair_similar(found, used):
            pass
        return [found[nth] for nth in sorted(found)]

    def _free(
        self, nth: int, signature: Signature, used: set[int], right_topics: Collection[str] = ()
    ) -> Iterator[tuple[int, Seen]]:
        for item in reversed(self._candidates.get(signature, ())):
            if item[0] not in used and _may_pair(Pair(*self._ours[nth], item[1]), signature[0], right_topics):
                yield item

    def _first_offset(self, signature: Signature, record: Seen) -> int | None:
        copies = self._candidates[signature]
        if signature[0] not in WITHOUT_ID and self._wanted[signature] == 1:
            return min(
                one.offset for _, one in copies if (one.topic, one.partition) == (record.topic, record.partition)
            )
        return record.offset if len(copies) == self._wanted[signature] else None

    def _pair_similar(self, found: dict[int, Pair], used: set[int]) -> bool:
        """Add the pairs that share most fields to `found`, and return whether there were any."""
        is_usual = not found or any(one.is_similar for one in found.values())
        matches = []
        for nth, (row, record) in enumerate(self._ours):
            # A row that need not have a record would otherwise take that of an earlier event.
            if nth in found or not (is_usual or (row.is_recent and row.scope == "included" and not row.is_waiting)):
                continue
            ours = set(_fields(record))
            free = {
                n: (one, other)
                for one in self._rarest[nth][::-1]
                for n, other in islice(self._free(nth, one, used), SPARE_CANDIDATES)
            }
            for number, (signature, other) in free.items():
                theirs = set(_fields(other))
                shared, fewer = len(ours & theirs), min(len(ours), len(theirs))
                is_close = 2 * shared >= fewer and self._wanted[signature] == 1 and other.topic == record.topic
                if shared == len(ours) or is_close:
                    pair = Pair(row, record, other, self._first_offset(signature, other), is_similar=True)
                    matches.append((shared / len(ours | theirs), -nth, number, pair))
        for _, negated, number, pair in sorted(matches, reverse=True):
            if -negated not in found and number not in used:
                found[-negated] = pair
                used.add(number)
        return bool(matches)


@lru_cache(maxsize=4096)
def _key(key: bytes | None) -> str:
    return _text(list(_layers(key))[-1])


def _fields(record: Seen) -> list[Signature]:
    key = _key(record.key)
    return [(BY_FIELD, key, *one) for one in dict.fromkeys(leaves(meaning(record.value)))]


def _may_pair(pair: Pair, rank: Hashable, right_topics: Collection[str]) -> bool:
    """Return False for a record that can only be another row's, although it has the same value.

    Args:
        right_topics: our topics in which surer signatures have found records.
    """
    row, ours, theirs = pair[:3]
    if rank == BY_VALUE and ours.topic in right_topics and theirs.topic != ours.topic:
        return False
    is_older = theirs.created_us is not None and theirs.created_us < row.message.created_us - CLOCK_SKEW_US
    return not (is_older and rank in WITHOUT_ID)


def _signatures(record: Seen, known_ids: Sequence[str] = ()) -> Iterator[Signature]:
    layers = list(_layers(record.value))
    # An envelope may carry the id itself, or among headers of its own.
    objects = [one for one in layers if isinstance(one, dict) and "payload" in one]
    objects += [one[name] for one in objects for name in ("headers", "metadata") if isinstance(one.get(name), dict)]
    objects += [{name: text.decode(errors="replace")} for name, text in record.headers if text]
    ids = {*known_ids, *(str(one) for fields in objects for name, one in fields.items() if ID_NAME.fullmatch(name))}
    key, values = _key(record.key), {_text(without_nulls(one)) for one in layers}
    yield from ((0, record.topic, one, key, value) for one in ids for value in values)
    yield from ((1, one, value) for one in ids for value in values if len(value) >= DISTINCT_LENGTH)
    yield from ((2, one) for one in ids if len(one) >= DISTINCT_LENGTH)
    yield from ((3, record.topic, one, key) for one in ids)
    yield from ((BY_KEY_AND_VALUE, record.topic, key, value) for value in values)
    yield from ((5, record.topic, one) for one in ids)
    yield from ((IN_OTHER_TOPIC, key, value) for value in values if len(key + value) >= DISTINCT_LENGTH)
    yield from ((BY_VALUE, value) for value in values if len(value) >= DISTINCT_LENGTH)


def _layers(data: bytes | None) -> Iterator[Any]:
    """Yield the data as JSON or else as text, and then whatever a converter or an envelope has wrapped in it."""
    value = parsed(data)
    yield value
    for _ in range(LAYERS):
        if isinstance(value, dict) and "payload" in value:
            value = value["payload"]
        elif isinstance(value, str) and (inner := _inside(value)) != value:
            value = inner
        else:
            return
        yield value


def _inside(text: str) -> Any:
    if (value := parsed(text.encode(errors="surrogatepass"))) == text:
        with suppress(ValueError):
            decoded = parsed(base64.b64decode(text, validate=True))
            # Many a short word is valid base64 too.
            return decoded if isinstance(decoded, dict | list) or len(text) >= DISTINCT_LENGTH else text
    return value


def parsed(data: bytes | None) -> Any:
    """Return the value of a JSON text. Other bytes become a text."""
    try:
        return _DECODER.decode(data.decode()) if data else None
    except (ValueError, RecursionError):
        return data and data.decode(errors="backslashreplace")


def _text(value: Any) -> str:
    return _ENCODER.encode(value)
