"""Presents a bridge as three facts: which rows are sent, what happens to them, and what the consumer receives."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Final, NamedTuple

from psycopg.sql import Literal

from relay.adopt.bridge.answers import ATTRIBUTES_START, COMMON_PARTS, PARTS, answer_done, answer_message, answer_rows
from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.records import TIME_LIMIT_S, Records, compare_records, describe
from relay.adopt.bridge.review import Review, review_bridge
from relay.adopt.inventory.row_counts import passed_over_question
from relay.adopt.libraries.custom_table.options import NOW, NULL, Expression, Source
from relay.adopt.libraries.custom_table.readable import has_passed, now_for, source_sql, waiting_terms
from relay.adopt.libraries.custom_table.unsent_columns import keys_of
from relay.adopt.libraries.sql_text import conjunction, on_one_line, quoted, unwrapped
from relay.adopt.libraries.table import Table
from relay.adopt.planning.plan_sinks import SIDEKIQ_RETRIES
from relay.commands.connection import open_database
from relay.commands.output import age
from relay.config.settings import Settings
from relay.doctor.brokers import examine_broker
from relay.runtime.terminal import counted, cut
from sinks.contract.takeover import Comparable
from sinks.doctor import Backlog, Finding

BROKER_TIMEOUT_S: Final = 10.0
LONGEST_VALUE: Final = 2000
"""The number of characters after which a value of the example is cut off."""


class Fact(NamedTuple):
    name: str
    """The word with which `--accept` confirms the fact."""
    option: str
    title: str
    answer: Callable[[BridgeDraft, str], None]


ROWS: Final = Fact("rows", "--where", "1. Which rows are sent", answer_rows)
DONE: Final = Fact("done", "--done", "2. What happens to a sent row", answer_done)
MESSAGE: Final = Fact("message", "--send", "3. What the consumer receives", answer_message)
FACTS: Final = (ROWS, DONE, MESSAGE)
HIDDEN_SETTINGS: Final = ("id", "message_id", "time_zone")
"""The settings that a poller's SQL does not state, so that a question about one is answered with --set."""
_ROW_SETTINGS: Final = ("id", "state", "waiting", "failed", "empty", "where", "run_at", "locked_until", "time_zone")


def fact_of(setting: str) -> Fact:
    return ROWS if setting in _ROW_SETTINGS else DONE if setting == "done" else MESSAGE


def broker_problems(findings: Iterable[Finding]) -> dict[str, str]:
    """Return the findings that stop a setup, by code. Jobs that have already failed may belong to another table."""
    return {
        finding.kind.code: finding.what
        for finding in findings
        if finding.kind.level == "problem" and finding.kind.code != "sidekiq_unknown_class"
    }


