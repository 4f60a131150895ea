"""The section `[schedules.NAME]`: a cron expression, and the message to write at each of its ticks."""

import json
from contextlib import suppress
from datetime import UTC, date, datetime, time
from typing import Annotated, Any, Final, Literal

from pydantic import AfterValidator, Field, ValidationInfo, field_validator, model_validator

from relay.config.cron import Timetable, expression
from relay.config.cron_spellings import split_zone
from relay.config.key_paths import nearest
from relay.config.sources import Sources
from relay.config.types import NAME, Count, Frozen, Seconds
from relay.config.validation import build
from relay.config.zones import zone_name

SCHEDULES_FORM: Final = "a table [schedules.NAME] for each schedule"


def json_text(value: Any) -> str:
    """Return a value of the configuration as JSON. TOML's dates and times become text in ISO 8601."""

    def iso(moment: date | time) -> str:
        return moment.isoformat()

    try:
        return json.dumps(value, ensure_ascii=False, allow_nan=False, default=iso)
    except ValueError:
        raise ValueError("finite numbers, as JSON supports neither inf nor nan") from None


class Schedule(Frozen):
    """A schedule writes a message at each scheduled run (*tick*) of a cron expression. See docs/guides/schedules.md.

    A schedule's name has 1 to 63 characters from `a-z`, `0-9`, `_` and `-`.
    """

    cron: Annotated[str, AfterValidator(expression), Field(description='a cron expression, such as "30 2 * * *"')]
    """When to run, such as `"30 2 * * MON-FRI"` or `"@daily"`. Other schedulers' syntax is also accepted."""
    kind: Annotated[str, Field(min_length=1, max_length=255)]
    """The message's kind."""
    timezone: Annotated[str, AfterValidator(zone_name)] = "UTC"
    """The time zone of `cron`, such as `"Europe/Berlin"`."""
    payload: Any = Field(default_factory=dict)
    """The message's payload; by default `{}`. A string that begins with `{` or `[` is read as JSON."""
    key: str | None = None
    """The message's ordering key."""
    headers: dict[str, Any] = Field(default_factory=dict)
    """The message's headers. The relay adds `relay.schedule` and `relay.tick`."""
    sink: str | None = None
    """The name of the message's sink. By default, the routes decide."""
    priority: Literal["urgent", "high", "normal", "low"] = "normal"
    """The message's priority."""
    max_attempts: Count | None = None
    """The number of attempts after which the message becomes dead. The default is that of its sink."""
    dedupe_key: str | None = None
    """If set, a scheduled run is skipped while a message with this key is pending or running."""
    on_duplicate: Literal["keep", "replace"] | None = None
    """With `dedupe_key`, which of two pending runs is kept: the earlier one with `"keep"`, else the later one."""
    expires_after: Seconds | None = None
    """How long after its scheduled time the message expires. By default, it never expires."""

    @model_validator(mode="before")
    @classmethod
    def _zone_from_cron(cls, keys: Any) -> Any:
        """Move a zone from `cron` to `timezone`. An invalid or conflicting zone stays, so `expression` rejects it."""
        if isinstance(keys, dict) and isinstance(keys.get("cron"), str):
            cron, inline_zone = split_zone(keys["cron"])
            if inline_zone is None:
                return keys
            timezone = keys.get("timezone", inline_zone)
            with suppress(ValueError):
                if zone_name(inline_zone) == zone_name(str(timezone)):
                    return keys | {"cron": cron, "timezone": inline_zone}
        return keys

    @field_validator("payload")
    @classmethod
    def _parse_json_payload(cls, payload: Any) -> Any:
        if not (isinstance(payload, str) and payload.lstrip().startswith(("{", "["))):
            return payload
        try:
            return json.loads(payload)
        except ValueError, RecursionError:
            raise ValueError("valid JSON in a string that begins with { or [") from None

    @field_validator("kind", "payload", "key", "headers", "dedupe_key")
    @classmethod
    def _check_storable(cls, value: Any) -> Any:
        text = json_text(value).replace("\\\\", "")
        if "\\u0000" in text or text != text.encode(errors="replace").decode():
            raise ValueError("text without NUL characters and lone surrogates")
        return value

    @field_validator("dedupe_key")
    @classmethod
    def _fits_the_index(cls, key: str | None) -> str | None:
        if key is not None and len(key.encode()) > 1024:
            raise ValueError("at most 1024 bytes")
        return key

    @field_validator("on_duplicate")
    @classmethod
    def _only_with_dedupe_key(cls, rule: str | None, info: ValidationInfo) -> str | None:
        if rule is not None and info.data.get("dedupe_key", "") is None:
            raise ValueError("this key only with dedupe_key: add that, or remove this")
        return rule


def read_schedule(sources: Sources, name: str) -> Schedule | None:
    """Build the schedule `name`, and record its problems in `sources`."""
    path = ("schedules", name)
    sources.resolve(path)
    if not NAME.fullmatch(name):
        expected = 'a schedule name of 1 to 63 characters from a-z, 0-9, "_" and "-"'
        sources.problem(path, expected, json.dumps(name, ensure_ascii=False))
    schedule = build(sources, Schedule, path)
    if schedule is None:
        return None
    try:
        Timetable(schedule.cron, schedule.timezone).next_after(datetime.now(UTC))
    except ValueError as error:
        sources.problem((*path, "cron"), str(error))
    sinks = sources.at("sinks") or ()
    if schedule.sink is not None and schedule.sink not in sinks:
        sources.problem((*path, "sink"), f"a configured sink ({nearest(schedule.sink, sinks)})")
    return schedule
