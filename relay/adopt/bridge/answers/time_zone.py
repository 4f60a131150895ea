"""Finds the time zone of the poller's connection, and writes it into the comparisons that depend on it."""

from collections.abc import Mapping, Sequence
from typing import Any

from relay.adopt.bridge.checks.condition import local_zones, with_explicit_zone, zone_dependent_comparisons
from relay.adopt.bridge.draft import BridgeDraft, Doubt
from relay.adopt.libraries.custom_table.fragments import LOCAL
from relay.adopt.libraries.sql_text import comparisons_in, map_comparisons, on_one_line, strings_in
from relay.adopt.planning.drafts.draft import sql
from relay.adopt.planning.drafts.time_zone import zone_in_rows


def follows_file(draft: BridgeDraft) -> bool:
    """Return whether the new condition must be evaluated in UTC as it is written, because the file's condition is."""
    # A container repeats all of its answers, including the zone.
    if draft.is_as_in_file("where", "waiting", "time_zone"):
        return True
    if "time_zone" in draft.given_settings:
        return False
    conditions = _conditions_in(draft, draft.file_keys or {}).values()
    return any(zone_dependent_comparisons(draft.trial, condition) for condition in conditions)


def keep_meaning(draft: BridgeDraft, comparisons: Sequence[str]) -> str:
    """Rewrite the zone-dependent `comparisons` in the settings `where` and `waiting`. Returns the poller's zone."""
    if not comparisons:
        return "UTC"
    conditions = _conditions_in(draft, draft.keys)
    zone = _poller_zone(draft, comparisons)
    if zone.upper() == "UTC":
        return zone

    def rewrite(comparison: str) -> str:
        return with_explicit_zone(draft.trial, comparison, zone) if comparison in comparisons else comparison

    for name, condition in conditions.items():
        text = map_comparisons(condition, rewrite)
        draft.keys[name] = text if name == "where" else sql(text)
    return zone


def ask_about_files_zone(draft: BridgeDraft, comparisons: Sequence[str]) -> None:
    """Ask if a new due time would be read in a zone that the file has only from the database's default."""
    is_from_file = "time_zone" in draft.keys.keys() - draft.given_settings and draft.is_as_in_file("time_zone")
    if not is_from_file or not _is_in_setting(draft, comparisons) or _is_confirmed_in_file(draft):
        return
    zone = draft.keys["time_zone"]
    if zone_in_rows(draft, draft.columns_in(list(comparisons))) != zone:
        question = (
            f"The due time would be read in {zone}, which is the database's default. Rails and Django connect in UTC. "
            "In which zone does your poller connect?"
        )
        draft.doubts["time_zone"] = Doubt(question, stops_script=True)


def _is_in_setting(draft: BridgeDraft, comparisons: Sequence[str]) -> bool:
    """Return whether one of the comparisons has become `run_at` or `locked_until`, which use `time_zone`."""
    conditions = _conditions_in(draft, draft.keys).values()
    kept_comparisons = {comparison for condition in conditions for comparison in comparisons_in(condition)}
    return not kept_comparisons.issuperset(comparisons)


def zone_of_written_times(draft: BridgeDraft) -> str | None:
    """Return the zone of the creation time and of the times in `done`; None unless it is stated, or rows show it."""
    if "time_zone" in draft.answered:
        return str(draft.keys.get("time_zone", "UTC"))
    return zone_in_rows(draft, draft.columns_in([draft.keys.get("created_at"), list(draft.changes)]))


def _conditions_in(draft: BridgeDraft, keys: Mapping[str, Any]) -> dict[str, str]:
    """Return the SQL of the settings `where` and `waiting`. A list of states has none."""
    names = [name for name in ("where", "waiting") if isinstance(keys.get(name), str | dict)]
    return {name: on_one_line(draft.sql_of(keys[name], is_condition=True)) for name in names}


def _is_confirmed_in_file(draft: BridgeDraft) -> bool:
    """Return whether the file's zone is more than the database's default, which is written without a question."""
    if draft.file_keys is None or not draft.is_as_in_file("time_zone"):
        return False
    keys = draft.file_keys
    zone = keys["time_zone"]
    due_columns = draft.columns_in([keys.get("run_at"), keys.get("locked_until")])
    decides_due_time = any(column.type == LOCAL for column in due_columns)
    is_in_condition = any(zone in strings_in(condition) for condition in _conditions_in(draft, keys).values())
    return decides_due_time or is_in_condition or zone not in local_zones(draft.trial)


def _poller_zone(draft: BridgeDraft, comparisons: Sequence[str]) -> str:
    """Return the zone that the user has stated, or that the rows show. Otherwise ask."""
    keys = draft.keys
    # A zone that the condition states for one comparison says nothing about the others.
    if "time_zone" in keys and ("time_zone" in draft.given_settings or _is_confirmed_in_file(draft)):
        return str(keys["time_zone"])
    if _is_in_setting(draft, comparisons):
        draft.follow_time_columns()
        return str(keys.get("time_zone", "UTC"))
    if zone := zone_in_rows(draft, draft.columns_in(list(comparisons))):
        if "time_zone" not in draft.answered:
            keys["time_zone"] = zone
        return zone
    zones = local_zones(draft.trial)
    default = f" A session may get {zones[0]} by default, but Rails and Django connect in UTC." if zones else ""
    question = (
        f"The result of {comparisons[0]} depends on the time zone, and is now that of UTC.{default} In which zone does "
        "your poller connect?"
    )
    draft.doubts["time_zone"] = Doubt(question, stops_script=bool(zones))
    return "UTC"
