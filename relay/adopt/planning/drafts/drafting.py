"""Runs the parts of a draft in order. A cut-over's plan and a bridge share this inference."""

from collections.abc import Mapping
from typing import Any, Final

from relay.adopt.libraries.custom_table.unsent_columns import wire_format
from relay.adopt.planning import plan_sinks
from relay.adopt.planning.drafts.contents import add_header, draft_contents, draft_format, draft_id, draft_topic
from relay.adopt.planning.drafts.draft import Draft
from relay.adopt.planning.drafts.job_format import draft_job
from relay.adopt.planning.drafts.time_zone import draft_time_zone
from relay.adopt.planning.drafts.waiting_rows import draft_waiting

KEY_ORDER: Final[tuple[str, ...]] = (
    *("id", "message_id", "kind", "kind_is", "body", "otherwise", "headers", "queue", "key", "priority"),
    *("default_priority", "run_at", "created_at", "time_zone", "attempts", "max_attempts", "state", "waiting"),
    *("running", "failed", "empty", "locked_until", "where", "order", "done", "notify", "left_behind"),
    "native_workers",
)
"""The order in which a draft lists its settings."""


def draft_columns(draft: Draft) -> None:
    """Draft the settings that do not depend on the sink."""
    for step in (draft_id, draft_waiting, draft_contents, draft_time_zone):
        step(draft)


def sends_bytes(sink: Mapping[str, Any]) -> bool:
    """Return whether consumers get the same record for a payload, whether or not the relay reads it as JSON."""
    return wire_format(sink) == "kafka" and not sink.get("schema_registry")


def fit_to_sink(draft: Draft, sink: Mapping[str, Any]) -> None:
    """Adapt the draft to a sink with these settings, and sort it. Call this last."""
    format_name = wire_format(sink)
    draft_format(draft, sends_bytes=sends_bytes(sink))
    if format_name in ("sidekiq", "celery"):
        draft_job(draft, format_name)
    elif template := plan_sinks.topic_template(sink):
        draft_topic(draft, template)
    if format_name in ("sqs", "sns"):
        if key := draft.column_of("key"):
            add_header(draft, key)
    elif format_name == "sidekiq":
        _note_lost_priority(draft)
    draft.keys = {name: draft.keys[name] for name in KEY_ORDER if name in draft.keys}


def _note_lost_priority(draft: Draft) -> None:
    if priority := draft.column_of("priority"):
        draft.notes.append(
            "Sidekiq has no priorities within a queue. If urgent jobs must overtake those that are already there, use "
            "separate queues, and make Sidekiq listen to both. For example: "
            f"queue = {{ sql = \"case when {priority.quoted} = 1 then 'urgent' else 'default' end\" }}"
        )
