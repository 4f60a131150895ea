"""Asks the user at a terminal to confirm or replace each fact of a bridge."""

from __future__ import annotations

import re
import select
import sys
from collections.abc import Callable, Collection
from contextlib import suppress
from importlib import import_module
from typing import Final

import click

from relay.adopt.bridge.answers import confirm_rows, parse_setting
from relay.adopt.bridge.draft import BridgeDraft
from relay.commands.init.screens import DONE, FACTS, HIDDEN_SETTINGS, MESSAGE, ROWS, Fact, Preview, fact_of
from relay.commands.output import print_notice
from relay.errors import ActionRequired, RelayError
from relay.runtime.terminal import shown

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


class Dialogue:
    """The questions for one bridge.

    Args:
        check: returns the preview of a draft, or raises `RelayError`.
        accepted: the facts, settings and problems that options have confirmed.
    """

    def __init__(self, draft: BridgeDraft, check: Callable[[BridgeDraft], Preview], accepted: Collection[str]) -> None:
        self._check, self._accepted = check, accepted
        self._preview = check(draft) if "done" in draft.answered else self._check_or_forget_done(draft)
        self._confirmed: dict[Fact, str] = {}
        """The SQL of each fact as the user confirmed it. A fact that a later answer changes is asked again."""
        self._shown_advice: set[str] = set()

    def run(self, given_facts: Collection[Fact]) -> Preview:
        """Return the confirmed preview. `given_facts` come from options, and are asked only if something is open."""
        if sys.stdout.isatty():
            with suppress(ImportError):
                import_module("readline")  # The arrow keys then bring back an answer to correct.
        print_notice(INTRODUCTION)
        given_sql = {fact: self._preview.sql(fact) for fact in given_facts}
        while fact := next((fact for fact in FACTS if self._confirmed.get(fact) != self._preview.sql(fact)), None):
            questions, sql = self._questions(fact), self._preview.sql(fact)
            lines = [line for line in self._preview.lines(fact) if line not in self._shown_advice]
            self._shown_advice.update(line for line in lines if line.startswith("Advice: "))
            notes = self._preview.draft.notes if fact is ROWS else []
            print_notice("\n  ".join(["\n" + fact.title, *map(shown, [*lines, *notes, *questions])]))
            if given_sql.pop(fact, None) == sql and not (questions or self._problems(fact) or self._lacks_answer(fact)):
                self._confirmed[fact] = sql
            else:
                self._ask(fact)
        return self._preview

    def _questions(self, fact: Fact) -> list[str]:
        if self._preview.is_unknown(fact):
            return []
        return [
            # The advice after a question is about settings, which the user can answer without.
            f"{text} The proposal is: --set {name}={self._preview.draft.value_of(name)}"
            if name in HIDDEN_SETTINGS
            else text[: text.rfind("?") + 1]
            for name, text in self._preview.questions.items()
            if fact_of(name) is fact and name not in self._accepted
        ]

    def _problems(self, fact: Fact) -> list[str]:
        problems = self._preview.problems if fact is MESSAGE else {}
        return [text for code, text in problems.items() if code not in self._accepted]

    def _lacks_answer(self, fact: Fact) -> bool:
        return self._preview.is_unknown(fact) or (fact is MESSAGE and self._preview.may_be_active_job)

    def _ask(self, fact: Fact) -> None:
        """Read answers until one confirms the fact, changes the draft, or goes back."""
        is_unknown, sink_type = self._preview.is_unknown(fact), self._preview.draft.sink["type"]
        request = REQUESTS.get(sink_type if fact is MESSAGE else fact.name, REQUESTS[fact.name])
        prompt = f"Enter {request}" if is_unknown else f"Is this right? Enter y, or {request}"
        while True:
            answer = _read(prompt)
            try:
                if answer.lower() == "back":
                    self._confirmed.pop(DONE if fact is MESSAGE else ROWS, None)
                    return
                if answer.lower() not in (*YES_OR_NO, ""):
                    self._apply(fact, answer)
                    return
                if answer.lower().startswith("y") and not is_unknown and self._confirm(fact):
                    return
                prompt = f"Enter {request}"
            except RelayError as error:
                print_notice(f"That did not work, and changed nothing: {error}")

    def _confirm(self, fact: Fact) -> bool:
        """Ask the questions that a plain yes must not answer. Returns False if the user wants to correct something."""
        if not all(_agrees(f"Problem: {text}. Go on anyway?") for text in self._problems(fact)):
            return False
        self._confirmed[fact] = self._preview.sql(fact)
        if fact is MESSAGE and self._preview.may_be_active_job:
            if _agrees(
                "Are the classes Active Job classes (subclasses of ApplicationJob), and not plain Sidekiq jobs?"
            ):
                self._apply(fact, "active_job = true")
        elif fact is ROWS:
            confirm_rows(self._preview.draft)
        return True

    def _apply(self, fact: Fact, answer: str) -> None:
        with self._preview.draft.revised() as draft:
            if answer.startswith("--set"):
                for option in re.split(r"(?:^|\s+)--set[\s=]*", answer)[1:]:
                    draft.answer(*parse_setting(option[1:-1] if option[:1] + option[-1:] in ("''", '""') else option))
            else:
                fact.answer(draft, answer)
        self._preview = self._check_or_forget_done(draft) if fact is ROWS else self._check(draft)

    def _check_or_forget_done(self, draft: BridgeDraft) -> Preview:
        """Check a draft. If only its `done` does not fit, make that an open question, because it is asked next."""
        try:
            return self._check(draft)
        except ActionRequired as error:
            if not str(error).startswith("done:"):
                raise
        draft.forget_done()
        return self._check(draft)


def _agrees(question: str) -> bool:
    while (answer := _read(f"{question} Enter y or n").lower()) not in YES_OR_NO:
        pass
    return answer.startswith("y")


def _read(question: str) -> str:
    print_notice(shown(question))
    # With readline, only `input` may write the prompt. It uses standard output, which may be a pipe for JSON.
    click.echo("" if sys.stdout.isatty() else "> ", nl=False, err=True)
    try:
        answer = input("> " if sys.stdout.isatty() else "")
        while answer.strip().lower() not in YES_OR_NO and select.select([sys.stdin], [], [], PASTE_S)[0]:
            answer += "\n" + input()
        return answer.strip()
    except EOFError:
        raise click.Abort from None