class Preview:
    """A draft, checked against its table. Raises `ActionRequired` if it does not fit. The broker is asked on demand."""

    def __init__(self, draft: BridgeDraft, settings: Settings, name: str, *, shows_payload: bool, is_new: bool) -> None:
        self.draft, self._settings, self._shows_payload, self._is_new = draft, settings, shows_payload, is_new
        self._adoption = settings.adopt[name]
        self._sink = settings.sinks[str(self._adoption.sink)]
        self.review = review_bridge(draft.database, self._adoption, self._sink, payload=shows_payload)
        self._sql = Table.of(self._adoption.adapter).sql
        self.questions = dict(draft.guesses)
        """The open questions, by setting."""
        if self.review.passed_over and is_new and "where" not in draft.answered:
            self.questions["where"] = (
                f"{self.questions.get('where', '')} {passed_over_question(self.review.passed_over)}".lstrip()
            )

    @cached_property
    def findings(self) -> list[Finding]:
        return examine_broker(
            self._sink, Backlog(messages=1, destinations=(*self.review.destinations,)), BROKER_TIMEOUT_S
        )

    @cached_property
    def records(self) -> Records:
        is_unreachable = any(finding.kind.code == "broker_unreachable" for finding in self.findings)
        if is_unreachable or not issubclass(self._sink.sink_class, Comparable):
            return Records()
        return compare_records(
            lambda: open_database(self._settings, name="relay setup", timeout=TIME_LIMIT_S / 2),
            self._adoption,
            self._sink,
            self.review.done_rows or 0,
            with_values=self._shows_payload,
        )

    @property
    def problems(self) -> dict[str, str]:
        """The problems that affect delivery, by their code for `--accept`."""
        problems = broker_problems(self.findings)
        if self.review.dropped_headers:
            problems["dropped_headers"] = f"consumers would not receive {', '.join(self.review.dropped_headers)}"
        if self.review.refused:
            problems["refused_rows"] = f"some rows cannot be sent: {'; '.join(self.review.refused)}"
        if self._is_new and (codes := [difference.code for difference in self.records.differences]):
            problems["records_differ"] = f"the old poller's records differ from the relay's: {', '.join(codes)}"
        return problems

    @property
    def may_be_active_job(self) -> bool:
        """True if only the user can tell whether the classes of a new bridge are Active Job classes."""
        draft = self.draft
        is_open = (
            self._is_new and draft.owns_sink and draft.sink["type"] == "sidekiq" and "active_job" not in draft.sink
        )
        return is_open and not draft.has_whole_jobs

    def is_unknown(self, fact: Fact) -> bool:
        """Return whether the table gives no ground for a proposal, so that the user must enter the fact."""
        if fact is ROWS:
            return self.draft.keys.get("waiting") == []
        if fact is DONE:
            is_filtered = bool(waiting_terms(self.draft.definition, self._sql))
            return self.draft.lacks_done or (is_filtered and "done" in self.questions and not self.draft.changes)
        return "kind_is" in self.questions and self._sink.type == "sidekiq"

    def sql(self, fact: Fact) -> str:
        """Return a fact in the SQL that would also answer it."""
        options, definition = self._sql.options, self.draft.definition
        if fact is MESSAGE:
            return ", ".join(f"{name} = {source}" for name, source in self._parts().items())
        if fact is DONE:
            changes = ", ".join(f"{self._source(name)} = {self._new_value(name)}" for name in options.changes)
            return f"set {changes}" if changes else "delete"
        terms = waiting_terms(definition, self._sql)
        terms += [has_passed(definition, self._sql, options.run_at)] if options.run_at else []
        order = ", ".join(self._source(key) + " desc" * is_descending for key, is_descending in options.sorting.items())
        return f"where {conjunction(terms) or 'true'} order by {order}"

    def lines(self, fact: Fact) -> list[str]:
        """Return a fact with the evidence for and against it."""
        if fact is MESSAGE:
            return [*self._example_lines(), *self._check_lines()]
        if self.is_unknown(fact):
            return ["The table does not show this."]
        return [self.sql(fact), *(_count_lines(self.review) if fact is ROWS else ())]

    def _source(self, source: Source | None) -> str:
        return (
            "null"
            if source is None
            else unwrapped(
                on_one_line(source.sql) if isinstance(source, Expression) else source_sql(self.draft.definition, source)
            )
        )

    def _new_value(self, column: str) -> str:
        value = self._sql.options.changes[column]
        if isinstance(value, Expression):
            return self._source(value)
        return now_for(self._sql, column) if value == NOW else "null" if value == NULL else Literal(value).as_string()

    def _parts(self) -> dict[str, str]:
        """Return the SQL of each part of the message."""
        options, sink = self._sql.options, keys_of(self._sink)
        sources = {name: self._source(getattr(options, name)) for name in COMMON_PARTS}
        sources["kind"] = quoted(options.kind_is) if options.kind_is else sources["kind"]
        parts = {name: sources[setting] for name, setting in PARTS.get(self._sink.type, {}).items()} or sources
        if "topic" in parts and str(sink["topic"]) != "{kind}":
            parts["topic"] = quoted(str(sink["topic"]))
        if "attributes" in parts:
            if (headers := parts["attributes"]).startswith(ATTRIBUTES_START):
                parts["attributes"] = unwrapped(f"({headers.removeprefix(ATTRIBUTES_START)}")
            has_limit = options.max_attempts and sink["retry"] is not False
            limit = f"{self._source(options.max_attempts)} - 1".removesuffix(" + 1 - 1")
            parts |= {
                "retry": limit if has_limit else json.dumps(sink["retry"]),
                "active_job": json.dumps(sink["active_job"]),
            }
        return parts

    def _example_lines(self) -> Iterator[str]:
        values, review = self.review.received, self.review
        for name, source in self._parts().items():
            if name == "class" and self.is_unknown(MESSAGE):
                yield "class: the table does not show this."
            else:
                value = cut(values.get(name) or source, LONGEST_VALUE)
                value = "with the relay's own: " * (name == "headers" and value != source) + value
                yield f"{name} = {source}" + ("" if source in (value, quoted(value)) else f"  →  {value}")
        may_be_renamed = not values or "outbox_kind" in str(values.get("attributes"))
        if self.draft.sink.get("naming") == "PascalCase" and may_be_renamed:
            yield "A name such as send_mail becomes the class SendMail. To keep names: --set sink.naming=unchanged"
        if self.draft.has_whole_jobs:
            yield "A job's own queue and retry attributes come first. Each job gets a new jid."
        if self._sink.type == "sidekiq":
            yield f"This queue and retry limit (true is {SIDEKIQ_RETRIES}) override the sidekiq_options of the class."
        if len(review.destinations) > (self._sink.type in PARTS):
            yield f"The sampled rows go to: {', '.join(review.destinations)}"
        example = f"The example is row {review.example['id']}." if review.example else "There is no row to show."
        yield f"{example} Columns that consumers do not get: {', '.join(review.unsent_columns) or 'none'}"

    def _check_lines(self) -> Iterator[str]:
        records = self.records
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
        yield from (f"{finding.kind.level.title()}: {finding.what}. {finding.kind.fix}" for finding in self.findings)
        yield from (f"Problem: {text}" for text in self.review.refused)
        yield from (f"Warning: {text}" for text in (self.draft.warning, *self.review.warnings) if text)


def _count_lines(review: Review) -> Iterator[str]:
    details = [f"the oldest for {age(review.oldest_seconds)}"] if review.oldest_seconds is not None else []
    details += [f"some after {counted(review.most_attempts, 'attempt')}"] if review.most_attempts else []
    due = f"{counted(review.due, 'row')} due" + (f" ({', '.join(details)})" if details else "")
    if review.done_rows is None or review.excluded_rows is None:
        yield f"{due}, {review.scheduled:,} scheduled. The others cannot be counted, because the SQL fails for some."
        return
    excluded_count = sum(review.excluded_rows.values())
    yield f"{due}, {review.scheduled:,} scheduled, {review.done_rows:,} done, {excluded_count:,} not sent"
    yield from (f"  {count:,} not sent: {reason}" for reason, count in review.excluded_rows.items())
