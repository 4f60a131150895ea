"""Reads the existing producer's records, and groups their differences from ours."""

import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

from sinks.base import Unsendable
from sinks.contract.takeover import Comparison, Difference, Position, SampleRow
from sinks.kafka.comparison.advice import (
    HEADER,
    SinkModel,
    as_toml,
    changes_for,
    columns_with,
    part_of,
)
from sinks.kafka.comparison.pairing import CLOCK_SKEW_US, Pair
from sinks.kafka.comparison.partitioners import diagnose, partition_of
from sinks.kafka.comparison.search import Search
from sinks.kafka.comparison.values import changed_fields, meaning, without_nulls
from sinks.kafka.reader import TopicReader
from sinks.kafka.records import RESERVED
from sinks.shared.attempts import ATTEMPTS, MAX_ATTEMPTS

MAX_NAMES: Final = 5
"""The maximum number of fields or kinds that one line of the report lists."""
MIN_TIMESTAMPS: Final = 10
"""The minimum number of records needed to conclude that the producer takes its timestamps from the rows."""
OUR_HEADERS: Final = RESERVED | {"adopted_from", "native_id", "queue", ATTEMPTS, MAX_ATTEMPTS}
"""The headers that the relay adds by itself. No consumer can have relied on their absence."""
DEBEZIUM_HEADER_PREFIX: Final = "__debezium.context."
"""The prefix of the headers that describe Debezium's own process."""
MAX_SHOWN_CHARACTERS: Final = 2000
FALLBACK_ADVICE: Final = {
    "topic": "set the sink's topic, which is a template",
    "key": "take the key from the column or the SQL that the present producer uses",
    "value": "give the payload's column, or build the producer's envelope with body = { sql = ... } in the adoption",
    HEADER: "set the headers of the adoption; for a trigger, name the column: --column header=COLUMN",
}
"""The advice for a part of the record if no setting is known."""
EXPLANATIONS: Final = {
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
    "no_topic": ("their topic does not exist, or this client may not describe it", FALLBACK_ADVICE["topic"]),
    "other_values": (
        "the topic has their keys, but no record with their id or a similar value",
        FALLBACK_ADVICE["value"],
    ),
    "unsent": (
        "they still wait, and have no record in the topics that were read",
        "let the producer catch up; if it marks no rows, also check the topic and the value",
    ),
    "lookalike": (
        "they still wait, and the similar records with their keys seem to be those of earlier events",
        "if the producer neither marks nor deletes rows, check whether it has sent these",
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
    sink: SinkModel,
    rows: Sequence[SampleRow],
    topics: Sequence[str],
    max_records: int,
    *,
    with_values: bool,
) -> Comparison:
    """Implement `Comparable.compare` for Kafka."""
    result = Comparison()
    samples = []
    rejections: list[tuple[SampleRow, str]] = []
    for row in rows:
        try:
            samples.append((row, sink.consumer_record(row.message)))
        except Unsendable as error:
            if row.scope == "included":
                rejections.append((row, str(error)))
    if rejections:
        description = f"the sink would reject them: {rejections[0][1]}"
        result.differences.append(Difference("rejected", description, len(rejections), rejections[0][0].id))
    search = Search(reader, samples, max_records)
    search.run(topics)
    _add_missing(result, search, sink)
    is_debezium = any(
        name.startswith(DEBEZIUM_HEADER_PREFIX) for pair in search.pairs for name, _ in pair.their_record.headers
    )
    groups: defaultdict[str, list[Pair]] = defaultdict(list)
    pairs = []
    for pair in search.pairs:
        if _may_be_ours(pair, is_debezium=is_debezium):
            groups["relayed"].append(pair)
        elif pair.row.scope == "excluded":
            groups["excluded"].append(pair)
        else:
            pairs.append(pair)
    groups["resend"] = [pair for pair in pairs if pair.row.is_waiting]
    result.differences += _part_differences(sink, pairs, with_values=with_values)
    result.differences += _partition_differences(sink, pairs, search.partitions)
    result.differences += _timestamp_differences(sink, pairs)
    order_checks = list(_order_checks(pairs))
    groups["order"] = [pair for pair, is_inverted in order_checks if is_inverted]
    result.differences += [_difference(code, [pair.row for pair in group]) for code, group in groups.items() if group]
    result.compared = len(pairs)
    result.topics = search.topics
    result.has_records = search.has_records
    result.may_change |= any(pair.row.is_waiting or pair.is_similar for pair in pairs)
    if not order_checks:
        result.not_checked["order"] = "the order of any key, because no two records of a key could be placed"
    if pairs and all(map(_has_our_headers, pairs)):
        result.not_checked["sender"] = "who sent these records: nothing tells them from a relay's"
    result.not_checked |= {
        "other_records": "records without a sampled row, such as copies that the producer writes to a second topic",
        "details": "order across keys, partitions of keyless records, the order of headers, and exact timestamps",
    }
    return result


def _difference(code: str, rows: Sequence[SampleRow], cause: str | None = None) -> Difference:
    description, advice = EXPLANATIONS[cause or code]
    return Difference(code, description, len(rows), rows[0].id, advice, cause=cause)


def _has_our_headers(pair: Pair) -> bool:
    return dict(pair.our_record.headers).keys() == dict(pair.their_record.headers).keys()


def _may_be_ours(pair: Pair, *, is_debezium: bool) -> bool:
    """Return whether the record in Kafka may come from a relay instead of the existing producer. With the Debezium
    envelope, no header identifies a relay's records.
    """
    is_suspect = (is_debezium or pair.row.may_be_relayed) and not pair.row.is_waiting
    return "adopted_from" in dict(pair.their_record.headers) or (is_suspect and _has_our_headers(pair))


def _add_missing(result: Comparison, search: Search, sink: SinkModel) -> None:
    """Report the rows without a record as differences, or as not checked if their records are too old to be found."""
    groups: defaultdict[tuple[str, bool], list[SampleRow]] = defaultdict(list)
    for row, cause in search.causes(sink):
        is_too_old = cause == "expired" or (cause == "unread" and not row.is_recent)
        if row.scope == "included" or not search.pairs:
            is_uncheckable = is_too_old and not row.is_waiting
            groups[cause, is_uncheckable].append(row)
        # Without a creation time, a row that the producer has yet to send can look like an old row.
        is_surely_old = is_too_old and bool(row.message.created_us)
        if row.scope == "included" and row.is_recent and not is_surely_old:
            result.may_change = True
    for (cause, is_uncheckable), rows in groups.items():
        kinds = sorted({row.message.kind for row in rows})
        if is_uncheckable:
            reason = "whose records Kafka may have deleted" if cause == "expired" else "that are too old for --records"
            result.not_checked[cause] = f"sampled rows {reason}: {len(rows):,}, such as {', '.join(kinds[:MAX_NAMES])}"
            continue
        difference = _difference({"no_topic": "topic", "expired": "resend"}.get(cause, "missing"), rows, cause)
        if search.pairs and difference.code != "resend":
            if cause in ("unsent", "lookalike"):
                difference.names = ["unsent"]
            else:
                difference.names = kinds if len(kinds) <= MAX_NAMES else []
        if cause == "no_topic":
            difference.ours = sink.consumer_record(rows[0].message).topic
            difference.theirs = "(not found)"
        result.differences.append(difference)


def _order_checks(pairs: Sequence[Pair]) -> Iterator[tuple[Pair, bool]]:
    """Yield each pair whose key has a previous record, and whether the relay could swap the two records."""
    by_key: defaultdict[Any, list[tuple[Pair, Position]]] = defaultdict(list)
    for pair in sorted(pairs, key=lambda pair: pair.first_offset or 0):
        record = pair.their_record
        position = pair.row.position
        if record.key and position and pair.first_offset is not None:
            by_key[record.topic, record.partition, record.key, position.group].append((pair, position))
    for records in by_key.values():
        yield from ((pair, earlier.may_follow(later)) for (_, earlier), (pair, later) in pairwise(records))


def _timestamp_differences(sink: SinkModel, pairs: Sequence[Pair]) -> Iterator[Difference]:
    """Yield a difference if one side stamps records with the time of the event, and the other with that of the send."""
    times = [(pair.row.message, pair.their_record.created_us) for pair in pairs if pair.their_record.created_us]
    delays = [time_us - message.created_us for message, time_us in times if message.created_us]
    uses_row_time = len(times) >= MIN_TIMESTAMPS and all(
        abs(time_us - message.created_us) < 1000 or any(columns_with(message, str(time_us // 1000)))
        for message, time_us in times
    )
    setting = None
    description = None
    if sink.options.timestamp == "sent" and uses_row_time:
        setting = 'timestamp = "written"'
        description = "the producer takes it from the row, and the relay from the send"
    elif min(delays, default=0) < -CLOCK_SKEW_US:
        description = "the producer's timestamps can be over a minute older than their rows"
    elif sink.options.timestamp == "written" and max(delays, default=0) > CLOCK_SKEW_US:
        setting = 'timestamp = "sent"'
        description = "the producer's timestamps can be over a minute later than their rows"
    if description:
        yield Difference("timestamp", description, len(times), pairs[0].row.id, setting=setting)


def _part_differences(sink: SinkModel, pairs: Sequence[Pair], *, with_values: bool) -> Iterator[Difference]:
    headers = sorted(
        {name for pair in pairs for record in (pair.our_record, pair.their_record) for name, _ in record.headers}
    )
    for part in ("topic", "key", "value", *(HEADER + name for name in headers)):
        groups: defaultdict[str, list[Pair]] = defaultdict(list)
        for pair in pairs:
            if part_of(pair.our_record, part) != part_of(pair.their_record, part):
                codes = _value_codes(pair) if part == "value" else [part]
                for code in codes:
                    groups[code].append(pair)
        for code, unequal_pairs in sorted(groups.items()):
            difference = _describe_difference(code, unequal_pairs)
            example = unequal_pairs[0]
            if not difference.is_accepted:
                changes = changes_for(sink, part, pairs, example)
                difference.setting = as_toml(changes)
                is_header = part.startswith(HEADER)
                if changes:
                    difference.advice = None
                elif not difference.advice:
                    difference.advice = FALLBACK_ADVICE[HEADER if is_header else part]
                if is_header and "envelope" not in changes:
                    # All headers share one setting, so the advice for the next header must include this change.
                    sink = sink._replace(options=sink.options.model_copy(update=changes))
            if with_values or part == "topic":
                difference.ours = _format_part(part_of(example.our_record, part))
                difference.theirs = _format_part(part_of(example.their_record, part))
            yield difference


def _value_codes(pair: Pair) -> list[str]:
    """Return the narrowest codes that cover the difference of the values."""
    if not (pair.our_record.value and pair.their_record.value):
        return ["value"]
    our_value = meaning(pair.our_record.value)
    their_value = meaning(pair.their_record.value)
    if our_value == their_value:
        return ["formatting"]
    if without_nulls(our_value) == without_nulls(their_value):
        return ["nulls"]
    fields = _changed_fields(pair)
    if fields and changed_fields(our_value, their_value) - fields:
        return ["value", "nulls"]
    return ["value"]


def _changed_fields(pair: Pair) -> set[str]:
    return changed_fields(
        without_nulls(meaning(pair.our_record.value)), without_nulls(meaning(pair.their_record.value))
    )


def _describe_difference(code: str, unequal_pairs: Sequence[Pair]) -> Difference:
    if code in EXPLANATIONS:
        return _difference(code, [pair.row for pair in unequal_pairs])
    difference = Difference(code, f"the {code} differs", len(unequal_pairs), unequal_pairs[0].row.id)
    our_parts = [part_of(pair.our_record, code) for pair in unequal_pairs]
    their_parts = [part_of(pair.their_record, code) for pair in unequal_pairs]
    if code.startswith(HEADER):
        name = code.removeprefix(HEADER)
        difference.what = "the header has another value"
        if not any(their_parts):
            difference.what = "only the relay sends this header"
            difference.is_accepted = name in OUR_HEADERS
            difference.cause = "extra"
            difference.advice = (
                None if difference.is_accepted else f"leave it out if you can, or pass --accept {shlex.quote(code)}"
            )
        elif not any(our_parts):
            difference.what = "the relay lacks this header"
            difference.is_accepted = name.startswith(DEBEZIUM_HEADER_PREFIX)
    elif code == "value" and all(value is None for value in their_parts):
        difference.what = "their record is a tombstone, and ours is not"
    elif code == "value":
        fields = [_changed_fields(pair) for pair in unequal_pairs]
        if all(fields):
            names = sorted({name for paths in fields for name in paths})
            difference.names = names if len(names) <= MAX_NAMES else []
    return difference


def _partition_differences(
    sink: SinkModel, pairs: Sequence[Pair], partitions: Mapping[str, int]
) -> Iterator[Difference]:
    """Yield a difference if the relay would choose other partitions, assuming that it sends to the producer's
    topics.
    """
    our_partitions = [
        partition_of(sink.partitioner, pair.our_record.key, partitions[pair.their_record.topic]) for pair in pairs
    ]
    mismatches = [
        (pair, partition)
        for pair, partition in zip(pairs, our_partitions, strict=True)
        if pair.their_record.key
        and partition != pair.their_record.partition
        and partitions[pair.their_record.topic] > 1
    ]
    if not mismatches:
        return
    key_count = len({pair.their_record.key for pair, _ in mismatches})
    example, partition = mismatches[0]
    description = (
        f"{key_count:,} of {len({pair.their_record.key for pair in pairs}):,} keys would change their partition"
    )
    difference = Difference("partition", description, len(mismatches), example.row.id)
    difference.ours = "any" if partition is None else str(partition)
    difference.theirs = str(example.their_record.partition)
    diagnosis = diagnose([pair.their_record for pair in pairs], partitions, sink.partitioner)
    if diagnosis.partitioner in (None, sink.partitioner):
        difference.cause = diagnosis.cause
        difference.advice = diagnosis.advice or "this follows from the key"
    else:
        difference.setting = f'client.partitioner = "{diagnosis.partitioner}"'
        if any(pair.our_record.key != pair.their_record.key for pair in pairs):
            difference.advice = "fix the key too"
    yield difference


def _format_part(part: Any) -> str:
    if isinstance(part, list):
        return ", ".join(map(_format_part, part)) or "(no such header)"
    if part is None:
        return "(null)"
    return str(part.decode(errors="backslashreplace") if isinstance(part, bytes) else part)[:MAX_SHOWN_CHARACTERS]
