"""`relay init --table`: drafts a bridge, shows what it will do, and installs it."""

from __future__ import annotations

import fcntl
import logging
import os
import shlex
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final, TypeVar

import click

from relay.adopt.bridge.draft import SINK_PREFIX, BridgeDraft, draft_bridge
from relay.adopt.bridge.install import OwnerNeeded, install, needs_migration, owner_script, pending_steps, table_steps
from relay.adopt.bridge.review import Review, review_bridge
from relay.adopt.libraries.table import Table
from relay.adopt.planning.plan import Planner, Relation, is_bridge
from relay.adopt.planning.toml_text import section, toml_value
from relay.basics.statements import statement
from relay.commands import Globals
from relay.commands.output import confirm, print_json, print_notice
from relay.commands.setup import print_remaining, setup_database
from relay.config.adoptions import AdoptionSettings
from relay.config.interpolation import parse_value
from relay.config.key_paths import nearest
from relay.config.load import load, load_base
from relay.config.masking import mask_value, secret_name
from relay.config.settings import BaseSettings, Settings, SinkSettings
from relay.config.sources import config_file
from relay.config.text import BadText
from relay.database.connection import Database
from relay.doctor.brokers import examine_broker
from relay.errors import ActionRequired, CheckFailed, ConfigError, UsageError
from relay.runtime.terminal import counted, cut, one_line, shown
from sinks.doctor import Backlog

T = TypeVar("T", bound=BaseSettings)

