"""The answers of the form `--set NAME=VALUE`."""

from collections.abc import Mapping
from typing import Any

from relay.adopt.bridge import kafka_parts
from relay.adopt.bridge.answers.message import ask_about_whole_jobs
from relay.adopt.bridge.answers.rows import answer_condition
from relay.adopt.bridge.draft import FILTER_SETTINGS, SINK_PREFIX, BridgeDraft
from relay.adopt.bridge.logged_sql import check_depth
from relay.config.interpolation import parse_value, strings_of
from relay.config.masking import secret_name
from relay.config.text import BadText
from relay.errors import UsageError


def answer_settings(draft: BridgeDraft, answers: Mapping[str, Any]) -> None:
    """Give settings the user's values. A stated condition is read again in a new time zone."""
    changed_settings = {setting for setting, value in answers.items() if value != draft.value_of(setting)}
    # A tombstone is spread over the body and the headers, and depends on the key.
    affects_tombstones = not changed_settings.isdisjoint(("key", "body", "headers"))
    had_tombstones = affects_tombstones and kafka_parts.remove_tombstones(draft.keys)
    for setting, value in answers.items():
        draft.answer(setting, value)
        draft.given_settings.add(setting)
        if setting == "time_zone" and draft.condition:
            answer_condition(draft, draft.condition.sql)
        elif setting in FILTER_SETTINGS:
            draft.condition = None
        if setting == "run_at":
            draft.doubts.pop("at", None)
    if had_tombstones and "body" not in answers:
        kafka_parts.add_tombstones(draft, draft.sink)
    if draft.sink["type"] == "sidekiq" and not answers.keys().isdisjoint(("kind", "body", "headers", "queue")):
        ask_about_whole_jobs(draft)


def parse_setting(option: str) -> tuple[str, Any]:
    """Return the name and the value in `--set NAME=VALUE`. The user writes the value as TOML or as plain text."""
    setting, equals, text = map(str.strip, option.partition("="))
    if not (setting and equals):
        raise UsageError("--set: expected NAME=VALUE, such as kind=job_class")
    try:
        value = parse_value(text)
    except BadText as error:
        raise UsageError(f"{setting}: {error}") from error
    if not setting.startswith(SINK_PREFIX):
        for source in strings_of(value):
            check_depth(source)
    if setting in ("waiting", "running", "failed", "empty", "order", "left_behind") and value != "":
        return setting, value if isinstance(value, list | dict) else [
            parse_value(part.strip()) for part in text.split(",")
        ]
    # A password may look like a number.
    return setting, text if secret_name(setting) and not isinstance(value, str) else value
