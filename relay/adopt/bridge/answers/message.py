"""The answer to the third fact: what the consumer receives."""

import re
from typing import Any, Final

from psycopg.sql import Literal

from relay.adopt.bridge import kafka_parts
from relay.adopt.bridge.answers.delay import answer_delay
from relay.adopt.bridge.answers.expressions import checked_type, column_in, source_of
from relay.adopt.bridge.answers.job_options import OPTION_PARTS, answer_option, refuse_contradiction
from relay.adopt.bridge.answers.rows import answer_condition, propose_order
from relay.adopt.bridge.draft import BridgeDraft, Doubt
from relay.adopt.bridge.poller_sql import assignments, constant
from relay.adopt.libraries.custom_table.checks import TYPES
from relay.adopt.libraries.custom_table.trials.trial import as_sql, check_sql
from relay.adopt.libraries.sql_text import quoted, strings_in
from relay.adopt.planning.drafts.draft import JSONS, TEXTS, sql
from relay.adopt.planning.drafts.drafting import sends_bytes
from relay.adopt.planning.drafts.job_format import arguments_in, unpack_active_job, unpack_sidekiq_job
from relay.adopt.planning.plan_sinks import topic_template
from relay.errors import UsageError

PARTS: Final = {
    "kafka": {"topic": "kind", "key": "key", "value": "body", "headers": "headers"},
    "sidekiq": {"class": "kind", "args": "body", "queue": "queue", "attributes": "headers"},
}
"""The parts of a message under the broker's names, each with its setting, by the type of the sink."""
COMMON_PARTS: Final = ("kind", "key", "body", "queue", "headers")
ATTRIBUTES_START: Final = "jsonb_build_object('sidekiq', "
JID_PATTERN: Final = "^[0-9a-f]{24}$"
JID_START = "substring("
JID_END = f" from {quoted(JID_PATTERN)}) || '00000000'"
"""The SQL around a jid that makes it the start of a message id. Any other value becomes null, and gets a derived id."""
_SIDEKIQ_PARTS: Final = (*OPTION_PARTS, "at", "jid", "job (a column)")
_IGNORED_ATTRIBUTES: Final = {
    "wrapped": "class = coalesce(its column, {kind}), attributes = jsonb_build_object('class', {kind})",
    "jid": "jid = its column",
    "at": "at = its column",
}
"""Job attributes that the sink takes from other parts of a message, each with the answer that sets it."""
_WHOLE_JOB_FIELDS: Final = {"job": ("class", "args"), "active_job": ("job_class", "arguments")}
"""The fields with the class and the arguments, by the answer that names a column of such jobs."""


def answer_message(draft: BridgeDraft, source: str) -> None:
    """Replace the parts of the message that a list such as `topic = 'orders', key = id` names."""
    parts = PARTS.get(draft.sink["type"], {})
    had_tombstones = kafka_parts.remove_tombstones(draft.keys)
    answers = assignments(source, f"{next(iter(parts), 'kind')} = 'Orders'")
    refuse_contradiction({name for name, _ in answers})
    for name, text in answers:
        setting = parts.get(name, name)
        draft.given_parts.update(COMMON_PARTS if name == "job" else [setting])
        if setting in (*COMMON_PARTS, "message_id"):
            _answer_part(draft, name, setting, text)
        elif draft.sink["type"] == "sidekiq":
            _answer_job_part(draft, name, text)
        elif name == "partition":
            raise UsageError("the relay cannot choose a record's partition, which always follows from its key")
        else:
            raise UsageError(f'expected one of {", ".join(parts or COMMON_PARTS)}, message_id, got "{name}"')
    draft.convert_bytes()
    if had_tombstones or ("body" in draft.given_parts and not draft.is_as_in_file("body")):
        kafka_parts.add_tombstones(draft, draft.sink)
    if draft.sink["type"] == "sidekiq":
        ask_about_whole_jobs(draft)
        _ask_about_ignored_attributes(draft)


def _answer_job_part(draft: BridgeDraft, name: str, text: str) -> None:
    column = column_in(draft, text)
    if name in _WHOLE_JOB_FIELDS and column:
        attributes = unpack_sidekiq_job(draft, column) if name == "job" else unpack_active_job(draft, column)
        # The file's headers may add further attributes to those of the job.
        if not (draft.is_as_in_file("headers") and attributes in draft.sql_of(draft.keys.get("headers"))):
            draft.answer("headers", sql(f"{ATTRIBUTES_START}{attributes})"))
        draft.answer("sink.enqueuer", "")
        _answer_body(draft, draft.keys["body"])
        if draft.condition:
            answer_condition(draft, draft.condition.sql)
    elif name in OPTION_PARTS:
        answer_option(draft, name, text)
    elif name == "at":
        answer_delay(draft, text)
    elif name == "jid":
        _answer_jid(draft, text)
    else:
        raise UsageError(f'expected one of {", ".join([*PARTS["sidekiq"], *_SIDEKIQ_PARTS])}, got "{name}"')


