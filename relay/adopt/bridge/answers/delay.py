"""The answer `at`: the time or the delay that the poller passes to Sidekiq."""

from relay.adopt.bridge.answers.expressions import CURRENT_TIME, checked_type, column_in, source_of
from relay.adopt.bridge.answers.rows import answer_condition, propose_order
from relay.adopt.bridge.draft import BridgeDraft, Doubt
from relay.adopt.libraries.custom_table.checks import TIMES
from relay.adopt.planning.drafts.draft import EPOCH_S, TIME_LIKE_TYPES, sql
from relay.adopt.planning.drafts.job_format import keep_due_time, times_in_jobs


def answer_delay(draft: BridgeDraft, text: str) -> None:
    """Hold a job until its time. The row waits in its table, unless that time counts from when the row is sent."""
    former_delay = draft.delay
    former_time = draft.keys.get("run_at")
    was_stated = "run_at" in draft.answered
    was_relative = draft.has_relative_delay
    draft.delay = None if text.lower() == "null" else _due_time(draft, text)
    draft.answered.add("at")
    draft.doubts.pop("at", None)
    is_other_time = former_time not in (None, former_delay, draft.delay, sql(f"to_timestamp({text})"))
    if draft.delay and is_other_time and not was_stated and former_time not in times_in_jobs(draft):
        keep_due_time(draft, draft.delay)
    if draft.delay or former_time == former_delay:
        draft.answer("run_at", draft.delay or "")
        propose_order(draft)
    if CURRENT_TIME.search(draft.sql_of(draft.delay)):
        # In its table, such a row would never become due.
        draft.answer("scheduled", "now")
        draft.keys.setdefault("order", draft.id_columns)
    elif was_relative:
        draft.answer("scheduled", "")
    if draft.condition:
        answer_condition(draft, draft.condition.sql)
    elif draft.delay and is_other_time and was_stated:
        question = (
            f"The new delay replaces {draft.sql_of(former_time)}. Can rows be sent before that time? If not, state the "
            "whole condition again"
        )
        draft.doubts["run_at"] = Doubt(question, stops_script=True)


def _due_time(draft: BridgeDraft, text: str) -> str | dict[str, str]:
    type_name = checked_type(draft, text, "at", (*TIME_LIKE_TYPES, "real", "interval"))
    if type_name in TIMES:
        return source_of(draft, text)
    value = text if column_in(draft, text) else f"({text})"
    if type_name == "interval":
        # Adding the interval itself would make the length of a day depend on the time zone.
        return sql(f"now() + make_interval(secs => extract(epoch from {value}))")
    # Sidekiq tells a delay from a Unix time by this limit.
    is_delay = f"{value} < {EPOCH_S:.0f}"
    return sql(f"case when {is_delay} then now() + make_interval(secs => {value}) else to_timestamp({value}) end")
