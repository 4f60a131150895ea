"""Finds the present producer's record of each row.

Any part of that record may differ from ours, also its id. So records are paired by *signatures*, the surest first. A
wrong pair can only show a difference that does not exist: records that count as equal have the same bytes.
"""

from __future__ import annotations

import base64
import json
import re
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, Final, NamedTuple

from sinks.contract.takeover import SampleRow

ID_NAME: Final = re.compile(r"(?i)((message|event|native|ce)[_.-]?)?id|.*uuid")
"""Matches the name of a header or a field that identifies an event."""
DISTINCT_LENGTH: Final = 16
"""The length from which an id or a value does not occur in an unrelated record by chance."""
LAYERS: Final = 4
"""The most envelopes and quotations that are taken off a value."""
CLOCK_SKEW_US: Final = 60_000_000
"""The most by which a record's time may precede that of its row."""
BY_KEY_AND_VALUE: Final = 4
BY_VALUE: Final = 6
"""This and `BY_KEY_AND_VALUE` are the ranks of the signatures that have no id."""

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


class Pair(NamedTuple):
    row: SampleRow
    ours: Seen
    theirs: Seen


class Pairing:
    """Collects the candidates for our records among those that are read. Its memory depends only on ours."""

    def __init__(self, ours: Sequence[tuple[SampleRow, Seen]]) -> None:
        self._ours = ours
        self._signatures = [set(_signatures(record, [row.id, str(row.message.message_id)])) for row, record in ours]
        self._wanted = Counter(one for signatures in self._signatures for one in signatures)
        self._candidates: dict[Signature, deque[tuple[int, Seen]]] = {}
        self._numbers = count()

    def add(self, records: Iterable[Seen]) -> None:
        for record, number in zip(records, self._numbers, strict=False):
            for one in self._wanted.keys() & _signatures(record):
                self._candidates.setdefault(one, deque(maxlen=self._wanted[one])).append((number, record))

    def pairs(self) -> list[Pair]:
        """Return the rows that have a record, in their order. No record is paired twice."""
        by_rank: defaultdict[Any, list[tuple[int, Signature]]] = defaultdict(list)
        for position, signatures in enumerate(self._signatures):
            for one in signatures & self._candidates.keys():
                by_rank[one[0]].append((position, one))
        found: dict[int, Seen] = {}
        used: set[int] = set()
        for rank in sorted(by_rank):
            right_topics = {one.topic for position, one in found.items() if one.topic == self._ours[position][1].topic}
            for position, one in by_rank[rank]:
                # Both sides begin with their newest.
                free = (
                    item
                    for item in reversed(self._candidates[one])
                    if item[0] not in used and _may_pair(Pair(*self._ours[position], item[1]), rank, right_topics)
                )
                if position not in found and (item := next(free, None)):
                    used.add(item[0])
                    found[position] = item[1]
        return [Pair(*self._ours[position], found[position]) for position in sorted(found)]


def _may_pair(pair: Pair, rank: int, right_topics: Collection[str]) -> bool:
    """Return False for a record that can only be another row's, although it has the same value.

    Args:
        right_topics: our topics in which surer signatures have found records.
    """
    row, ours, theirs = pair
    if rank == BY_VALUE and ours.topic in right_topics and theirs.topic != ours.topic:
        return False
    is_older = theirs.created_us is not None and theirs.created_us < row.message.created_us - CLOCK_SKEW_US
    return not (is_older and rank in (BY_KEY_AND_VALUE, BY_VALUE))


def _signatures(record: Seen, known_ids: Sequence[str] = ()) -> Iterator[Signature]:
    layers = list(_layers(record.value))
    # An envelope may carry the id itself, or among headers of its own.
    objects = [one for one in layers if isinstance(one, dict) and "payload" in one]
    objects += [one[name] for one in objects for name in ("headers", "metadata") if isinstance(one.get(name), dict)]
    objects += [{name: text.decode(errors="replace")} for name, text in record.headers if text]
    ids = {*known_ids, *(str(one) for fields in objects for name, one in fields.items() if ID_NAME.fullmatch(name))}
    key, values = _text(list(_layers(record.key))[-1]), set(map(_text, layers))
    yield from ((0, record.topic, one, key, value) for one in ids for value in values)
    yield from ((1, one, value) for one in ids for value in values if len(value) >= DISTINCT_LENGTH)
    yield from ((2, one) for one in ids if len(one) >= DISTINCT_LENGTH)
    yield from ((3, record.topic, one, key) for one in ids)
    yield from ((BY_KEY_AND_VALUE, record.topic, key, value) for value in values)
    yield from ((5, record.topic, one) for one in ids)
    yield from ((BY_VALUE, value) for value in values if len(value) >= DISTINCT_LENGTH)


def _layers(data: bytes | None) -> Iterator[Any]:
    """Yield the data as JSON or else as text, and then whatever a converter or an envelope has wrapped in it."""
    value = parsed(data)
    yield value
    for _ in range(LAYERS):
        if isinstance(value, Mapping) and "payload" in value:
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
        return json.loads(data.decode()) if data else None
    except (ValueError, RecursionError):
        return data and data.decode(errors="backslashreplace")


def _text(value: Any) -> str:
    return json.dumps(value, sort_keys=True)