def _answer_jid(draft: BridgeDraft, text: str) -> None:
    if text.lower() == "null":
        draft.answer("message_id", "")
        return
    is_text = checked_type(draft, text, "jid") in TEXTS
    is_no_jid = check_sql("is_no_jid", value=as_sql(text), pattern=Literal(JID_PATTERN))
    if not is_text or draft.trial.any_row(is_no_jid) is True:
        raise UsageError(
            "jid: expected 24 hex digits in lower case, as Sidekiq generates them, because a jid is the start of the "
            "message's id. To pass another id on, add it to attributes"
        )
    jid = text if column_in(draft, text) else f"({text})"
    draft.answer("message_id", sql(f"{JID_START}{jid}{JID_END}"))


def ask_about_whole_jobs(draft: BridgeDraft) -> None:
    """Ask if the class and the arguments come from the fields that a whole job has, and its other fields are lost."""
    draft.doubts.pop("job", None)
    column = draft.column_of("body")
    given_parts = draft.given_parts | draft.given_settings
    is_complete = draft.has_whole_jobs or "headers" in given_parts or draft.is_as_in_file("kind", "body")
    if is_complete or column is None:
        return
    if column != draft.column_of("kind") or draft.sample.contents(column):
        return
    fields = tuple(field for name in ("kind", "body") for field in strings_in(draft.sql_of(draft.keys.get(name)))[:1])
    for answer, whole_job_fields in _WHOLE_JOB_FIELDS.items():
        if fields == whole_job_fields:
            question = (
                f"Does {column.name} hold nothing but the class and the arguments? If it holds a whole job, with its "
                f"queue and its delay, the answer is: {answer} = {column.quoted}"
            )
            has_own_queue = column in draft.columns_in(draft.keys.get("queue"))
            draft.doubts["job"] = Doubt(question, stops_script=not has_own_queue)


def _ask_about_ignored_attributes(draft: BridgeDraft) -> None:
    """Ask if `attributes` names one that the sink sets by itself."""
    draft.doubts.pop("attributes", None)
    headers = draft.sql_of(draft.keys.get("headers")) if "headers" in draft.given_parts else ""
    for name, template in _IGNORED_ATTRIBUTES.items():
        if re.search(rf"[(,]\s*'{name}'\s*,", headers):
            answer = template.format(kind=draft.sql_of(draft.keys.get("kind")))
            question = (
                f"The relay ignores the attribute {name}. Can jobs do without it? To keep it, the answer is: {answer}"
            )
            draft.doubts["attributes"] = Doubt(question, stops_script=False)


def _answer_part(draft: BridgeDraft, name: str, setting: str, text: str) -> None:
    value = constant(text)
    allowed_types = () if name == "attributes" else TYPES.get(setting, ())
    checked_type(draft, text, name, allowed_types)
    if setting == "kind" and (value == "" or text.lower() == "null"):
        raise UsageError(f"expected a value for {name}, got none")
    if name == "topic" and isinstance(value, str) and draft.owns_sink:
        _answer_fixed_topic(draft, value)
    elif setting == "kind":
        if isinstance(value, str):
            draft.answer("kind_is", value)
        else:
            draft.answer("kind", source_of(draft, text))
        if name == "topic" and (draft.owns_sink or topic_template(draft.sink) != "{kind}"):
            draft.answer("sink.topic", "{kind}")
    elif setting == "body":
        _answer_payload(draft, name, text)
    elif text.lower() == "null":
        draft.answer(setting, "")
    elif name == "attributes":
        draft.answer(setting, sql(f"{ATTRIBUTES_START}{text})"))
    else:
        draft.answer(setting, source_of(draft, text))
    if setting == "key":
        propose_order(draft)


def _answer_fixed_topic(draft: BridgeDraft, topic: str) -> None:
    draft.answer("sink.topic", topic)
    # The kind is now only one of the relay's own headers, so a row without one must be sent too.
    kind = draft.column_of("kind") if isinstance(draft.keys.get("kind"), str) else None
    if kind and not kind.not_null:
        draft.set("kind", sql(f"coalesce({kind.quoted}::text, {quoted(draft.table)})"))
    draft.guesses.pop("kind" if "kind" in draft.keys else "kind_is", None)


def _answer_payload(draft: BridgeDraft, name: str, text: str) -> None:
    column = column_in(draft, text)
    _answer_body(draft, arguments_in(column) if column and name == "args" else source_of(draft, text))
    is_json = column.type in JSONS if column else text.lower().startswith("json")
    if sends_bytes(draft.sink) and not is_json:
        draft.set("otherwise", "raw")


def _answer_body(draft: BridgeDraft, body: Any) -> None:
    """Set the body. The user has then said what consumers receive, so the other columns raise no more questions."""
    draft.answer("body", body)
    for setting in ("headers", "left_behind"):
        draft.guesses.pop(setting, None)
