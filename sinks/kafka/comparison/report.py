"""Reads the present producer's records, and groups their differences from ours."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from difflib import get_close_matches
from typing import Any, Final

from sinks.base import SinkUnavailable, Unsendable
from sinks.contract.takeover import Comparison, Difference, SampleRow
from sinks.kafka.comparison.advice import HEADER, Sending, part_of, partition_of, setting_for, their_partitioner
from sinks.kafka.comparison.pairing import Pair, Pairing, Seen, parsed
from sinks.kafka.reader import TopicReader
from sinks.kafka.records import RESERVED
from sinks.shared.attempts import ATTEMPTS, MAX_ATTEMPTS

OFFSETS_PER_ROW: Final = 5
LEAST_OFFSETS: Final = 5000
"""Of each partition, this many offsets are read, or `OFFSETS_PER_ROW` for each row. Others may write to it too."""
SIMILAR_TOPICS: Final = 10
"""The number of topics with names like ours that are searched for the records which ours lack."""
OUR_HEADERS: Final = RESERVED | {"adopted_from", "native_id", "queue", ATTEMPTS, MAX_ATTEMPTS}
"""The headers that the relay adds by itself. No consumer can have relied on their absence."""
CONNECTORS_HEADERS: Final = "__debezium.context."
"""The beginning of the headers that describe Debezium's own process."""
LONGEST_SHOWN: Final = 2000
SOURCES: Final = {
    "topic": "set the sink's topic, which is a template",
    "key": "take the key from the column or the SQL that the present producer uses",
    "value": "give the payload's column, or build the producer's envelope with body = { sql = ... } in the adoption",
    HEADER: "set the headers of the adoption, or those of a sink with the Debezium envelope",
}
"""The advice for a part of the record if no setting is known."""


def compare(
    reader: TopicReader, sending: Sending, rows: Sequence[SampleRow], topics: Sequence[str], *, with_values: bool
) -> Comparison:
    """Do what `Comparable.compare` says."""
    result, ours = Comparison(), []
    refused: list[tuple[SampleRow, str]] = []
    for row in rows:
        try:
            ours.append((row, sending.seen(row.message)))
        except Unsendable as error:
            refused.append((row, str(error)))
    if refused:
        what = f"the sink would reject them: {refused[0][1]}"
        result.differences.append(Difference("rejected", what, len(refused), refused[0][0].id))
    partitions, pairing = reader.partition_counts(), Pairing(ours)
    named = sorted({*topics, *(record.topic for _, record in ours)})
    others = [name for name in partitions if name not in named and not name.startswith("__")]
    # Only now and then is the topic itself the difference, so other topics are read only while records are missing.
    similar = get_close_matches(named[0], others, SIMILAR_TOPICS, cutoff=0.0) if named else []
    pairs: list[Pair] = []
    for topic in (*(name for name in named if name in partitions), *similar):
        if topic in similar and len(pairs) == len(ours):
            break
        try:
            pairing.add(map(_seen, reader.newest(topic, max(LEAST_OFFSETS, OFFSETS_PER_ROW * len(rows)))))
        except SinkUnavailable:
            if topic in named:
                raise
            continue  # This client need not be allowed to read it.
        pairs = pairing.pairs()
        if topic in named or any(pair.theirs.topic == topic for pair in pairs):
            result.topics.append(topic)
    result.compared = len(pairs)
    result.differences += _missing([row for row, _ in ours], pairs)
    if sent := [pair for pair in pairs if _is_ours(pair.theirs)]:
        what, advice = "a relay has sent their records, which proves nothing", "compare before the relay sends"
        result.differences.append(Difference("relayed", what, len(sent), sent[0].row.id, advice))
        pairs = [pair for pair in pairs if not _is_ours(pair.theirs)]
    result.differences += _of_parts(sending, pairs, with_values=with_values)
    result.differences += _of_partitions(sending, pairs, partitions)
    return result


def _seen(record: Any) -> Seen:
    created_ms = record.timestamp()[1]
    created_us = created_ms * 1000 if created_ms > 0 else None
    return Seen(record.topic(), record.key(), record.value(), record.headers() or (), record.partition(), created_us)


def _is_ours(record: Seen) -> bool:
    return any(name == "adopted_from" for name, _ in record.headers)


