"""The second step of `relay init --table`: finds the questions, problems and warnings of a proposal."""

from collections.abc import Callable, Iterable
from copy import copy
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, NamedTuple, Self

from relay.adopt.bridge.answers.message import PARTS
from relay.adopt.bridge.answers.time_zone import zone_of_written_times
from relay.adopt.bridge.checks import condition, finished_rows, message, privileges, topic
from relay.adopt.bridge.checks.fixed_times import fixed_time_problem, logged_time_warning
from relay.adopt.bridge.checks.update import STILL_WAITS, check_update, row_condition, unindexed_id_warning
from relay.adopt.bridge.draft import FILTER_SETTINGS, BridgeDraft, Doubt
from relay.adopt.bridge.facts import DONE, MESSAGE, ROWS, Fact, fact_of
from relay.adopt.bridge.job_options import open_options, shared_sink_advice
from relay.adopt.bridge.proposal import LibraryProposal, TableProposal
from relay.adopt.bridge.records import Records, compare_records, read_habits
from relay.adopt.bridge.review import Counts, count_rows, review_bridge
from relay.adopt.cutover.new_workers import next_destinations
from relay.adopt.inventory.history import FinishedJobs, read_history
from relay.adopt.inventory.report import Inventory, abandoned_warnings, read_inventory
from relay.adopt.inventory.row_counts import count_done, passed_over_question
from relay.adopt.libraries.custom_table.readable import waiting_terms
from relay.adopt.libraries.custom_table.trials.trial import without_locks
from relay.adopt.libraries.table import Table
from relay.config.adoptions import AdoptionSettings
from relay.config.job_options import needs_job_options
from relay.config.load import load
from relay.config.settings import Settings, SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired, ConfigError, RelayError, UsageError
from relay.runtime.terminal import counted
from sinks.contract.takeover import Comparable, Habits
from sinks.doctor import Finding
from sinks.shared.names import are_class_names

PARTITIONER: Final = "sink.client.partitioner"
NAMING: Final = "sink.naming"
_COUNTED_SETTINGS: Final = (*FILTER_SETTINGS, "time_zone", "kinds", "queues")


class Inspector(NamedTuple):
    """What an examination needs from the command."""

    examine_broker: Callable[[SinkSettings, Iterable[str]], list[Finding]]
    """Returns the doctor's findings for messages to these destinations."""
    open_database: Callable[[Settings], Database]
    """Returns another connection, for the comparison with the old poller's records."""
    shows_payload: bool


def broker_problems(findings: Iterable[Finding]) -> dict[str, str]:
    """Return the findings that stop a setup, by code. Jobs that have already failed may belong to another table."""
    return {
        finding.kind.code: finding.what
        for finding in findings
        if finding.kind.level == "problem" and finding.kind.code != "sidekiq_unknown_class"
    }


def is_refusal_of_done(error: RelayError) -> bool:
    return isinstance(error, ActionRequired) and str(error).startswith("done:")


class LibraryExamination(NamedTuple):
    adoption: AdoptionSettings
    inventory: Inventory
    history: list[FinishedJobs]
    findings: list[Finding]


def examine_library(database: Database, proposal: LibraryProposal, inspector: Inspector) -> LibraryExamination:
    settings = proposal.file.load(proposal.text, load)
    adoption = settings.adopt[proposal.name]
    sink = settings.sinks[str(adoption.sink)]
    inventory = read_inventory(database, adoption, sink, payload=inspector.shows_payload)
    findings = inspector.examine_broker(sink, next_destinations(database, adoption, sink))
    return LibraryExamination(adoption, inventory, read_history(database, adoption), findings)