BROKER_TIMEOUT_S: Final = 10.0
LONGEST_VALUE: Final = 2000
"""The number of characters after which a value of the example is cut off."""
NEXT_STEPS: Final = """\
The bridge is set up in {file}. This command has sent nothing. Next:
  1. Stop the table's old reader, and let it finish its rows. Otherwise rows can be sent twice.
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
    answers: dict[str, Any]
    accepted: set[str]
    has_consent: bool
    shows_payload: bool
    force: bool

    def run(self) -> None:
        # Silence the logs of the broker's client library, because the findings report the same problems.
        logging.basicConfig(handlers=None if self.options.debug else [logging.NullHandler()])
        with _locked(self.file):
            self._original_contents = self._read_file()
            base = self._load("", load_base)
            if self.database_url not in (None, base.sources.copy().at("database", "url")):
                raise UsageError(f"--url differs from {base.database_origin()}, which relay run would use")
            with setup_database(self.options, base) as database:
                planner = Planner(database, base.sources)
                table = planner.table_named(self.table_name)
                settings = self._load("", load)
                if adoption := next(
                    (candidate for candidate in settings.adopt.values() if candidate.adapter.table == table), None
                ):
                    self._complete_existing(database, settings, adoption)
                else:
                    self._create(database, settings, planner, table)
        run = ["relay", "run", *(["--config", str(self.file)] if self.options.config else [])]
        self._print(*NEXT_STEPS.format(file=self.file, run=shlex.join(run)).splitlines())

    @property
    def file(self) -> Path:
        return config_file(self.options.config, os.environ)

    def _create(self, database: Database, existing: Settings, planner: Planner, table: Relation) -> None:
        name = self._choose_name(database, planner, table)
        sink = self._sink_keys(existing)
        # The draft infers states and formats from the rows, so the role must be able to read them.
        if database.query(statement("adopt/bridge/may_read"), {"schema": table[0], "table": table[1]}) != [(True,)]:
            raise OwnerNeeded(table_steps(database, table))
        draft = draft_bridge(database, table, sink, self.answers, is_new_sink=not self.sink_name)
        while self._ask_questions(draft):
            draft = draft_bridge(database, table, sink, self.answers, is_new_sink=not self.sink_name)
        unanswered = {setting: text for setting, text in draft.questions.items() if setting not in self.accepted}
        addition = draft.toml(name, table, self.sink_name)
        draft.sink = mask_value([], draft.sink)
        self._print_section(f"Configuration for {self.file}", draft.toml(name, table, self.sink_name).splitlines())
        self._report(questions=unanswered)
        try:
            settings = self._load(addition, load)
            review = self._review(database, settings, settings.adopt[name], draft.notes)
        except (ConfigError, ActionRequired) as error:
            # An unanswered question is the likely cause of the error, so report the questions if there are any.
            if not unanswered:
                raise
            print_notice(f"Warning: {error}")
            raise self._unanswered_error(draft, unanswered) from error
        if unanswered:
            raise self._unanswered_error(draft, unanswered)
        self._require_accepted(self._find_problems(settings.sinks[self.sink_name or name], review))
        self._confirm(database, settings.adopt[name], f"Write {self.file}, and install this?")
        try:
            self.file.write_bytes(self._contents_with(addition))
        except OSError as error:
            raise UsageError(f"{self.file}: cannot write the file: {error.strerror}") from error
        self._install(database, settings, settings.adopt[name])

    def _complete_existing(self, database: Database, settings: Settings, adoption: AdoptionSettings) -> None:
        """Complete a configured bridge. Nothing is inferred again, because other rows could give another result."""
        if not (isinstance(adoption.adapter, Table) and adoption.sink and is_bridge(database, adoption)):
            raise UsageError(
                f"[adopt.{adoption.name}] already reads this table, but not as a bridge to one sink: "
                "see relay docs start/bridge.md#turn-a-migration-into-a-bridge"
            )
        if conflicts := list(self._differences(settings, adoption)):
            raise UsageError(
                f"{self.file} already bridges this table with another {', '.join(conflicts)}: edit the file"
            )
        # A container that restarts must not wait for a count of the table, or for its broker.
        if not self.has_consent:
            review = self._review(database, settings, adoption, [])
            self._require_accepted(self._find_problems(settings.sinks[adoption.sink], review))
            if needs_migration(database) or any(step.is_automatic for step in pending_steps(database, adoption)):
                self._confirm(database, adoption, "Install this?")
        self._install(database, settings, adoption)

    def _differences(self, settings: Settings, adoption: AdoptionSettings) -> Iterator[str]:
        """Yield the settings for which the options contradict the file."""
        sources = settings.sources.copy()
        for setting, value in ({"sink": self.sink_name or adoption.sink} | self._sink_answers() | self.answers).items():
            section_path = (
                ("sinks", str(adoption.sink)) if setting.startswith(SINK_PREFIX) else ("adopt", adoption.name)
            )
            if sources.at(*section_path, *setting.removeprefix(SINK_PREFIX).split(".", 1)) != (
                None if value == "" else value
            ):
                yield setting

    def _sink_answers(self) -> dict[str, Any]:
        client = {f"sink.client.{option}": value for option, value in self.new_sink.get("client", {}).items()}
        return client | {f"sink.{name}": self.new_sink[name] for name in ("type", "url") if name in self.new_sink}

    def _choose_name(self, database: Database, planner: Planner, table: Relation) -> str:
        """Return a name for the adoption and its sink. Raises `UsageError` if the table must not get a new bridge."""
        qualified_name = ".".join(table)
        if library := planner.library_of(table):
            raise UsageError(
                f"{qualified_name} belongs to a job library, which has its own adapter: relay adopt plan {library}"
            )
        used_names, previous_name = [], None
        with suppress(ActionRequired):  # The schema need not exist yet.
            ((used_names, previous_name),) = database.query(statement("adopt/bridge/known"), {"table": qualified_name})
        if previous_name and not self.force:
            raise UsageError(
                f"a relay has read {qualified_name} with [adopt.{previous_name}], which {self.file} lacks. "
                "Use that configuration, "
                f"because a new draft could differ. To start again, run: "
                f"relay adopt forget {shlex.quote(qualified_name)}"
            )
        if unconfigured_names := [name for name in used_names if planner.free_name(name) == name != previous_name]:
            print_notice(
                f"Warning: this database also has {', '.join(unconfigured_names)}, which {self.file} lacks. "
                "A database has one "
                "configuration, so add the bridge to that file with --config FILE"
            )
        # The relays of another configuration would deliver a sink of the same name to their own broker.
        return previous_name or planner.free_name(qualified_name.removeprefix("public.").replace(".", "-"), used_names)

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

    def _ask_questions(self, draft: BridgeDraft) -> bool:
        """Ask the open questions on a terminal. Returns True after an answer that changes the draft."""
        for setting, question in draft.questions.items():
            if setting in self.accepted or self.has_consent or not sys.stdin.isatty():
                continue
            print_notice(f"\n{question}\n  {setting} = {toml_value(draft.value_of(setting))}")
            if not click.confirm("Keep this setting?", default=None, err=True):
                answer = click.prompt(f'Enter a value as in relay.toml, or "" for none. {setting}', err=True)
                self.answers[setting] = parse_answer(setting, answer.strip())
                return True
            self.accepted.add(setting)
        return False

    def _unanswered_error(self, draft: BridgeDraft, questions: dict[str, str]) -> UsageError:
        lines = [f"{name} = {toml_value(draft.value_of(name))}: {text}" for name, text in questions.items()]
        self._print_section("Questions", lines)
        return UsageError(
            f"nothing was changed, because a wrong guess could lose data. Confirm with --accept {','.join(questions)}, "
            f"or correct with {' '.join(f'--set {setting}=VALUE' for setting in questions)}"
        )

    def _review(self, database: Database, settings: Settings, adoption: AdoptionSettings, notes: list[str]) -> Review:
        review = review_bridge(database, adoption, settings.sinks[str(adoption.sink)], payload=self.shows_payload)
        review.warnings += notes
        self._report(**asdict(review))
        fields = [f"{name}: {cut(str(value), LONGEST_VALUE)}" for name, value in review.example.items() if name != "id"]
        title = f"Row {review.example['id']}, as the consumer receives it" if fields else "Example"
        self._print_section(title, fields or ["There is no row to show. Run this command again when there is one."])
        outcome = "is deleted" if review.done == "delete" else f"stays in the table, and gets {toml_value(review.done)}"
        scheduled_text = f", and {review.scheduled:,} more when they are due" if review.scheduled else ""
        skipped_text = (
            f"It leaves the other rows alone, including {review.failed:,} failed and {review.running:,} running."
        )
        if review.running and adoption.adapter.options.key:
            scheduled_text += ". Rows behind a running row of their key wait for it"
        self._print_section(
            "What relay run will do",
            [
                f"It sends {counted(review.due, 'row')} at first{scheduled_text}.",
                skipped_text,
                *([f"The sampled rows go to: {', '.join(review.destinations)}"] if review.destinations else []),
                f"Once the relay has taken a row, the row {outcome}.",
                f"Columns that do not arrive as they are: {', '.join(review.unsent_columns) or 'none'}",
            ],
        )
        self._print_section(
            "Check (to correct a setting, use --set NAME=VALUE, or edit the file later)", review.warnings
        )
        return review

    def _find_problems(self, sink: SinkSettings, review: Review) -> dict[str, str]:
        """Check the broker and the review. Return the problems that affect delivery, keyed by their --accept code."""
        findings = examine_broker(sink, Backlog(messages=1, destinations=(*review.destinations,)), BROKER_TIMEOUT_S)
        texts = {finding: f"{finding.what}. {finding.kind.fix}" for finding in findings}
        self._report(broker=[{"code": finding.kind.code, "what": finding.what} for finding in findings])
        self._print_section("Broker", [f"{finding.kind.level}: {text}" for finding, text in texts.items()] or ["ok"])
        problems = {finding.kind.code: finding.what for finding in findings if finding.kind.level == "problem"}
        if review.dropped_headers:
            problems["dropped_headers"] = f"consumers would not receive {', '.join(review.dropped_headers)}"
        if review.refused:
            problems["refused_rows"] = f"some rows cannot be sent: {'; '.join(review.refused)}"
        return problems

    def _require_accepted(self, problems: dict[str, str]) -> None:
        if lines := [
            f"{text} (to go on: --accept {code})" for code, text in problems.items() if code not in self.accepted
        ]:
            raise CheckFailed("\n".join(map(one_line, ["nothing was changed", *lines])))

    def _confirm(self, database: Database, adoption: AdoptionSettings, question: str) -> None:
        schema = ['the schema "relay" of this release, as relay migrate installs it'] * needs_migration(database)
        steps = [step.sql for step in pending_steps(database, adoption)]
        title = f'To install in the database "{database.connection().info.dbname}"'
        self._print_section(title, [*schema, f'the sink "{adoption.sink}", if it is new', *steps])
        if not self.has_consent:
            confirm(question)

    def _install(self, database: Database, settings: Settings, adoption: AdoptionSettings) -> None:
        remaining_steps = install(database, settings, [adoption], print_notice)
        print_remaining(remaining_steps)
        self._report(file=self.file, adoption=adoption.name, owner_sql=owner_script(remaining_steps))

    def _read_file(self) -> bytes:
        if self.file.exists() and not self.force:
            load_base(self.file, os.environ)  # This raises a helpful error if the file is unreadable.
            return self.file.read_bytes()
        if not (self.database_url or os.environ.get("RELAY_DATABASE_URL")):
            raise UsageError("expected the database's URL in --url or RELAY_DATABASE_URL")
        return section("database", {"url": self.database_url}).encode() if self.database_url else b""

    def _contents_with(self, addition: str) -> bytes:
        return b"\n".join(filter(None, [self._original_contents, addition.encode()]))

    def _load(self, addition: str, loader: Callable[[Path, Any], T]) -> T:
        """Load the configuration as it would be with `addition`, without changing its file."""
        if not addition and self.file.exists() and not self.force:
            return loader(self.file, os.environ)
        try:
            # The file's own folder may be the only one that a container can write to.
            with NamedTemporaryFile(dir=self.file.parent, prefix=".relay-draft-") as draft:
                draft.write(self._contents_with(addition))
                draft.flush()
                try:
                    settings = loader(Path(draft.name), os.environ)
                except ConfigError as error:
                    raise ConfigError([text.replace(draft.name, "the draft") for text in error.problems]) from error
        except OSError as error:
            raise UsageError(f"{self.file}: cannot write to its folder: {error.strerror}") from error
        settings.sources.file = str(self.file)
        return settings

    def _report(self, **fields: Any) -> None:
        if self.options.as_json:
            print_json({**(self.options.document or {}), **fields})

    def _print_section(self, title: str, lines: list[str]) -> None:
        if lines:
            self._print(f"{title}:", *(f"  {line}".rstrip() for line in lines), "")

    def _print(self, *lines: str) -> None:
        if not self.options.as_json:
            click.echo("\n".join(map(shown, lines)))


def parse_answer(setting: str, text: str) -> Any:
    """Return the value of a setting, which the user writes as TOML or as plain text."""
    try:
        value = parse_value(text)
    except BadText as error:
        raise UsageError(f"{setting}: {error}") from error
    if setting in ("waiting", "running", "failed", "empty", "order", "left_behind") and value != "":
        return value if isinstance(value, list | dict) else [parse_value(part.strip()) for part in text.split(",")]
    # A password may look like a number.
    return text if secret_name(setting) and not isinstance(value, str) else value


@contextmanager
def _locked(file: Path) -> Iterator[None]:
    """Lock the file's folder, so that only one of the containers that share a volume drafts the bridge."""
    try:
        folder = os.open(file.parent, os.O_RDONLY)
    except OSError as error:
        raise UsageError(f"{file}: cannot open its folder: {error.strerror}") from error
    try:
        with suppress(OSError):  # Some network file systems cannot lock a folder.
            fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)