def _missing(rows: Sequence[SampleRow], pairs: Sequence[Pair]) -> Iterator[Difference]:
    found = {id(pair.row) for pair in pairs}
    if missing := [row for row in rows if id(row) not in found]:
        advice = "let the producer catch up, or name its topics with --topic"
        if pairs and all(id(row) in found for row in rows[: len(pairs)]):
            advice = f"they are the oldest rows, so Kafka may have deleted their records: pass --rows {len(pairs)}"
        yield Difference("missing", "no record of them was found", len(missing), missing[0].id, advice)


def _of_parts(sending: Sending, pairs: Sequence[Pair], *, with_values: bool) -> Iterator[Difference]:
    headers = sorted({name for pair in pairs for record in (pair.ours, pair.theirs) for name, _ in record.headers})
    for code in ("topic", "key", "value", *(HEADER + name for name in headers)):
        differing = [pair for pair in pairs if part_of(pair.ours, code) != part_of(pair.theirs, code)]
        if not differing:
            continue
        found = _described(code, differing)
        if not found.is_accepted:
            found.setting = setting_for(sending, code, pairs, differing[0])
            advice = SOURCES[HEADER if code.startswith(HEADER) else code]
            found.advice = None if found.setting else found.advice or advice
        if with_values or code == "topic":
            found.ours, found.theirs = (_shown(part_of(one, code)) for one in (differing[0].ours, differing[0].theirs))
        yield found


def _described(code: str, differing: Sequence[Pair]) -> Difference:
    found = Difference(code, f"the {code} differs", len(differing), differing[0].row.id)
    ours, theirs = zip(*((part_of(one.ours, code), part_of(one.theirs, code)) for one in differing), strict=True)
    if code.startswith(HEADER):
        name = code.removeprefix(HEADER)
        found.what = "the header has another value"
        if not any(theirs):
            found.what, found.is_accepted = "only the relay sends this header", name in OUR_HEADERS
            found.advice = None if found.is_accepted else "leave it out of the adoption's headers, or accept it"
        elif not any(ours):
            found.what, found.is_accepted = "the relay lacks this header", name.startswith(CONNECTORS_HEADERS)
    elif code == "value" and all(one is None for one in theirs):
        found.what = "their record is a tombstone, and ours is not"
    elif code == "value" and all(ours) and list(map(parsed, ours)) == list(map(parsed, theirs)):
        found.code, found.what = "formatting", "the value is the same JSON in another text"
        found.advice = "if your consumers parse it, pass --accept formatting"
    return found


def _of_partitions(sending: Sending, pairs: Sequence[Pair], partitions: Mapping[str, int]) -> Iterator[Difference]:
    """Yield the difference of partitions, as if we sent to their topics."""
    ours = [partition_of(sending.partitioner, one.ours.key, partitions[one.theirs.topic]) for one in pairs]
    moved = [
        (pair, partition)
        for pair, partition in zip(pairs, ours, strict=True)
        if pair.theirs.key and partition != pair.theirs.partition and partitions[pair.theirs.topic] > 1
    ]
    if not moved:
        return
    keys, (example, partition) = len({pair.theirs.key for pair, _ in moved}), moved[0]
    what = f"{keys:,} of {len({pair.theirs.key for pair in pairs}):,} keys would change their partition"
    found = Difference("partition", what, len(moved), example.row.id)
    found.ours, found.theirs = "any" if partition is None else str(partition), str(example.theirs.partition)
    theirs = their_partitioner(pairs, partitions, sending.partitioner)
    if theirs is None:
        found.advice = "no known partitioner explains theirs; if the topic has grown lately, compare fewer rows"
    elif theirs == sending.partitioner:
        found.advice = "this follows from the key"
    else:
        found.setting = f'client.partitioner = "{theirs}"'
        if any(pair.ours.key != pair.theirs.key for pair in pairs):
            found.advice = "mend the key too"
    yield found


def _shown(part: Any) -> str:
    if isinstance(part, list):
        return ", ".join(map(_shown, part)) or "(no such header)"
    if part is None:
        return "(null)"
    return str(part.decode(errors="backslashreplace") if isinstance(part, bytes) else part)[:LONGEST_SHOWN]
