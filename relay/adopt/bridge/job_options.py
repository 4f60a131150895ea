"""Finds the options of Sidekiq jobs that a bridge leaves open: the queue, the retries, and Active Job."""

from collections.abc import Sequence
from importlib.resources import files
from typing import Final

from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.jobs import Parsed
from relay.adopt.libraries.custom_table.trials.trial import as_sql, check_sql
from relay.adopt.libraries.sql_text import names_in
from relay.config.job_options import DEFAULT_LINES, options_of_columns, options_of_headers, options_of_sink

ENQUEUER: Final = "OutboxEnqueuer"
"""The class that `enqueuer_source` defines."""
CLASS_DECIDES: Final = "options = class"
_EXAMPLES: Final = {"queue": "queue = 'default'", "retry": "retry = true", "active_job": "active_job = false"}
_MEANINGS: Final = {"queue": "its queue", "retry": "its retries", "active_job": "whether it uses Active Job"}
_JOB_FIELDS: Final = {"queue": ("queue", "queue_name"), "retry": ("retry",)}
"""The fields in which a whole job has an option."""


def enqueuer_source() -> str:
    """Return the Ruby source of the job that leaves the options to a row's class."""
    return files("sinks.redis").joinpath("sidekiq_enqueuer.rb").read_text("utf-8")


def forget_inferred_limit(draft: BridgeDraft) -> None:
    """Remove a limit from an index or from failed rows. It is the poller's limit for sending, and not for a job."""
    if draft.sink["type"] == "sidekiq" and not draft.columns_in(draft.keys.get("max_attempts")):
        draft.remove("max_attempts")


def open_options(draft: BridgeDraft) -> dict[str, str]:
    """Return each option that some job could lack, with an example of the answer. The draft's SQL must be valid."""
    keys = draft.keys
    in_headers = options_of_headers(keys)
    in_columns = options_of_columns(keys)
    stated_options = options_of_sink(draft.sink)
    stated_options |= {option for option in in_headers if _is_in_every_job(draft, option)}
    if "queue" in in_columns and _has_value_in_every_row(draft, "queue"):
        stated_options.add("queue")
    if "retry" in in_columns and _has_limit_in_every_row(draft):
        stated_options.add("retry")
    answers = {option: example for option, example in _EXAMPLES.items() if option not in stated_options}
    for option, setting in (("queue", "queue"), ("retry", "max_attempts")):
        if option in answers and (option in in_headers or draft.columns_in(keys.get(setting))):
            answers[option] = f"default_{answers[option]}"
    return answers


def options_question(draft: BridgeDraft, answers: dict[str, str]) -> str:
    """Return the question about the result of `open_options`."""
    *first_meanings, last_meaning = (_MEANINGS[option] for option in answers)
    meanings = " and ".join(filter(None, [", ".join(first_meanings), last_meaning]))
    example = ", ".join(answers.values())
    if "default_" in example:
        example += " (a default is for the rows without a value of their own)"
    question = f"The relay cannot see the options of a class, so it needs to know {meanings}."
    # A job with its queue has been through its class, and so has an Active Job, whose body is the whole column.
    if draft.has_whole_jobs and ("queue" not in answers or isinstance(draft.keys.get("body"), str)):
        return f"{question} The answer has the form: {example}"
    answer = f"attributes = null, {CLASS_DECIDES}" if draft.has_whole_jobs else CLASS_DECIDES
    return (
        f"{question} If your poller calls perform_async or perform_later, and sets no option, the answer is: {answer}. "
        f"Otherwise it has the form: {example}"
    )


def shared_sink_advice(sink: str, options: Sequence[str]) -> str:
    lines = "".join(f"\n{DEFAULT_LINES[option]}" for option in options)
    return (
        "the relay cannot see the options of a class, and other messages may use this sink. State them in "
        f"[sinks.{sink}]. These lines give Sidekiq's defaults:{lines}"
    )


def _is_in_every_job(draft: BridgeDraft, option: str) -> bool:
    column = draft.column_of("body")
    if option not in _JOB_FIELDS or not draft.has_whole_jobs or draft.is_as_in_file("headers"):
        return True
    if column is None or column not in draft.columns_in(draft.keys["headers"]):
        return True
    values = (content.value for content in draft.sample.contents(column) if isinstance(content, Parsed))
    jobs = [value for value in values if isinstance(value, dict)]
    return bool(jobs) and all(any(job.get(field) is not None for field in _JOB_FIELDS[option]) for job in jobs)


def _has_value_in_every_row(draft: BridgeDraft, setting: str) -> bool:
    if draft.is_as_in_file(setting):
        return True
    value = draft.keys[setting]
    if "coalesce" in names_in(draft.sql_of(value)):
        return True
    # A field of a JSON document can be missing, even if its column cannot be null.
    return "->" not in draft.sql_of(value) and all(column.not_null for column in draft.columns_in(value))


def _has_limit_in_every_row(draft: BridgeDraft) -> bool:
    if draft.is_as_in_file("max_attempts"):
        return True
    if not _has_value_in_every_row(draft, "max_attempts"):
        return False
    limit = as_sql(draft.sql_of(draft.keys["max_attempts"]))
    return draft.trial.any_row(check_sql("is_no_limit", value=limit)) is not True
