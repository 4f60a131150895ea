"""`relay init --table`: drafts or changes a bridge, has the user confirm it, and installs it."""

from __future__ import annotations

import logging
import os
import shlex
import sys
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

import click

from relay.admin.apply_plan import difference
from relay.adopt.bridge.answers import confirm_rows
from relay.adopt.bridge.config_file import ConfigFile, locked
from relay.adopt.bridge.draft import SINK_PREFIX, STATE_LISTS, BridgeDraft
from relay.adopt.bridge.install import OwnerNeeded, Setup, needs_migration, pending_steps, table_steps
from relay.adopt.bridge.names import Names, choose_names
from relay.adopt.bridge.poller_sql import without_outer_quotes
from relay.adopt.cutover import faults, head_start
from relay.adopt.cutover.new_workers import next_destinations
from relay.adopt.cutover.stages import runs_as_bridge, with_auto_start
from relay.adopt.cutover.steps import read_state, start
from relay.adopt.inventory.report import read_inventory
from relay.adopt.libraries.table import Table
from relay.adopt.planning.plan import Planner, Relation
from relay.adopt.planning.toml_text import escaped, toml_value
from relay.basics.statements import statement
from relay.commands import Globals
from relay.commands.init import migration
from relay.commands.init.dialogue import Dialogue
from relay.commands.init.screens import (
    BROKER_TIMEOUT_S,
    FACTS,
    HIDDEN_SETTINGS,
    ROWS,
    Fact,
    Preview,
    broker_problems,
    fact_of,
)
from relay.commands.init.setup import connector, report_remaining, setup_database
from relay.commands.output import confirm, print_json, print_notice
from relay.config.adoptions import AdoptionSettings
from relay.config.interpolation import strings_of
from relay.config.key_paths import nearest
from relay.config.load import load, load_base
from relay.config.masking import mask_value
from relay.config.settings import Settings
from relay.config.sources import TEXT_VARIABLE, config_file
from relay.config.text import parse_toml
from relay.database.connection import Database
from relay.doctor.brokers import examine_broker
from relay.errors import ActionRequired, CheckFailed, ConfigError, UsageError
from relay.runtime.terminal import one_line, shown
from sinks.doctor import Backlog

NEXT_STEPS: Final = """
The bridge is set up in {file}. This command has sent nothing. Next:
  1. Stop the table's old reader, and any code that sends a row right after its commit. Otherwise rows arrive twice.
  2. Start your consumers.
  3. {run}"""


