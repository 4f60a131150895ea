"""Confirms a bridge without a terminal: prints its facts, and fails if a question or a problem remains."""

from collections.abc import Mapping
from dataclasses import asdict

from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.examination import Examination, Inspector
from relay.adopt.bridge.facts import FACTS, HIDDEN_SETTINGS, ROWS, fact_of
from relay.adopt.bridge.job_options import options_question
from relay.adopt.bridge.proposal import TableProposal
from relay.adopt.bridge.request import Request
from relay.adopt.planning.toml_text import toml_value
from relay.commands.init.console import Console
from relay.commands.init.screens import Screens
from relay.commands.output import print_notice
from relay.errors import ActionRequired, CheckFailed, ConfigError, UsageError
from relay.runtime.terminal import one_line

OPTIONS = "options"
"""The question about the options of Sidekiq jobs. It has no guess that --accept could confirm."""
ACTIVE_JOB_NOTE = "Active Job classes fail in Sidekiq unless you pass --send 'active_job = true'."


def confirm_by_options(
    proposal: TableProposal, request: Request, inspector: Inspector, console: Console
) -> Examination:
    """Return the examination of a proposal that may be installed."""
    try:
        examination = Examination(proposal, inspector).following_samples()
    except (ConfigError, ActionRequired) as error:
        # An unanswered question is the likely cause of the error, so report the questions if there are any.
        if request.facts or not proposal.draft.guesses:
            raise
        print_notice(f"Warning: {error}")
        raise _unanswered_error(proposal.draft, _on_single_lines(proposal.draft.guesses), console) from error
    screens = Screens(examination)
    draft = examination.draft
    doubts = {name: doubt for fact in FACTS for name, doubt in examination.doubts(fact).items()}
    guesses = {name: text for fact in FACTS for name, text in examination.guesses(fact).items()}
    blocking_doubts = {name: doubt.text for name, doubt in doubts.items() if doubt.stops_script}
    questions = request.unanswered(_on_single_lines(guesses) | blocking_doubts)
    notes = [
        *draft.notes,
        *(doubt.text for name, doubt in doubts.items() if name not in (*questions, *request.accepted)),
        *([ACTIVE_JOB_NOTE] if examination.may_be_active_job else []),
    ]
    if examination.open_options:
        questions[OPTIONS] = options_question(draft, examination.open_options)
    report(examination, questions, notes, console)
    for fact in FACTS:
        console.print_section(fact.title, screens.lines(fact))
    accepted_problems = [
        f"Accepted: {text}" for code, text in _problems(examination).items() if code in request.accepted
    ]
    console.print_section("Check", [*notes, *accepted_problems, *screens.closing_lines()])
    if draft.lacks_done:
        raise UsageError("nothing was changed, because a sent row would still meet this condition: pass --done too")
    if questions:
        raise _unanswered_error(draft, questions, console)
    if examination.is_unknown(ROWS):
        raise UsageError("expected the states of a waiting row: pass your poller's condition with --where")
    refuse(request.unaccepted(_problems(examination)))
    return examination


def report(examination: Examination, questions: Mapping[str, str], notes: list[str], console: Console) -> None:
    """Add the examination to the JSON document."""
    screens = Screens(examination)
    warnings = [text for fact in FACTS for text in examination.warnings(fact)]
    console.report(**asdict(examination.review), **asdict(examination.counts))
    console.report(
        questions=questions,
        problems=_problems(examination),
        warnings=[*warnings, *examination.final_warnings, *notes],
        facts={fact.name: screens.sql(fact) for fact in FACTS},
        broker=[{"code": finding.kind.code, "what": finding.what} for finding in examination.findings],
        records=asdict(examination.records),
        missing_grants=examination.missing_grants,
        enqueuer=screens.enqueuer,
    )


def refuse(problems: Mapping[str, str]) -> None:
    """Raise `CheckFailed` if there are problems."""
    if lines := [f"{text} (to go on: --accept {code})" for code, text in problems.items()]:
        raise CheckFailed("\n".join(map(one_line, ["nothing was changed", *lines])))


def _problems(examination: Examination) -> dict[str, str]:
    return {code: text for fact in FACTS for code, text in examination.problems(fact).items()}


def _on_single_lines(questions: Mapping[str, str]) -> dict[str, str]:
    return {name: text.replace(BridgeDraft.question_separator, " ") for name, text in questions.items()}


def _unanswered_error(draft: BridgeDraft, questions: Mapping[str, str], console: Console) -> UsageError:
    console.report(questions=questions)
    # A doubt says by itself what accepting it means, which need not be the setting's value.
    guessed_names = questions.keys() - draft.doubts
    values = {name: f" = {toml_value(value)}" for name in guessed_names if (value := draft.value_of(name))}
    console.print_section("Questions", [f"{name}{values.get(name, '')}: {text}" for name, text in questions.items()])
    options = (
        f"--set {name}=VALUE" if name in HIDDEN_SETTINGS else f"{fact_of(name).option} SQL" for name in questions
    )
    guesses = ",".join(name for name in questions if name != OPTIONS)
    acceptance = f". If the guesses are right, pass --accept {guesses}" if guesses else ""
    return UsageError(
        "nothing was changed, because the table leaves these questions open. Answer them in a terminal, or with "
        f"{' '.join(dict.fromkeys(options))}{acceptance}"
    )
