"""Finds the time zone of the poller's connection, and writes it into the comparisons that depend on it."""

from __future__ import annotations

from collections.abc import Sequence

from relay.adopt.bridge.checks.condition import local_zones, with_explicit_zone
from relay.adopt.bridge.draft import BridgeDraft, Doubt
from relay.adopt.libraries.sql_text import comparisons_in, map_comparisons
from relay.adopt.planning.drafts.draft import sql
from relay.adopt.planning.drafts.time_zone import zone_in_rows


def keep_meaning(draft: BridgeDraft, comparisons: Sequence[str]) -> str:
    """Rewrite the zone-dependent `comparisons` in the settings `where` and `waiting`. Returns the poller's zone."""
    draft.doubts.pop("time_zone", None)
    if not comparisons:
        return "UTC"
    conditions = {
        name: draft.sql_of(draft.keys[name], is_condition=True) for name in ("where", "waiting") if name in draft.keys
    }
    kept_comparisons = {comparison for condition in conditions.values() for comparison in comparisons_in(condition)}
    zone = _poller_zone(draft, comparisons, is_in_setting=not kept_comparisons.issuperset(comparisons))
    if zone.upper() == "UTC":
        return zone

    def rewrite(comparison: str) -> str:
        return with_explicit_zone(draft.trial, comparison, zone) if comparison in comparisons else comparison

    for name, condition in conditions.items():
        text = map_comparisons(condition, rewrite)
        draft.keys[name] = text if name == "where" else sql(text)
    return zone


def zone_of_written_times(draft: BridgeDraft) -> str | None:
    """Return the zone of the creation time and of the times in `done`; None unless it is stated, or rows show it."""
    if "time_zone" in draft.answered:
        return str(draft.keys.get("time_zone", "UTC"))
    return zone_in_rows(draft, draft.columns_in([draft.keys.get("created_at"), list(draft.changes)]))


def _poller_zone(draft: BridgeDraft, comparisons: Sequence[str], *, is_in_setting: bool) -> str:
    """Return the zone that the user has stated, or that the rows show. Otherwise ask.

    Args:
        is_in_setting: a comparison has become `run_at` or `locked_until`, which use the setting `time_zone`.
    """
    keys = draft.keys
    # A zone that the condition states for one comparison says nothing about the others.
    is_in_file = "time_zone" in keys and draft.is_as_in_file("time_zone")
    if "time_zone" in keys and ("time_zone" in draft.given_settings or is_in_file):
        return str(keys["time_zone"])
    if is_in_setting:
        draft.follow_time_columns()
        return str(keys.get("time_zone", "UTC"))
    if "time_zone" not in draft.answered and (zone := zone_in_rows(draft, draft.columns_in(list(comparisons)))):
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