@dataclass
class BridgeSetup:
    """One run of the command, with its options."""

    options: Globals
    table_name: str
    database_url: str | None
    new_sink: dict[str, Any]
    """The type and address from --sidekiq or --kafka; empty without them."""
    sink_name: str | None
    facts: dict[Fact, str]
    """The SQL from --where, --done and --send."""
    answers: dict[str, Any]
    """The values from --set, by setting."""
    accepted: set[str]
    has_consent: bool
    shows_payload: bool
    force: bool
    migrates: bool = False
    dry_run: bool = False
    installs: bool = True
    """False if the caller prepares the database, so that only the file is written."""

    def run(self) -> None:
        # Silence the logs of the broker's client library, because the findings report the same problems.
        logging.basicConfig(handlers=None if self.options.debug else [logging.NullHandler()])
        if os.environ.get(TEXT_VARIABLE):
            raise UsageError(f"relay init writes a file, so unset {TEXT_VARIABLE}")
        path = config_file(self.options.config, os.environ)
        with locked(path):
            file = self._file = ConfigFile(path, self.database_url, overwrite=self.force)
            base = file.load(file.text, load_base)
            if self.database_url not in (None, base.sources.copy().at("database", "url")):
                raise UsageError(f"--url differs from {base.database_origin()}, which relay run would use")
            with setup_database(self.options, base) as database:
                planner = Planner(database, base.sources)
                table, settings = planner.table_named(self.table_name), file.load(file.text, load)
                if adoption := next((other for other in settings.adopt.values() if other.adapter.table == table), None):
                    revise = self._revise if isinstance(adoption.adapter, Table) else self._revise_library
                    name, text = adoption.name, revise(database, settings, adoption)
                else:
                    keys = planner.library_keys(table)
                    names = self._choose_names(database, planner, table)
                    name, text = names.adoption, self._create(database, settings, table, names, keys)
                    self._report_former_sink(names, text)
                self._install(database, name, text)
                if self.dry_run or not self.installs:
                    return
                is_revised = adoption is not None and text != file.text
                needs_apply = is_revised and any(map(all, difference(database.query, load(path, os.environ)).sinks))
        run = shlex.join(["relay", "run", *(["--config", str(path)] if self.options.config else [])])
        restart = ", or restart the relays that are running" if is_revised else ""
        run = "relay apply, because a sink's stored settings have changed. Then " * needs_apply + run
        step = f"status {name}" if adoption else f"set {name} 10"
        next_steps = migration.NEXT_STEPS if self.migrates else NEXT_STEPS
        self._print(*next_steps.format(file=path, run=run + restart, step=step).splitlines())

    def _create(
        self,
        database: Database,
        existing: Settings,
        table: Relation,
        names: Names,
        library_keys: Mapping[str, Any] | None,
    ) -> str:
        """Return the file's text with a new, confirmed bridge or migration."""
        sink = self._sink_keys(existing)
        name = names.adoption
        # The draft infers states and formats from the rows, so the role must be able to read them.
        if database.query(statement("adopt/bridge/may_read"), {"schema": table[0], "table": table[1]}) != [(True,)]:
            raise OwnerNeeded(table_steps(database, table))
        if library_keys:
            own_sink = {} if self.sink_name else migration.sink_for(library_keys["library"], sink)
            keys, own_sink = migration.with_answers({**library_keys, "sink": None}, own_sink, self.answers)
            keys["sink"] = keys.get("sink") or self.sink_name or names.sink(own_sink)
            return self._checked_library(database, name, self._file.with_migration(name, keys, own_sink))
        draft = BridgeDraft(database, table, sink, owns_sink=not self.sink_name)
        # The inference depends on the sink's format.
        for setting, value in self.answers.items():
            if setting.startswith(SINK_PREFIX):
                draft.answer(setting, value)
        draft.infer(self.answers.get("key"))

        def text_of(version: BridgeDraft) -> str:
            sink_name = self.sink_name or names.sink(version.sink)
            return self._file.with_bridge(version, name, sink_name, migrates=self.migrates)

        return self._confirmed_text(self._with_options(draft, self.answers), name, text_of, is_new=True)

    def _revise(self, database: Database, settings: Settings, adoption: AdoptionSettings) -> str:
        """Return the file's text with any new answers. Nothing is inferred again, because the rows have changed."""
        name, sink, sources = adoption.name, adoption.sink, settings.sources.copy()
        if not (sink and (adoption.cutover if self.migrates else runs_as_bridge(database, adoption))):
            raise UsageError(
                f"[adopt.{name}] already reads this table, but not as a "
                f"{'migration' if self.migrates else 'bridge'} to one sink: "
                f"{'pass --migrate, or ' * bool(sink and adoption.cutover)}"
                "see relay docs start/bridge.md#turn-a-migration-into-a-bridge"
            )
        sink_type, address = settings.sinks[sink].type, self._new_address(settings, sink)
        owns_sink = [other.name for other in settings.adopt.values() if other.sink == sink] == [sink]
        before = BridgeDraft(
            database, adoption.adapter.table, sources.at("sinks", sink) | {"type": sink_type}, owns_sink=owns_sink
        )
        before.keys = sources.expanded("adopt", name) | adoption.options.model_dump(mode="json", exclude_unset=True)
        # The sink's order is stored in the database, where only `relay apply` changes it.
        before.answered = {*before.keys, "done", "order", "sink.topic", "sink.order"} - {*STATE_LISTS, "left_behind"}

        def text_of(draft: BridgeDraft) -> str:
            trees = (
                {"adopt": {name: escaped(version.keys)}, "sinks": {sink: version.sink}} for version in (before, draft)
            )
            return self._file.with_changes(sources, *trees)

        # An option that repeats the file's text stands for the same value, even if that text refers to a variable.
        repeated = {
            key: before.keys[key] for key, value in self.answers.items() if value == sources.at("adopt", name, key)
        }
        draft = self._with_options(before, address | self.answers | repeated)
        # A container that restarts must not wait for a count of the table, or for its broker.
        if self.has_consent and text_of(draft) == self._file.text:
            return self._file.text
        return self._confirmed_text(draft, name, text_of, is_new=False)

    def _new_address(self, settings: Settings, sink: str) -> dict[str, Any]:
        """Return the broker's address as answers. Raises `UsageError` if the options name another sink or type."""
        sink_type = settings.sinks[sink].type
        if self.sink_name not in (None, sink) or self.new_sink.get("type") not in (None, sink_type):
            raise UsageError(
                f'{self._file.path} already bridges this table to the {sink_type} sink "{sink}": edit the file'
            )
        address = {f"sink.client.{option}": value for option, value in self.new_sink.get("client", {}).items()}
        return address | ({"sink.url": self.new_sink["url"]} if "url" in self.new_sink else {})

    def _revise_library(self, database: Database, settings: Settings, adoption: AdoptionSettings) -> str:
        name, sink, sources = adoption.name, adoption.sink, settings.sources.copy()
        if not (sink and adoption.cutover):
            raise UsageError(f"[adopt.{name}] already reads this table, but has no cut-over: see relay adopt plan")
        before = sources.at("adopt", name), sources.at("sinks", sink) if sink == name else {}
        after = migration.with_answers(*before, self._new_address(settings, sink) | self.answers)
        trees = ({"adopt": {name: keys}, "sinks": {sink: sink_keys}} for keys, sink_keys in (before, after))
        return self._checked_library(database, name, self._file.with_changes(sources, *trees))

    def _checked_library(self, database: Database, name: str, text: str) -> str:
        """Preview the migration off a job library, and return `text` unless the broker has a problem."""
        if self.facts:
            raise UsageError("expected no --where, --done or --send for a job library, whose adapter knows its table")
        self.migrates, settings = True, self._file.load(text, load)
        adoption = settings.adopt[name]
        sink = settings.sinks[str(adoption.sink)]
        inventory = read_inventory(database, adoption, sink, payload=self.shows_payload)
        destinations = next_destinations(database, adoption, sink)
        findings = examine_broker(sink, Backlog(messages=1, destinations=(*destinations,)), BROKER_TIMEOUT_S)
        self._report(**inventory.document())
        for title, lines in migration.sections(adoption, inventory, findings):
            self._print_section(title, lines)
        self._refuse(broker_problems(findings))
        return text

    def _refuse(self, problems: Mapping[str, str]) -> None:
        if lines := [
            f"{text} (to go on: --accept {code})" for code, text in problems.items() if code not in self.accepted
        ]:
            raise CheckFailed("\n".join(map(one_line, ["nothing was changed", *lines])))

    def _with_options(self, before: BridgeDraft, answers: Mapping[str, Any]) -> BridgeDraft:
        with before.revised() as draft:
            for fact, source in self.facts.items():
                try:
                    fact.answer(draft, without_outer_quotes(source, draft.definition.columns))
                except UsageError as error:
                    raise UsageError(f"{fact.option}: {error}") from error
            for setting, value in answers.items():
                draft.answer(setting, value)
        if ROWS.name in self.accepted:
            confirm_rows(draft)
        draft.guesses = self._unanswered(draft.guesses)
        return draft

    def _confirmed_text(
        self, draft: BridgeDraft, name: str, text_of: Callable[[BridgeDraft], str], *, is_new: bool
    ) -> str:
        """Show the three facts, and return the file's new text once no question or problem remains."""

        def check(draft: BridgeDraft) -> Preview:
            settings = self._file.load(text_of(draft), load)
            return Preview(draft, settings, name, shows_payload=self.shows_payload, is_new=is_new)

        if sys.stdin.isatty() and not (self.has_consent or self.dry_run):
            given_facts = [fact for fact in FACTS if fact in self.facts or fact.name in self.accepted]
            preview = Dialogue(draft, check, self.accepted).run(given_facts)
            self._report_preview(preview, {})
            return text_of(preview.draft)
        try:
            preview = check(draft)
        except (ConfigError, ActionRequired) as error:
            # An unanswered question is the likely cause of the error, so report the questions if there are any.
            if self.facts or not draft.guesses:
                raise
            print_notice(f"Warning: {error}")
            raise self._unanswered_error(draft, draft.guesses) from error
        questions = self._unanswered(preview.questions)
        if preview.may_be_active_job:
            draft.notes.append("Active Job classes fail in Sidekiq unless you pass --send 'active_job = true'.")
        self._report_preview(preview, questions)
        for fact in FACTS:
            self._print_section(fact.title, preview.lines(fact))
        self._print_section("Check", draft.notes)
        if draft.lacks_done:
            raise UsageError("nothing was changed, because a sent row would still meet this condition: pass --done too")
        if questions:
            raise self._unanswered_error(draft, questions)
        if preview.is_unknown(ROWS):
            raise UsageError("expected the states of a waiting row: pass your poller's condition with --where")
        self._refuse(preview.problems)
        return text_of(draft)

    def _unanswered(self, questions: Mapping[str, str]) -> dict[str, str]:
        return {name: text for name, text in questions.items() if self.accepted.isdisjoint((name, fact_of(name).name))}

    def _unanswered_error(self, draft: BridgeDraft, questions: Mapping[str, str]) -> UsageError:
        self._report(questions=questions)
        values = {name: f" = {toml_value(value)}" for name in questions if (value := draft.value_of(name))}
        self._print_section("Questions", [f"{name}{values.get(name, '')}: {text}" for name, text in questions.items()])
        options = " ".join(
            dict.fromkeys(
                f"--set {name}=VALUE" if name in HIDDEN_SETTINGS else f"{fact_of(name).option} SQL"
                for name in questions
            )
        )
        return UsageError(
            f"nothing was changed, because the table leaves these questions open. Answer them in a terminal, or with "
            f"{options}. If the guesses are right, pass --accept {','.join(questions)}"
        )

    def _choose_names(self, database: Database, planner: Planner, table: Relation) -> Names:
        names = choose_names(database, planner, self._file, table, force=self.force)
        if names.unconfigured:
            print_notice(
                f"Warning: this database also has {', '.join(names.unconfigured)}, which {self._file.path} lacks. "
                "A database has one configuration, so add the bridge to that file with --config FILE"
            )
        return names

    def _report_former_sink(self, names: Names, text: str) -> None:
        if names.former_sink is None:
            return
        former_name = names.former_sink.name
        if parse_toml(text)["adopt"][names.adoption]["sink"] == former_name:
            print_notice(f'The table keeps its former sink "{former_name}", so any messages there go to this broker.')
            if (reason := names.former_sink.paused_reason) is not None:
                print_notice(
                    f"Warning: no row is sent while that sink is paused ({one_line(reason)}). "
                    f"If that reason no longer applies, run: relay resume {former_name}"
                )
        else:
            print_notice(
                f'Warning: nothing serves the table\'s former sink "{former_name}". If it still has messages, '
                "see: relay messages move --help"
            )

    def _sink_keys(self, existing: Settings) -> dict[str, Any]:
        if self.sink_name is None:
            if not self.new_sink:
                raise UsageError("expected a destination: --sidekiq URL, --kafka HOST:PORT, or --sink NAME")
            return self.new_sink
        if self.sink_name not in existing.sinks:
            raise UsageError(
                f'--sink: expected a sink ({nearest(self.sink_name, existing.sinks)}), got "{self.sink_name}"'
            )
        if any(setting.startswith(SINK_PREFIX) for setting in self.answers):
            raise UsageError(f"--set does not change a configured sink: edit [sinks.{self.sink_name}]")
        return dict(existing.sources.at("sinks", self.sink_name))

    def _install(self, database: Database, name: str, text: str) -> None:
        """Write the file and prepare the database, if the user agrees."""
        file, settings = self._file, self._file.load(text, load)
        adoption = with_auto_start(settings.adopt[name])
        is_changed = text != file.text
        schema = ['the schema "relay" of this release, as relay migrate installs it'] * needs_migration(database)
        steps = pending_steps(database, adoption) if is_changed or not self.has_consent else []
        if is_changed or (not self.has_consent and (schema or any(step.is_automatic for step in steps))):
            trigger = [
                "a trigger, where the table allows one, that keeps selected jobs from your workers"
            ] * self.migrates
            title = f'To install in the database "{database.connection().info.dbname}"'
            self._print_section(
                title, [*schema, f'the sink "{adoption.sink}", if it is new', *(step.sql for step in steps), *trigger]
            )
            if self.migrates:
                self._print_section(
                    "Before you move jobs", [*adoption.adapter.cautions(), *head_start.questions(adoption)]
                )
            if _secrets(text) - _secrets(file.text if file.exists else ""):
                print_notice(
                    f"Warning: {file.path} will contain a password. To keep it out, pass a variable: '${{NAME}}'"
                )
            if not (self.has_consent or self.dry_run):
                confirm(f"Write {file.path}, and install this?" if is_changed else "Install this?")
        if is_changed and not self.dry_run:
            file.write(text)
        if self.dry_run or not self.installs:
            return
        setup = Setup(database, settings, [adoption], print_notice, policy_adoptions=[name])
        setup.install_schema()
        setup.grant()
        if any(step.is_required for step in pending_steps(database, adoption)):
            raise OwnerNeeded(setup.remaining_steps())
        setup.add_sinks()
        setup.finish(connector(settings), is_patient=True)
        if adoption.cutover and not read_state(database, name):
            start(database, adoption, print_notice)
            faults.note_table(database, adoption)
        self._report(file=file.path, adoption=name, owner_sql=report_remaining(setup))

    def _report_preview(self, preview: Preview, questions: Mapping[str, str]) -> None:
        self._report(**asdict(preview.review))
        self._report(
            questions=questions,
            warnings=[*preview.review.warnings, *filter(None, [preview.draft.warning]), *preview.draft.notes],
            facts={fact.name: None if preview.is_unknown(fact) else preview.sql(fact) for fact in FACTS},
            broker=[{"code": finding.kind.code, "what": finding.what} for finding in preview.findings],
            records=asdict(preview.records),
        )

    def _report(self, **fields: Any) -> None:
        if self.options.as_json:
            print_json({**(self.options.document or {}), **fields})

    def _print_section(self, title: str, lines: list[str]) -> None:
        if lines:
            self._print("", title, *(f"  {line}" for line in lines))

    def _print(self, *lines: str) -> None:
        if not self.options.as_json:
            click.echo("\n".join(map(shown, lines)))


def _secrets(text: str) -> set[str]:
    """Return the values with a literal password in the database's and the sinks' sections of a file."""
    tree = parse_toml(text)
    sections = [tree.get("database"), *tree.get("sinks", {}).values()]
    return {value for value in strings_of(sections) if "${" not in value} - set(strings_of(mask_value([], sections)))
