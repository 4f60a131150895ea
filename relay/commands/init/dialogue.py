"""Asks the user at a terminal to confirm or replace each fact of a bridge."""

import re
import select
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from typing import Final, NamedTuple

import click

from relay.adopt.bridge.answers.rows import confirm_rows
from relay.adopt.bridge.answers.settings import parse_setting
from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.examination import Examination, Inspector, is_refusal_of_done
from relay.adopt.bridge.facts import DONE, FACTS, HIDDEN_SETTINGS, MESSAGE, ROWS, Fact
from relay.adopt.bridge.job_options import options_question
from relay.adopt.bridge.proposal import TableProposal
from relay.adopt.bridge.request import Request
from relay.commands.init.console import fitted, indented
from relay.commands.init.screens import Screens
from relay.errors import ActionRequired, RelayError

INTRODUCTION: Final = 'Compare three facts with your poller. Each prompt takes SQL, "back", or --set NAME=VALUE.'
YES_OR_NO: Final = ("y", "yes", "n", "no")
PASTE_S: Final = 0.05
"""Lines that arrive within this many seconds of each other were pasted together, and form one answer."""
REQUESTS: Final = {
    "rows": "your poller's condition, as in: sent_at is null order by id",
    "done": "your poller's change, as in: status = 'sent', sent_at = now(); or: delete",
    "message": "the parts that differ, as in: kind = 'orders', key = id",
    "kafka": "the parts that differ, as in: topic = 'orders', key = id",
    "sidekiq": "the parts that differ, as in: class = 'MailJob', retry = false; or, for whole jobs: job = payload",
}
"""What to enter, by the name of the fact, or by the type of the sink for the message."""
YES: Final = ("y", "yes")
ZONE_REQUEST: Final = "Enter the zone, such as UTC or Europe/Oslo"
ZONE_REMINDER: Final = f"This question needs the name of a zone. {ZONE_REQUEST}"
ACTIVE_JOB_QUESTION: Final = (
    "Are the classes Active Job classes (subclasses of ApplicationJob), and not plain Sidekiq jobs?"
)
SILENT_PROBLEMS: Final = ("fixed_time", "repeated_rows", "binary_key", "binary_headers")
"""The problems that cause no error later. The user accepts them by name, because a yes may be only a habit."""
_ZONE_NAME: Final = re.compile(r"[\w/+:-]+")


class Question(NamedTuple):
    text: str
    agreement: tuple[str, ...] = YES
    """The answers that keep the proposal. There are none if the user must state something."""
    reminder: str | None = None
    """The reply to a yes or a no, if neither is an answer."""


class WentBack(Exception):
    """The user has entered "back" at the last prompt. `Dialogue.run` then asks about the message again."""


