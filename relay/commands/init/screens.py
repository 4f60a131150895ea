"""Words the three facts of a bridge, as SQL and with the evidence for and against them."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from psycopg.sql import Literal

from relay.adopt.bridge.answers.message import ATTRIBUTES_START, COMMON_PARTS, JID_END, JID_START, PARTS
from relay.adopt.bridge.examination import PARTITIONER, Examination
from relay.adopt.bridge.facts import DONE, MESSAGE, ROWS, Fact
from relay.adopt.bridge.kafka_parts import remove_tombstones
from relay.adopt.bridge.records import describe
from relay.adopt.bridge.review import Counts
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression, Source, TableOptions
from relay.adopt.libraries.custom_table.readable import has_passed, now_for, source_sql, waiting_terms
from relay.adopt.libraries.custom_table.unsent_columns import keys_of
from relay.adopt.libraries.sql_text import conjunction, on_one_line, quoted, unwrapped
from relay.adopt.planning.plan_sinks import SIDEKIQ_RETRIES
from relay.commands.output import age
from relay.runtime.terminal import counted, cut

LONGEST_VALUE: Final = 400
"""The number of characters after which a value of the example is cut off."""
_STATED_SETTINGS: Final = ("where", "waiting", "body", "headers")
"""The settings that are examined in another form than the user has stated them."""
_OWN_HEADERS: Final = ("kind", "created_at", "adopted_from", "native_id")
"""The headers that the relay adds to every record. Of these, the example shows only `message_id`."""


class Screens:
    """The texts for one examination."""

    def __init__(self, examination: Examination) -> None:
        self._examination = examination
        self._draft = examination.draft
        self._sink = examination.sink
        keys = dict(self._draft.keys)
        self._sends_tombstones = remove_tombstones(keys)
        stated = TableOptions.model_validate({name: keys[name] for name in (*_STATED_SETTINGS, "done") if name in keys})
        sql = examination.table.sql
        options = sql.options.model_copy(update={name: getattr(stated, name) for name in _STATED_SETTINGS})
        self._sql = replace(sql, options=options)

    def sql(self, fact: Fact) -> str | None:
        """Return a fact in the SQL that would also answer it; None if it is unknown."""
        options = self._sql.options
        definition = self._draft.definition
        if self._examination.is_unknown(fact):
            return None
        if fact is MESSAGE:
            return ", ".join(f"{name} = {source}" for name, source in self._parts().items())
        if fact is DONE:
            changes = ", ".join(f"{self._source(name)} = {self._new_value(name)}" for name in options.changes)
            return f"set {changes}" if changes else "delete"
        terms = waiting_terms(definition, self._sql)
        terms += [has_passed(definition, self._sql, options.run_at)] if options.run_at else []
        order = ", ".join(
            self._source(key) + (" desc" if is_descending else "") for key, is_descending in options.sorting.items()
        )
        return f"where {conjunction(terms) or 'true'} order by {order}"

    def lines(self, fact: Fact) -> list[str]:
        """Return a fact with the evidence for and against it."""
        warnings = [f"Warning: {text}" for text in self._examination.warnings(fact)]
        if fact is MESSAGE:
            return [*self._example_lines(), *self._record_lines(), *warnings]
        if (sql := self.sql(fact)) is None:
            return ["The table does not show this."]
        return [sql, *(_count_lines(self._examination.counts) if fact is ROWS else ()), *warnings]

    def closing_lines(self) -> list[str]:
        """Return what the user must see to before the relay runs, and the advice about the broker."""
        examination = self._examination
        return [
            *(f"Warning: {text}" for text in examination.final_warnings),
            *(f"A relay with its own role also needs: {sql}" for sql in examination.missing_grants),
            *(f"{finding.kind.level.title()}: {finding.what}. {finding.kind.fix}" for finding in examination.findings),
        ]

    def _source(self, source: Source | None) -> str:
        if source is None:
            return "null"
        if isinstance(source, Expression):
            return unwrapped(on_one_line(source.sql))
        return source_sql(self._draft.definition, source)

    def _new_value(self, column: str) -> str:
        value = self._sql.options.changes[column]
        if isinstance(value, Expression):
            return self._source(value)
        if value == NOW:
            return now_for(self._sql, column)
        return "null" if value == NULL else Literal(value).as_string()

    def _parts(self) -> dict[str, str]:
        """Return the SQL of each part of the message."""
        options = self._sql.options
        sink = keys_of(self._sink)
        sources = {name: self._source(getattr(options, name)) for name in COMMON_PARTS}
        sources["kind"] = quoted(options.kind_is) if options.kind_is else sources["kind"]
        parts = {name: sources[setting] for name, setting in PARTS.get(self._sink.type, {}).items()} or sources
        if "topic" in parts and str(sink["topic"]) != "{kind}":
            parts["topic"] = quoted(str(sink["topic"]))
        return parts | self._job_parts(parts["attributes"]) if "attributes" in parts else parts

    def _job_parts(self, headers: str) -> dict[str, str]:
        options = self._sql.options
        sink = keys_of(self._sink)
        has_limit = options.max_attempts and sink["retry"] is not False
        limit = f"{self._source(options.max_attempts)} - 1".removesuffix(" + 1 - 1")
        parts = {
            "retry": limit if has_limit else json.dumps(sink["retry"]),
            "active_job": json.dumps(sink["active_job"]),
        }
        if headers.startswith(ATTRIBUTES_START):
            parts["attributes"] = unwrapped(f"({headers.removeprefix(ATTRIBUTES_START)}")
        if self._draft.delay:
            parts["at"] = self._source(options.run_at)
        if (message_id := self._source(options.message_id)).endswith(JID_END):
            parts["jid"] = unwrapped(message_id.removeprefix(JID_START).removesuffix(JID_END))
        return parts

    def _example_lines(self) -> Iterator[str]:
        draft = self._draft
        review = self._examination.review
        parts = self._parts()
        values = review.received | ({"headers": self._record_headers()} if self._sink.type == "kafka" else {})
        for name, source in parts.items():
            if name == "class" and self._examination.is_unknown(MESSAGE):
                yield "class: the table does not show this."
            else:
                value = cut(values.get(name) or source, LONGEST_VALUE)
                yield f"{name} = {source}" + ("" if source in (value, quoted(value)) else f"  →  {value}")
        if self._sends_tombstones:
            yield "A null value is sent as a tombstone, which deletes its key."
        if partitioner := draft.value_of(PARTITIONER):
            yield f"Keys are assigned to partitions as by a client with the partitioner {partitioner}."
        may_be_renamed = not review.received or "outbox_kind" in str(values.get("attributes"))
        if draft.sink.get("naming") == "PascalCase" and may_be_renamed:
            yield "A name such as send_mail becomes the class SendMail. To keep names: --set sink.naming=unchanged"
        if draft.has_whole_jobs:
            new_jid = " Each job gets a new jid, unless you enter jid = ..." if "jid" not in parts else ""
            yield f"A job's own queue and retry attributes come first.{new_jid}"
        if self._sink.type == "sidekiq":
            yield f"This queue and retry limit (true is {SIDEKIQ_RETRIES}) override the sidekiq_options of the class."
        if len(review.destinations) > (self._sink.type in PARTS):
            yield f"The sampled rows go to: {', '.join(review.destinations)}"
        example = f"The example is row {review.example['id']}." if review.example else "There is no row to show."
        yield f"{example} Columns that consumers do not get: {', '.join(review.unsent_columns) or 'none'}"

    def _record_headers(self) -> str | None:
        example = self._examination.review.example
        rendered = {
            name.removeprefix("header "): value for name, value in example.items() if name.startswith("header ")
        }
        headers = rendered or example.get("headers", {})
        pairs = [f"{name}: {value}" for name, value in headers.items() if name not in _OWN_HEADERS]
        return ", ".join([*pairs, "and the relay's own"]).removeprefix("and ") if example else None

    def _record_lines(self) -> Iterator[str]:
        records = self._examination.records
        if records.compared or records.differences:
            yield (
                f"Found the old poller's records for {counted(records.compared, 'row')}, and "
                f"{counted(len(records.differences), 'difference')}. For a thorough check: relay compare"
            )
        for difference in records.differences:
            yield f"Difference: {describe(difference)}"
            if difference.ours is not None:
                yield from (f"  relay:  {difference.ours}", f"  poller: {difference.theirs}")
        yield from (f"Note: {remark}" for remark in records.remarks)


def _count_lines(counts: Counts) -> Iterator[str]:
    # A creation time that is read in the wrong zone can lie in the future.
    has_age = counts.oldest_seconds is not None and counts.oldest_seconds >= 0
    details = [f"the oldest for {age(counts.oldest_seconds)}"] if has_age else []
    details += [f"some after {counted(counts.most_attempts, 'attempt')}"] if counts.most_attempts else []
    due = f"{counted(counts.due, 'row')} due" + (f" ({', '.join(details)})" if details else "")
    if counts.done_rows is None or counts.excluded_rows is None:
        yield f"{due}, {counts.scheduled:,} scheduled. The others cannot be counted, because the SQL fails for some."
        return
    excluded_count = sum(counts.excluded_rows.values())
    yield f"{due}, {counts.scheduled:,} scheduled, {counts.done_rows:,} done, {excluded_count:,} not sent"
    yield from (f"  {count:,} not sent: {reason}" for reason, count in counts.excluded_rows.items())
