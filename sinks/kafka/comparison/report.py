"""Reads the present producer's records, and groups their differences from ours."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from sinks.base import Unsendable
from sinks.contract.takeover import Comparison, Difference, Position, SampleRow
from sinks.kafka.comparison.advice import (
    HEADER,
    Sending,
    as_toml,
    changes_for,
    columns_with,
    kafkajs_legacy_partition,
    part_of,
    partition_of,
    their_partitioner,
)
from sinks.kafka.comparison.pairing import CLOCK_SKEW_US, Pair
from sinks.kafka.comparison.search import Search
from sinks.kafka.comparison.values import changed_fields, meaning, without_nulls
from sinks.kafka.reader import TopicReader
from sinks.kafka.records import RESERVED
from sinks.shared.attempts import ATTEMPTS, MAX_ATTEMPTS

MAX_NAMES: Final = 5
"""The most fields or kinds that one line names."""
MIN_TIMESTAMPS: Final = 10
"""The number of records whose timestamps cannot all equal those of their rows by chance."""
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
TEXTS: Final = {
    "relayed": (
        "a relay may have sent their records, which proves nothing",
        "compare before the relay sends; after a rollback, run relay adopt forget, and compare only newer rows",
    ),
    "resend": (
        "the producer has sent them, and the relay would send them again",
        "stop the producer, and mark or delete all rows that it has sent; cancel any pending copies in the outbox",
    ),
    "excluded": (
        "the producer sends them, but the adoption's where leaves them out",
        "widen where, unless something else will send them",
    ),
    "order": ("the relay would send their key's records in another order", "see relay docs guides/compare.md#order"),
    "formatting": (
        "the value is the same JSON in another text",
        "if your consumers parse it, pass --accept formatting",
    ),
    "nulls": (
        "the JSON differs only in fields that are null or empty",
        "if your consumers treat those like absent fields, pass --accept nulls",
    ),
    "no_topic": ("their topic does not exist, or this client may not describe it", SOURCES["topic"]),
    "other_values": ("the topic has their keys, but no record with their id or a similar value", SOURCES["value"]),
    "unsent": (
        "they still wait, and have no record in the topics that were read",
        "let the producer catch up; if it marks no rows, also check the topic and the value",
    ),
    "unread": (
        "the search reached its limit before it found their records",
        "check the topic, and then raise --records or lower --rows",
    ),
    "expired": (
        "the relay would send them, but Kafka has deleted any records of that age",
        "find out whether the producer has sent them, and if so, mark or delete them",
    ),
    "undated": (
        "no record of their kind was found, and they have no time that would show whether Kafka has deleted it",
        "check whether the producer sends them to another --topic; if they are only old, accept this difference",
    ),
    "absent": (
        "their topic has no record with their id or a similar value",
        "check whether a poller has claimed them without sending them, or sends them to another --topic",
    ),
}
"""The description and the advice, by the code of a difference or the cause of a missing record."""


def compare(
    reader: TopicReader,
    sending: Sending,
    rows: Sequence[SampleRow],
    topics: Sequence[str],
    max_records: int,
    *,
    with_values: bool,
) -> Comparison:
    """Do what `Comparable.compare` says."""
    result, ours = Comparison(), []
    refused: list[tuple[SampleRow, str]] = []
    for row in rows:
        try:
            ours.append((row, sending.seen(row.message)))
        except Unsendable as error:
            refused += [(row, str(error))] if row.scope == "included" else []
    if refused:
        what = f"the sink would reject them: {refused[0][1]}"
        result.differences.append(Difference("rejected", what, len(refused), refused[0][0].id))
    search = Search(reader, ours, max_records)
    search.run(topics)
    _add_missing(result, search, sending)
    is_debezium = any(name.startswith(CONNECTORS_HEADERS) for pair in search.pairs for name, _ in pair.theirs.headers)
    groups: defaultdict[str, list[Pair]] = defaultdict(list)
    for pair in search.pairs:
        is_ours = _may_be_ours(pair, is_debezium=is_debezium)
        groups["relayed" if is_ours else "excluded" if pair.row.scope == "excluded" else ""].append(pair)
    pairs = groups.pop("", [])
    groups["resend"] = [pair for pair in pairs if pair.row.is_waiting]
    result.differences += _of_parts(sending, pairs, with_values=with_values)
    result.differences += _of_partitions(sending, pairs, search.partitions)
    result.differences += _of_timestamps(sending, pairs)
    neighbours = list(_neighbours(pairs))
    groups["order"] = [pair for pair, is_inverted in neighbours if is_inverted]
    result.differences += [_difference(code, [one.row for one in group]) for code, group in groups.items() if group]
    result.compared, result.topics = len(pairs), search.topics
    result.may_change |= any(pair.row.is_waiting or pair.is_similar for pair in pairs)
    if not neighbours:
        result.not_checked["order"] = "the order of any key, because no two records of a key could be placed"
    if pairs and all(map(_has_our_headers, pairs)):
        result.not_checked["sender"] = "who sent these records: nothing tells them from a relay's"
    result.not_checked |= {
        "other_records": "records without a sampled row, such as copies that the producer writes to a second topic",
        "details": "order across keys, partitions of keyless records, the order of headers, and exact timestamps",
    }
    return result


def _difference(code: str, rows: Sequence[SampleRow], cause: str | None = None) -> Difference:
    what, advice = TEXTS[cause or code]
    return Difference(code, what, len(rows), rows[0].id, advice, cause=cause)


def _has_our_headers(pair: Pair) -> bool:
    return dict(pair.ours.headers).keys() == dict(pair.theirs.headers).keys()


def _may_be_ours(pair: Pair, *, is_debezium: bool) -> bool:
    """Return whether a relay may have written their record. The Debezium envelope leaves no mark of its own."""
    is_suspect = (is_debezium or pair.row.may_be_relayed) and not pair.row.is_waiting
    return "adopted_from" in dict(pair.theirs.headers) or (is_suspect and _has_our_headers(pair))


def _add_missing(result: Comparison, search: Search, sending: Sending) -> None:
    """Report the rows without a record: as a difference, or as a limit if no record can be expected."""
    groups: defaultdict[tuple[str, bool], list[SampleRow]] = defaultdict(list)
    for row, cause in search.causes(sending):
        is_too_old = cause == "expired" or (cause == "unread" and not row.is_recent)
        if row.scope == "included" or not search.pairs:
            groups[cause, is_too_old and not row.is_waiting].append(row)
        # Without a time, a row that the producer has yet to send can look like an old one.
        result.may_change |= row.scope == "included" and row.is_recent and not (is_too_old and row.message.created_us)
    for (cause, is_limit), rows in groups.items():
        kinds = sorted({row.message.kind for row in rows})
        if is_limit:
            why = "whose records Kafka may have deleted" if cause == "expired" else "that are too old for --records"
            result.not_checked[cause] = f"sampled rows {why}: {len(rows):,}, such as {', '.join(kinds[:MAX_NAMES])}"
            continue
        found = _difference({"no_topic": "topic", "expired": "resend"}.get(cause, "missing"), rows, cause)
        if search.pairs and found.code != "resend":
            found.names = [cause] if cause == "unsent" else kinds if len(kinds) <= MAX_NAMES else []
        if cause == "no_topic":
            found.ours, found.theirs = sending.seen(rows[0].message).topic, "(not found)"
        result.differences.append(found)


def _neighbours(pairs: Sequence[Pair]) -> Iterator[tuple[Pair, bool]]:
    """Yield each record that follows another of its key, and whether the relay could send it before that one."""
    by_key: defaultdict[Any, list[tuple[Pair, Position]]] = defaultdict(list)
    for pair in sorted(pairs, key=lambda pair: pair.first_offset or 0):
        theirs, position = pair.theirs, pair.row.position
        if theirs.key and position and pair.first_offset is not None:
            by_key[theirs.topic, theirs.partition, theirs.key, position.group].append((pair, position))
    for records in by_key.values():
        yield from ((pair, earlier.may_follow(later)) for (_, earlier), (pair, later) in pairwise(records))


def _of_timestamps(sending: Sending, pairs: Sequence[Pair]) -> Iterator[Difference]:
    """Yield a difference if one side stamps records with the time of the event, and the other with that of the send."""
    times = [(pair.row.message, pair.theirs.created_us) for pair in pairs if pair.theirs.created_us]
    delays = [time_us - message.created_us for message, time_us in times if message.created_us]
    is_of_row = len(times) >= MIN_TIMESTAMPS and all(
        abs(time_us - message.created_us) < 1000 or any(columns_with(message, str(time_us // 1000)))
        for message, time_us in times
    )
    setting, what = None, None
    if sending.options.timestamp == "sent" and is_of_row:
        setting, what = 'timestamp = "written"', "the producer takes it from the row, and the relay from the send"
    elif min(delays, default=0) < -CLOCK_SKEW_US:
        what = "the producer's timestamps can be over a minute older than their rows"
    elif sending.options.timestamp == "written" and max(delays, default=0) > CLOCK_SKEW_US:
        setting, what = 'timestamp = "sent"', "the producer's timestamps can be over a minute later than their rows"
    if what:
        yield Difference("timestamp", what, len(times), pairs[0].row.id, setting=setting)


def _of_parts(sending: Sending, pairs: Sequence[Pair], *, with_values: bool) -> Iterator[Difference]:
    headers = sorted({name for pair in pairs for record in (pair.ours, pair.theirs) for name, _ in record.headers})
    for part in ("topic", "key", "value", *(HEADER + name for name in headers)):
        groups: defaultdict[str, list[Pair]] = defaultdict(list)
        for pair in pairs:
            if part_of(pair.ours, part) != part_of(pair.theirs, part):
                for code in _value_codes(pair) if part == "value" else [part]:
                    groups[code].append(pair)
        for code, differing in sorted(groups.items()):
            found, example = _described(code, differing), differing[0]
            if not found.is_accepted:
                changes = changes_for(sending, part, pairs, example)
                found.setting = as_toml(changes)
                found.advice = None if changes else found.advice or SOURCES[HEADER if part.startswith(HEADER) else part]
                if part.startswith(HEADER) and "envelope" not in changes:
                    # All headers share one setting, so the advice for the next must include this one.
                    sending = sending._replace(options=sending.options.model_copy(update=changes))
            if with_values or part == "topic":
                found.ours, found.theirs = (_shown(part_of(one, part)) for one in (example.ours, example.theirs))
            yield found


def _value_codes(pair: Pair) -> list[str]:
    """Return the narrowest codes that cover the difference of the values."""
    if not (pair.ours.value and pair.theirs.value):
        return ["value"]
    ours, theirs = meaning(pair.ours.value), meaning(pair.theirs.value)
    if ours == theirs:
        return ["formatting"]
    if without_nulls(ours) == without_nulls(theirs):
        return ["nulls"]
    fields = _changed_fields(pair)
    return ["value", "nulls"] if fields and changed_fields(ours, theirs) - fields else ["value"]


def _changed_fields(pair: Pair) -> set[str]:
    return changed_fields(without_nulls(meaning(pair.ours.value)), without_nulls(meaning(pair.theirs.value)))


def _described(code: str, differing: Sequence[Pair]) -> Difference:
    if code in TEXTS:
        return _difference(code, [pair.row for pair in differing])
    found = Difference(code, f"the {code} differs", len(differing), differing[0].row.id)
    ours, theirs = zip(*((part_of(one.ours, code), part_of(one.theirs, code)) for one in differing), strict=True)
    if code.startswith(HEADER):
        name = code.removeprefix(HEADER)
        found.what = "the header has another value"
        if not any(theirs):
            found.what, found.is_accepted = "only the relay sends this header", name in OUR_HEADERS
            found.advice = (
                None if found.is_accepted else f"leave it out if you can, or pass --accept {shlex.quote(code)}"
            )
        elif not any(ours):
            found.what, found.is_accepted = "the relay lacks this header", name.startswith(CONNECTORS_HEADERS)
    elif code == "value" and all(one is None for one in theirs):
        found.what = "their record is a tombstone, and ours is not"
    elif code == "value" and all(fields := list(map(_changed_fields, differing))):
        names = sorted({name for one in fields for name in one})
        found.names = names if len(names) <= MAX_NAMES else []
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
        found.cause, found.advice = _unknown_partitioner(sending, pairs, partitions)
    elif theirs == sending.partitioner:
        found.advice = "this follows from the key"
    else:
        found.setting = f'client.partitioner = "{theirs}"'
        if any(pair.ours.key != pair.theirs.key for pair in pairs):
            found.advice = "fix the key too"
    yield found


def _unknown_partitioner(sending: Sending, pairs: Sequence[Pair], partitions: Mapping[str, int]) -> tuple[str, str]:
    """Return the cause and the advice for partitions that no setting explains."""
    places = {(one.theirs.key, one.theirs.partition, partitions[one.theirs.topic]) for one in pairs if one.theirs.key}
    remedy = "which the relay lacks; stop the producer and let consumers catch up before the relay sends"
    if all(kafkajs_legacy_partition(key, count) == at for key, at, count in places):
        return "kafkajs_legacy", f"the producer uses kafkajs's legacy partitioner, {remedy}"
    moved = [(key, at) for key, at, count in places if partition_of(sending.partitioner, key, count) != at]
    for fewer in range(1, max(count for _, _, count in places)):
        if all(partition_of(sending.partitioner, key, fewer) == at for key, at in moved):
            return (
                "grown",
                f"these records fit a partition count of {fewer}; if the topic has grown, compare newer rows",
            )
    return "custom", f"the producer uses a custom partitioner, {remedy}"


def _shown(part: Any) -> str:
    if isinstance(part, list):
        return ", ".join(map(_shown, part)) or "(no such header)"
    if part is None:
        return "(null)"
    return str(part.decode(errors="backslashreplace") if isinstance(part, bytes) else part)[:LONGEST_SHOWN]