class Dialogue:
    """The questions for one bridge."""

    def __init__(self, proposal: TableProposal, request: Request, inspector: Inspector) -> None:
        self._request = request
        self._inspector = inspector
        is_done_open = "done" not in proposal.draft.answered
        self._examination = self._examine(proposal, None, may_forget_done=is_done_open)
        self._confirmed: dict[Fact, str | None] = {}
        """The SQL of each fact as the user confirmed it. A fact that a later answer changes is asked again."""
        self._agreed: set[Question] = set()
        self._screens: dict[Fact, list[str]] = {}
        """The lines that were last shown for each fact."""
        self._current_fact: Fact | None = None
        given_facts = [fact for fact in FACTS if fact in request.facts or fact.name in request.accepted]
        self._given_sql = {fact: self._sql(fact) for fact in given_facts}
        """The SQL of each fact from an option, until the fact has been shown."""
        if sys.stdout.isatty():
            with suppress(ImportError):
                import_module("readline")  # The arrow keys then bring back an answer to correct.
        _print(INTRODUCTION)

    def run(self) -> Examination:
        """Return the confirmed examination. A fact from an option is asked only if something about it is open."""
        while fact := next((fact for fact in FACTS if not self._is_confirmed(fact)), None):
            if fact is MESSAGE:
                self._examination = self._examination.following_samples()
            self._show(fact)
            sql = self._sql(fact)
            is_given = sql is not None and self._given_sql.pop(fact, None) == sql
            if is_given and not (self._open_questions(fact) or self._lacks_job_type(fact)):
                self._confirmed[fact] = sql
            else:
                self._ask(fact)
        self._show_changed_settings()
        return self._examination

    def _show_changed_settings(self) -> None:
        """Print the settings that a later answer has added to a fact without changing its SQL, such as a time zone."""
        for fact, shown_lines in self._screens.items():
            lines = [line for line in Screens(self._examination).setting_lines(fact) if line not in shown_lines]
            if lines:
                _print("", fact.title, *indented(lines))
                shown_lines.extend(lines)

    def ask_for_consent(self, question: str) -> None:
        """Return if the user agrees to the last question. Raises `click.Abort` or `WentBack` otherwise."""
        while (answer := _read(f"{question} Enter y, n or back").lower()) not in (*YES_OR_NO, "back"):
            pass
        if answer == "back":
            self._go_back_to(MESSAGE)
            raise WentBack
        if answer not in YES:
            raise click.Abort

    def _go_back_to(self, fact: Fact) -> None:
        self._confirmed.pop(fact, None)
        self._screens = {}
        self._current_fact = None

    def _sql(self, fact: Fact) -> str | None:
        return Screens(self._examination).sql(fact)

    def _is_confirmed(self, fact: Fact) -> bool:
        return fact in self._confirmed and self._confirmed[fact] == self._sql(fact) and not self._open_questions(fact)

    def _lacks_job_type(self, fact: Fact) -> bool:
        return fact is MESSAGE and self._examination.may_be_active_job

    def _show(self, fact: Fact) -> None:
        """Print a fact, or only what has changed since it was last shown."""
        notes = self._examination.draft.notes if fact is ROWS else []
        lines = [*Screens(self._examination).lines(fact), *notes]
        former_blocks = _blocks(self._screens.get(fact, []))
        changed_lines = [line for block in _blocks(lines) if block not in former_blocks for line in block]
        if fact is self._current_fact:
            _print(*indented(changed_lines or ["Accepted. That changes nothing in the lines above."]))
        else:
            remark = " (your answer affects this)" if fact in self._confirmed else ""
            _print("", fact.title + remark, *indented(changed_lines))
        self._screens[fact] = lines
        self._current_fact = fact

    def _open_questions(self, fact: Fact) -> list[Question]:
        return [question for question in self._questions(fact) if question not in self._agreed]

    def _questions(self, fact: Fact) -> Iterator[Question]:
        """Yield the questions that are answered one by one before a fact is confirmed."""
        examination = self._examination
        request = self._request
        # The only guess about a sent row is that it is deleted, which `_confirmation` asks about.
        guesses = {} if fact is DONE else request.unanswered(examination.guesses(fact))
        doubts = request.unanswered({name: doubt.text for name, doubt in examination.doubts(fact).items()})
        if zone_question := doubts.pop("time_zone", None):
            yield Question(f"{zone_question} {ZONE_REQUEST}", (), ZONE_REMINDER)
        for name, texts in guesses.items():
            value = examination.draft.value_of(name)
            proposal = f" The proposal is: --set {name}={value}." if name in HIDDEN_SETTINGS else ""
            for text in texts.split(BridgeDraft.question_separator):
                yield Question(f"{_without_advice(text)}{proposal} Enter y, or a correction")
        yield from (Question(text.replace("? ", "? If so, enter y. ", 1)) for text in doubts.values())
        if fact is MESSAGE and examination.open_options:
            question = options_question(examination.draft, examination.open_options)
            yield Question(question, (), f"This question has no proposal to confirm. {question}")
        for code, text in request.unaccepted(examination.problems(fact)).items():
            agreement = (code,) if code in SILENT_PROBLEMS else YES
            yield Question(f"Problem: {text}. Enter a correction, or {agreement[0]} to go on anyway", agreement)

    def _confirmation(self, fact: Fact) -> Question:
        if fact is DONE and self._sql(fact) == "delete":
            change = REQUESTS["done"].removesuffix("; or: delete")
            return Question(
                f"Deleted rows are gone for good. If your poller deletes them, enter delete. Or enter {change}",
                ("delete",),
            )
        return Question(f"Is this right? Enter y, or {self._wanted(fact)}")

    def _wanted(self, fact: Fact) -> str:
        return REQUESTS.get(self._examination.sink.type if fact is MESSAGE else fact.name, REQUESTS[fact.name])

    def _ask(self, fact: Fact) -> None:
        """Ask until the fact is confirmed, the proposal has changed, or the user goes back."""
        if self._examination.is_unknown(fact):
            self._is_agreed(fact, None)
            return
        for question in self._open_questions(fact):
            if not self._is_agreed(fact, question):
                return
            self._agreed.add(question)
        if not self._is_agreed(fact, self._confirmation(fact)):
            return
        if fact is ROWS:
            confirm_rows(self._examination.draft)
        elif self._lacks_job_type(fact):
            self._apply(fact, "active_job = true" if _agrees(ACTIVE_JOB_QUESTION) else "active_job = false")
            self._show(fact)
        self._confirmed[fact] = self._sql(fact)

    def _is_agreed(self, fact: Fact, question: Question | None) -> bool:
        """Read answers until one agrees, changes the proposal, or goes back. Without a question, none can agree."""
        request = f"Enter {self._wanted(fact)}"
        prompt = question.text if question else request
        asks_for_zone = question is not None and question.reminder == ZONE_REMINDER
        while True:
            answer = _read(prompt)
            word = answer.lower()
            if question and word in question.agreement:
                return True
            if word == "back":
                self._go_back_to(DONE if fact is MESSAGE else ROWS)
                return False
            if word in (*YES_OR_NO, ""):
                if question and question.reminder:
                    prompt = question.reminder
                elif word.startswith("n"):
                    prompt = request
                continue
            if asks_for_zone and (zone := _ZONE_NAME.fullmatch(answer.strip("'\""))):
                answer = f"--set time_zone={zone[0]}"
            try:
                self._apply(fact, answer)
            except RelayError as error:
                _print(*f"That did not work, and changed nothing: {error}".splitlines())
                if asks_for_zone:
                    prompt = ZONE_REMINDER
            else:
                return False

    def _apply(self, fact: Fact, answer: str) -> None:
        proposal = self._examination.proposal
        if answer.startswith("--set"):
            options = re.split(r"(?:^|\s+)--set[\s=]*", answer)[1:]
            texts = (option[1:-1] if option[:1] + option[-1:] in ("''", '""') else option for option in options)
            proposal = proposal.with_settings(dict(map(parse_setting, texts)))
        else:
            proposal = proposal.with_fact(fact, answer)
        self._examination = self._examine(proposal, self._examination, may_forget_done=fact is ROWS)
        # The user has typed the word, so there is nothing left to confirm.
        if fact is DONE and not answer.startswith("--set") and self._sql(fact) == "delete":
            self._confirmed[fact] = "delete"

    def _examine(self, proposal: TableProposal, previous: Examination | None, *, may_forget_done: bool) -> Examination:
        """Examine a proposal. With `may_forget_done`, a `done` that does not fit becomes the next question."""
        try:
            return Examination(proposal, self._inspector, previous)
        except ActionRequired as error:
            if not (may_forget_done and is_refusal_of_done(error)):
                raise
        proposal.draft.forget_done()
        return Examination(proposal, self._inspector, previous)


def _blocks(lines: Sequence[str]) -> list[list[str]]:
    """Group each line with the indented lines below it."""
    blocks: list[list[str]] = []
    for line in lines:
        if line.startswith(" "):
            blocks[-1].append(line)
        else:
            blocks.append([line])
    return blocks


def _without_advice(question: str) -> str:
    """Remove the advice after a question. It is about settings, which the user can answer without."""
    return question[: question.rfind("?") + 1] or question


def _print(*lines: str) -> None:
    click.echo(fitted(lines, sys.stderr), err=True)


def _agrees(question: str) -> bool:
    while (answer := _read(f"{question} Enter y or n").lower()) not in YES_OR_NO:
        pass
    return answer.startswith("y")


def _read(question: str) -> str:
    _print(question)
    # With readline, only `input` may write the prompt. It uses standard output, which may be a pipe for JSON.
    click.echo("" if sys.stdout.isatty() else "> ", nl=False, err=True)
    try:
        answer = input("> " if sys.stdout.isatty() else "")
        while answer.strip().lower() not in YES_OR_NO and select.select([sys.stdin], [], [], PASTE_S)[0]:
            answer += "\n" + input()
        return answer.strip()
    except EOFError:
        raise click.Abort from None
