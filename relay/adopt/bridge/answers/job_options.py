"""The answers about Sidekiq's options: the default queue, the retries, Active Job, or that a class decides."""

from collections.abc import Set
from typing import Final

from relay.adopt.bridge.answers.expressions import checked_type
from relay.adopt.bridge.draft import BridgeDraft
from relay.adopt.bridge.job_options import CLASS_DECIDES, ENQUEUER
from relay.adopt.bridge.poller_sql import constant
from relay.adopt.libraries.custom_table.checks import NUMBERS
from relay.adopt.planning.drafts.draft import sql
from relay.errors import UsageError

OPTION_PARTS: Final = ("retry", "active_job", "default_queue", "default_retry", "options")
DEFAULT_QUEUE_START: Final = "{header.queue:"


def refuse_contradiction(parts: Set[str]) -> None:
    """Raise `UsageError` if one answer both leaves the options to the class, and states one that it would decide."""
    stated_parts = sorted(parts & {"retry", "default_retry", "active_job"})
    if "job" in parts and "attributes" not in parts:
        stated_parts.append("job")
    if "options" in parts and stated_parts:
        raise UsageError(
            f"expected either {CLASS_DECIDES} or {', '.join(stated_parts)}, got both. A class decides on its retries, "
            "and on whether it uses Active Job"
        )


def answer_option(draft: BridgeDraft, name: str, text: str) -> None:
    """Apply the answer for one of the `OPTION_PARTS`."""
    value = constant(text)
    if name == "options":
        _leave_to_class(draft, text)
        return
    if name == "default_queue":
        if not isinstance(value, str) or not value or not set(value).isdisjoint("{}"):
            raise UsageError("default_queue: expected a name in single quotes, such as 'default'")
        draft.answer("sink.queue", f"{DEFAULT_QUEUE_START}{value}}}")
        return
    draft.answer("sink.enqueuer", "")
    if name == "retry" and text.lower() == "null":
        draft.answer("max_attempts", "")
        draft.answer("sink.retry", "")
    elif name == "retry" and value is None:
        max_attempts = f"({text}) + 1"
        checked_type(draft, max_attempts, name, NUMBERS)
        draft.answer("max_attempts", sql(max_attempts))
        if draft.sink.get("retry") is False:
            draft.answer("sink.retry", "")
    elif name == "retry":
        draft.answer("max_attempts", "")
        draft.answer("sink.retry", value)
    elif name == "default_retry":
        if value is False and "max_attempts" in draft.keys:
            raise UsageError("default_retry: false would also turn off the rows' own retries. For no retries, give 0")
        draft.answer("sink.retry", text if value is None else value)
    else:
        draft.answer("sink.active_job", text if value is None else value)


def _leave_to_class(draft: BridgeDraft, text: str) -> None:
    if text.lower().strip("'") != "class":
        raise UsageError(f"options: expected {CLASS_DECIDES}, or else queue, retry and active_job")
    if draft.has_whole_jobs:
        raise UsageError("options: a whole job has its own options, so give those that it lacks")
    draft.answer("sink.enqueuer", draft.sink.get("enqueuer", ENQUEUER))
    for setting in ("max_attempts", "sink.retry", "sink.active_job"):
        draft.answer(setting, "")
    # A queue that the user has stated is that of the enqueuer.
    if "queue" not in draft.answered:
        draft.answer("queue", "")