class Examination:
    """A proposal, checked against its table. The broker is asked on demand.

    Args:
        previous: the examination before the last answer. Its counts are kept unless the condition has changed.

    Raises:
        ActionRequired: the proposal does not fit the table, and could never work.
    """

    def __init__(self, proposal: TableProposal, inspector: Inspector, previous: Self | None = None) -> None:
        self.proposal = proposal
        self.draft = proposal.draft
        self._inspector = inspector
        self._settings = _load_for_reading(proposal)
        self._adoption = self._settings.adopt[proposal.name]
        self.sink = self._settings.sinks[str(self._adoption.sink)]
        self.table = Table.of(self._adoption.adapter)
        self.review, self._messages = review_bridge(
            self.draft.database, self._adoption, self.sink, payload=inspector.shows_payload
        )
        self._problems: dict[Fact, dict[str, str]] = {ROWS: {}, DONE: {}, MESSAGE: {}}
        self._warnings: dict[Fact, list[str]] = {ROWS: [], DONE: [], MESSAGE: []}
        self._guesses = dict(self.draft.guesses)
        self._doubts = dict(self.draft.doubts)
        self._habits_by_topics: dict[tuple[object, ...], Habits] = previous._habits_by_topics if previous else {}
        with self.draft.sampling(self.table.session_zone) as conn:
            self._check_condition()
            self._check_time_zone()
            self._check_update()
            self._check_message()
            self.open_options = self._open_options()
            """The options of Sidekiq jobs that the user has yet to state, each with an example of the answer."""
            if previous and _counted_settings(previous.draft) == _counted_settings(self.draft):
                self.counts: Counts = previous.counts
            else:
                self.counts = count_rows(conn, self._adoption)
            self._check_finished_rows()

    def _check_condition(self) -> None:
        trial = self.draft.trial
        options = self.table.options
        poller = self.draft.condition
        if poller:
            relays_condition = row_condition(trial, self.table, with_due_time=poller.has_due_time)
            condition.check_meaning(trial, poller.sql, relays_condition)
        fixed_time = fixed_time_problem(trial, options)
        self._add_problem(ROWS, "fixed_time", fixed_time, *FILTER_SETTINGS)
        warnings = [
            condition.session_warning(options),
            condition.former_zone_warning(options, (self.draft.file_keys or {}).get("time_zone")),
        ]
        if poller and not fixed_time:
            warnings.append(logged_time_warning(poller.sql))
        self._warnings[ROWS] += filter(None, warnings)

    def _check_time_zone(self) -> None:
        """Ask about a zone that affects only the times that the relay writes or reports, unless all is in UTC."""
        draft = self.draft
        is_settled = "time_zone" in (*draft.answered, *self._doubts)
        if "time_zone" not in draft.keys or is_settled:
            return
        zones = condition.local_zones(draft.trial)
        if zones and zone_of_written_times(draft) is None:
            question = (
                f"The relay would read and write the table's times in {draft.keys['time_zone']}. A session may get "
                f"{zones[0]} by default, but Rails and Django connect in UTC. In which zone does your application "
                "write them?"
            )
            self._doubts["time_zone"] = Doubt(question, stops_script=False)

    def _check_update(self) -> None:
        self._add_problem(DONE, "repeated_rows", check_update(self.draft.trial, self.table), *FILTER_SETTINGS, "done")

    def _check_message(self) -> None:
        trial = self.draft.trial
        if question := message.deleted_row_question(trial, self.table.options):
            self._doubts["deleted_row"] = Doubt(question, stops_script=False)
        if self.sink.type != "kafka":
            return
        for code, text in message.binary_problems(trial, self.table):
            self._add_problem(MESSAGE, code, text, code.removeprefix("binary_"))
        if question := message.unseen_bytes_question(self.draft):
            self._doubts["unseen_bytes"] = Doubt(question, stops_script=False)
        if warning := message.partition_warning(trial, self.table):
            self._warnings[MESSAGE].append(warning)

    def _open_options(self) -> dict[str, str]:
        if self.sink.type != "sidekiq" or not needs_job_options(self._adoption):
            return {}
        options = open_options(self.draft)
        if options and not self.draft.owns_sink:
            raise UsageError(shared_sink_advice(self.sink.name, list(options)))
        return options

    def _check_finished_rows(self) -> None:
        conn = self.draft.trial.conn
        if "done" in self.draft.answered and not self.draft.is_as_in_file("done"):
            warning = finished_rows.other_mark_warning(conn, self._adoption, self.counts)
            if warning:
                self._warnings[DONE].append(warning)
        if not self.proposal.is_new:
            return
        passed_over = passed_over_question(self.counts.passed_over) if self.counts.passed_over else None
        if "where" in self.draft.answered:
            # A poller can also skip rows in its code, which its query does not show.
            if passed_over:
                self._doubts["where"] = Doubt(passed_over, stops_script=False)
            return
        is_proposed = self.draft.answered.isdisjoint(("waiting", "empty"))
        questions = [
            self._guesses.get("where"),
            passed_over,
            finished_rows.unmet_term_question(conn, self._adoption) if is_proposed else None,
        ]
        if any(questions):
            self._guesses["where"] = self.draft.question_separator.join(filter(None, questions))

    def _add_problem(self, fact: Fact, code: str, text: str | None, *settings: str) -> None:
        """Record a problem. It is only a warning if the file already has the `settings` that cause it."""
        if text and self.draft.is_as_in_file(*settings):
            self._warnings[fact].append(text)
        elif text:
            self._problems[fact][code] = text

    def following_samples(self) -> Self:
        """Return the examination of a proposal whose sink suits the sampled rows and the topic's records."""
        return self._following_names()._following_records()

    def _following_names(self) -> Self:
        """Let a new Sidekiq sink convert names only if some are no classes, because it would turn SMS into Sms."""
        draft = self.draft
        is_open = self.proposal.is_new and draft.owns_sink and NAMING not in draft.given_settings
        if not (is_open and self.sink.type == "sidekiq"):
            return self
        kinds = self.sampled_kinds - getattr(self.sink.options, "names", {}).keys()
        naming = "" if are_class_names(kinds) else "PascalCase"
        if naming == draft.value_of(NAMING):
            return self
        proposal = self.proposal.changed_by(lambda changed: changed.answer(NAMING, naming))
        return type(self)(proposal, self._inspector, self)

    @property
    def sampled_kinds(self) -> set[str]:
        kinds = {message.kind for message in self._messages}
        return kinds.union(filter(None, [self.table.options.kind_is]))

    def _following_records(self) -> Self:
        """Return the examination of a proposal that has the partitioner of the topic's records, if that differs."""
        draft = self.draft
        is_open = draft.owns_sink and PARTITIONER not in draft.given_settings
        if not (is_open and self.table.options.key and self._habits.partitioner):
            return self
        partitioner = self._habits.partitioner
        proposal = self.proposal.changed_by(lambda changed: changed.answer(PARTITIONER, partitioner))
        return type(self)(proposal, self._inspector, self)

    @cached_property
    def findings(self) -> list[Finding]:
        return self._inspector.examine_broker(self.sink, self.review.destinations)

    @property
    def _can_read_records(self) -> bool:
        is_unreachable = any(finding.kind.code == "broker_unreachable" for finding in self.findings)
        return issubclass(self.sink.sink_class, Comparable) and not is_unreachable

    @property
    def _topics(self) -> list[str]:
        template = getattr(self.sink.options, "topic", None)
        if self.review.destinations:
            return self.review.destinations
        return [template.constant] if template and template.constant else []

    @property
    def _habits(self) -> Habits:
        """What the topics show about the old poller. It is empty for an existing bridge, whose records are ours."""
        if not (self.proposal.is_new and self._topics and self._can_read_records):
            return Habits()
        cache_key = (self.draft.value_of(PARTITIONER), *self._topics)
        if cache_key not in self._habits_by_topics:
            self._habits_by_topics[cache_key] = read_habits(self.sink, self._topics) or Habits()
        return self._habits_by_topics[cache_key]

    @cached_property
    def records(self) -> Records:
        if not self._can_read_records:
            return Records()
        with self.draft.sampling(self.table.session_zone) as conn:
            done_rows = count_done(conn, self._adoption, finished_rows.SAMPLE_ROWS)
        return compare_records(
            lambda: self._inspector.open_database(self._settings),
            self._adoption,
            self.sink,
            done_rows,
            with_values=self._inspector.shows_payload,
        )

    def guesses(self, fact: Fact) -> dict[str, str]:
        """Return the questions about the guessed settings of a fact. Each line of a text is one question."""
        return {name: text for name, text in self._guesses.items() if fact_of(name) is fact}

    def doubts(self, fact: Fact) -> dict[str, Doubt]:
        doubts = dict(self._doubts)
        if fact is MESSAGE:
            doubts |= self._topic_doubts
        return {name: doubt for name, doubt in doubts.items() if fact_of(name) is fact}

    @cached_property
    def _topic_doubts(self) -> dict[str, Doubt]:
        doubts = {
            "key": topic.missing_key_doubt(self.draft, self._habits),
            "tombstones": topic.null_value_doubt(self.draft, self._habits),
        }
        return {name: doubt for name, doubt in doubts.items() if doubt}

    def problems(self, fact: Fact) -> dict[str, str]:
        """Return the problems that affect delivery, by their code for `--accept`."""
        if fact is not MESSAGE:
            return self._problems[fact]
        problems = broker_problems(self.findings) | self._problems[fact]
        if binary_key := topic.binary_key_problem(self.draft, self._habits):
            problems["binary_key"] = binary_key
        if self.review.dropped_headers:
            problems["dropped_headers"] = f"consumers would not receive {', '.join(self.review.dropped_headers)}"
        if self.review.refused:
            problems["refused_rows"] = (
                f"some rows cannot be sent: {self._in_brokers_terms('; '.join(self.review.refused))}"
            )
        if self.proposal.is_new and self.records.differences:
            codes = [difference.code for difference in self.records.differences]
            problems["records_differ"] = f"the old poller's records differ from the relay's: {', '.join(codes)}"
        return problems

    def _in_brokers_terms(self, text: str) -> str:
        for name, setting in PARTS.get(self.sink.type, {}).items():
            text = text.replace(f"the SQL for {setting} ", f"the SQL for {name} ")
        return text

    def warnings(self, fact: Fact) -> list[str]:
        if fact is not MESSAGE:
            return self._warnings[fact]
        texts = [self.draft.warning, *self.review.warnings, *self._warnings[fact]]
        texts += [
            self._partitioner_warning(),
            topic.tombstone_warning(self.draft, self._habits),
            topic.text_key_warning(self.draft, self._habits),
        ]
        return list(filter(None, texts))

    def _partitioner_warning(self) -> str | None:
        if not (self.proposal.is_new and self.table.options.key and self._can_read_records):
            return None
        if not (self._topics or self.draft.value_of(PARTITIONER)):
            return (
                "no row names a topic, so your poller's partitioner is unknown. The relay uses Java's. For that of "
                f"librdkafka: --set {PARTITIONER}=consistent_random"
            )
        habits = self._habits
        if any(difference.code == "partition" for difference in self.records.differences):
            return None
        advice = (
            f'the records fit the partitioner "{habits.partitioner}"'
            if habits.partitioner
            else habits.partition_warning
        )
        return f"keys would change their partition: {advice}" if advice else None

    @cached_property
    def missing_grants(self) -> list[str]:
        with self.draft.sampling(self.table.session_zone) as conn:
            return privileges.missing_grants(conn, self.table)

    @cached_property
    def final_warnings(self) -> list[str]:
        """The warnings that depend on all three facts. Finding them may take a scan of the table."""
        with self.draft.sampling(self.table.session_zone) as conn:
            return [
                *(abandoned_warnings(conn, self._adoption) or self._claim_warnings()),
                *filter(None, [privileges.code_warning(conn, self.table), unindexed_id_warning(self.table)]),
            ]

    def _claim_warnings(self) -> list[str]:
        if not (self.counts.running and self.table.options.key):
            return []
        claimed_rows = counted(self.counts.running, "row")
        return [f"your poller has claimed {claimed_rows}. Until a claim ends, later rows with the same key wait"]

    @property
    def may_be_active_job(self) -> bool:
        """True if only the user can tell whether the classes of a new migration are Active Job classes."""
        draft = self.draft
        is_new_sink = self.proposal.is_new and draft.owns_sink and draft.sink["type"] == "sidekiq"
        is_stated = "active_job" in draft.sink or draft.has_whole_jobs
        return is_new_sink and not is_stated and not needs_job_options(self._adoption)

    def is_unknown(self, fact: Fact) -> bool:
        """Return whether the table gives no ground for a proposal, so that the user must enter the fact."""
        draft = self.draft
        if fact is ROWS:
            return draft.keys.get("waiting") == []
        if fact is DONE:
            is_filtered = bool(waiting_terms(draft.definition, self.table.sql))
            return draft.lacks_done or (is_filtered and "done" in self._guesses and not draft.changes)
        return "kind_is" in self._guesses and self.sink.type == "sidekiq"


def _counted_settings(draft: BridgeDraft) -> list[object]:
    return [draft.keys.get(name) for name in _COUNTED_SETTINGS]


def _load_for_reading(proposal: TableProposal) -> Settings:
    """Load the proposal with a condition that takes no advisory lock, because the old poller is still running."""
    draft = copy(proposal.draft)
    draft.keys = dict(draft.keys)
    for name in ("where", "waiting"):
        value = draft.keys.get(name)
        if isinstance(value, str):
            draft.keys[name] = without_locks(value)
        elif isinstance(value, dict) and isinstance(value.get("sql"), str):
            draft.keys[name] = value | {"sql": without_locks(value["sql"])}
    try:
        return proposal.file.load(replace(proposal, draft=draft).text, partial(load, drafts=[proposal.name]))
    except ConfigError as error:
        if any("would still wait" in problem for problem in error.problems) and "done" not in draft.given_settings:
            raise ConfigError([STILL_WAITS]) from error
        raise
