"""Words the three facts of a bridge, as SQL and with the evidence for and against them."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from psycopg.sql import Literal

from relay.adopt.bridge.answers.job_options import DEFAULT_QUEUE_START
from relay.adopt.bridge.answers.message import ATTRIBUTES_START, COMMON_PARTS, JID_END, JID_START, PARTS
from relay.adopt.bridge.draft import FILTER_SETTINGS
from relay.adopt.bridge.examination import NAMING, PARTITIONER, Examination
from relay.adopt.bridge.facts import DONE, MESSAGE, ROWS, Fact, fact_of
from relay.adopt.bridge.job_options import ENQUEUER, enqueuer_source
from relay.adopt.bridge.kafka_parts import remove_tombstones
from relay.adopt.bridge.records import describe
from relay.adopt.bridge.review import Counts
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression, Source, TableOptions
from relay.adopt.libraries.custom_table.readable import has_passed, now_for, source_sql, waiting_terms
from relay.adopt.libraries.custom_table.unsent_columns import keys_of
from relay.adopt.libraries.sql_text import conjunction, on_one_line, quoted, unwrapped
from relay.adopt.planning.plan_sinks import SIDEKIQ_RETRIES
from relay.adopt.planning.toml_text import toml_value
from relay.commands.output import age
from relay.runtime.terminal import counted, cut

LONGEST_VALUE: Final = 400
"""The number of characters after which a value of the example is cut off."""
_STATED_SETTINGS: Final = ("where", "waiting", "body", "headers")
"""The settings that are examined in another form than the user has stated them."""
_SETTINGS_IN_SQL: Final = (
    *FILTER_SETTINGS,
    "order",
    "done",
    "kind_is",
    "library",
    "schema",
    "table",
    "sink",
    "native_workers",
)
"""The settings that the SQL of a fact always shows, and those that make the table a bridge."""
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
        if options.run_at and not self._draft.has_relative_delay:
            terms.append(has_passed(definition, self._sql, options.run_at))
        order = ", ".join(
            self._source(key) + (" desc" if is_descending else "") for key, is_descending in options.sorting.items()
        )
        return f"where {conjunction(terms) or 'true'} order by {order}"

    def lines(self, fact: Fact) -> list[str]:
        """Return a fact with the evidence for and against it."""
        warnings = [f"Warning: {text}" for text in self._examination.warnings(fact)]
        if fact is MESSAGE:
            return [*self._example_lines(), *self.setting_lines(fact), *self._record_lines(), *warnings]
        if (sql := self.sql(fact)) is None:
            return ["The table does not show this."]
        count_lines = _count_lines(self._examination.counts) if fact is ROWS else ()
        return [sql, *count_lines, *self.setting_lines(fact), *warnings]

    def setting_lines(self, fact: Fact) -> list[str]:
        """Return a line with the settings that the file gets for a fact, and that the fact's SQL does not show."""
        parts = self._parts()
        part_settings = PARTS.get(self._sink.type, {}).values() or COMMON_PARTS
        shown_names = {*_SETTINGS_IN_SQL, *part_settings}
        if "topic" in parts and parts["topic"] != self._kind():
            shown_names -= {"kind", "kind_is"}
        if "jid" in parts:
            shown_names.add("message_id")
        settings = [
            f"{name} = {toml_value(value)}"
            for name, value in self._draft.keys.items()
            if fact_of(name) is fact and name not in shown_names
        ]
        return [f"Other settings: {', '.join(settings)}"] if settings else []

    def closing_lines(self) -> list[str]:
        """Return what the user must see to before the relay runs, and the advice about the broker."""
        examination = self._examination
        return [
            *self._enqueuer_lines(),
            *(f"Warning: {text}" for text in examination.final_warnings),
            *(f"A relay with its own role also needs: {sql}" for sql in examination.missing_grants),
            *(f"{finding.kind.level.title()}: {finding.what}. {finding.kind.fix}" for finding in examination.findings),
        ]

    @property
    def enqueuer(self) -> str | None:
        """The Ruby source of the job that the user must deploy; None if the sink needs none, or has the user's own."""
        return enqueuer_source() if self._draft.sink.get("enqueuer") == ENQUEUER else None

    def _enqueuer_lines(self) -> list[str]:
        if self.enqueuer is None:
            return []
        source_lines = (f"  {line}" for line in self.enqueuer.splitlines())
        return ["Deploy this job to Sidekiq. If your poller enqueues several jobs for a row, so may it:", *source_lines]

    def _kind(self) -> str:
        options = self._sql.options
        return quoted(options.kind_is) if options.kind_is else self._source(options.kind)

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
        sources["kind"] = self._kind()
        parts = {name: sources[setting] for name, setting in PARTS.get(self._sink.type, {}).items()} or sources
        if "topic" in parts and str(sink["topic"]) != "{kind}":
            parts["topic"] = quoted(str(sink["topic"]))
        if "attributes" not in parts:
            return parts
        queue = parts.pop("queue")
        return parts | self._option_parts(queue) | self._job_parts(parts["attributes"])

    def _option_parts(self, queue: str) -> dict[str, str]:
        """Return the queue, the retries and Active Job, without those that the user has yet to state."""
        draft = self._draft
        options = self._sql.options
        sink = keys_of(self._sink)
        parts = {"queue": queue}
        template = str(sink["queue"])
        if not template.startswith(DEFAULT_QUEUE_START):
            parts["queue"] = queue if template == "{header.queue}" else quoted(template)
        elif "queue" in draft.sink:
            name = "queue" if queue == "null" else "default_queue"
            parts[name] = quoted(template.removeprefix(DEFAULT_QUEUE_START).removesuffix("}"))
        if sink["enqueuer"]:
            return parts | {"options": "class"}
        parts["retry"] = json.dumps(sink["retry"])
        if options.max_attempts and sink["retry"] is not False:
            if "retry" in draft.sink:
                parts["default_retry"] = parts["retry"]
            parts["retry"] = f"{self._source(options.max_attempts)} - 1".removesuffix(" + 1 - 1")
        if not draft.has_whole_jobs or sink["active_job"]:
            parts["active_job"] = json.dumps(sink["active_job"])
        for option, answer in self._examination.open_options.items():
            if not answer.startswith("default_") or draft.has_whole_jobs:
                del parts[option]
        return parts

    def _job_parts(self, headers: str) -> dict[str, str]:
        options = self._sql.options
        parts = {}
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
        if self._sink.type == "sidekiq":
            yield from self._naming_lines()
            yield from self._option_lines(parts)
        if len(review.destinations) > (self._sink.type in PARTS):
            yield f"The sampled rows go to: {', '.join(review.destinations)}"
        example = f"The example is row {review.example['id']}." if review.example else "There is no row to show."
        yield f"{example} Columns that consumers do not get: {', '.join(review.unsent_columns) or 'none'}"

    def _naming_lines(self) -> Iterator[str]:
        kinds = sorted(self._examination.sampled_kinds)
        if naming := self._draft.value_of(NAMING):
            name_of = getattr(self._sink.options, "name_of", str)
            changes = [f"{kind} becomes {name_of(kind)}" for kind in kinds if name_of(kind) != kind]
            examples = f": {cut(', '.join(changes), LONGEST_VALUE)}" if changes else ""
            if naming != "unchanged":
                yield f"Names are converted to {naming}{examples}. To keep them: --set {NAMING}=unchanged"
        elif not kinds:
            yield f"Names must be classes. To turn send_mail into SendMail: --set {NAMING}=PascalCase"

    def _option_lines(self, parts: dict[str, str]) -> Iterator[str]:
        draft = self._draft
        if draft.has_relative_delay:
            yield "A row is sent at once, and the relay holds its job until that time."
        if draft.has_whole_jobs:
            new_jid = " Each job gets a new jid, unless you enter jid = ..." if "jid" not in parts else ""
            yield f"A job's own queue and retry attributes come first.{new_jid}"
        if enqueuer := draft.sink.get("enqueuer"):
            queue = "'default'" if parts["queue"] == "null" else parts["queue"]
            yield f"The job {enqueuer} runs in the queue {queue} with {SIDEKIQ_RETRIES} retries, and calls the class."
            if parts["attributes"] != "null" or "jid" in parts:
                yield f"The attributes and the jid are those of {enqueuer}. The class gets only its arguments."
        elif not self._examination.open_options:
            yield f"This queue and retry limit (true is {SIDEKIQ_RETRIES}) override the sidekiq_options of the class."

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
