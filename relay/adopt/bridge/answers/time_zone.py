"""Asks for the time zone of the poller's connection, in which the relay then runs the bridge's SQL."""

from collections.abc import Mapping
from typing import Any

from relay.adopt.bridge.checks.condition import local_zones
from relay.adopt.bridge.draft import BridgeDraft, Doubt, PollerCondition
from relay.adopt.libraries.custom_table.trials.zones import zone_dependent_comparison
from relay.adopt.planning.drafts.time_zone import zone_in_rows


def ask_about_zone(draft: BridgeDraft) -> None:
    """Ask for the zone if it decides which rows are due, unless the user has stated it."""
    draft.doubts.pop("time_zone", None)
    if _is_stated(draft):
        return
    comparison = _dependent_comparison(draft, draft.keys, draft.condition)
    if comparison is None:
        return
    draft.follow_time_columns()
    zone_of_rows = zone_in_rows(draft, draft.columns_in(comparison))
    # The other facts can only be shown with some zone.
    draft.keys.setdefault("time_zone", zone_of_rows or "UTC")
    evidence = ""
    if zone_of_rows:
        evidence = f" The newest rows suggest {zone_of_rows}."
    elif zones := local_zones(draft.trial):
        evidence = f" A session may get {zones[0]} by default, but Rails and Django connect in UTC."
    question = f"The result of {comparison} depends on the time zone.{evidence} In which zone does your poller connect?"
    draft.doubts["time_zone"] = Doubt(question, stops_script=True)


def zone_of_written_times(draft: BridgeDraft) -> str | None:
    """Return the zone of the creation time and of the times in `done`; None unless it is stated, or rows show it."""
    if "time_zone" in draft.answered:
        return str(draft.keys.get("time_zone", "UTC"))
    return zone_in_rows(draft, draft.columns_in([draft.keys.get("created_at"), list(draft.changes)]))


def _is_stated(draft: BridgeDraft) -> bool:
    if "time_zone" in draft.given_settings:
        return "time_zone" in draft.keys
    file_keys = draft.file_keys or {}
    if "time_zone" not in file_keys:
        return False
    # A zone that decides nothing is written without a question, so it may only be the database's default.
    is_unchanged = draft.is_as_in_file("where", "waiting", "run_at", "locked_until")
    return is_unchanged or _dependent_comparison(draft, file_keys, None) is not None


def _dependent_comparison(draft: BridgeDraft, keys: Mapping[str, Any], condition: PollerCondition | None) -> str | None:
    if condition:
        conditions = [condition.sql]
        time_settings = [] if condition.has_due_time else ["run_at"]
    else:
        sql_settings = [name for name in ("where", "waiting") if isinstance(keys.get(name), str | dict)]
        conditions = [draft.sql_of(keys[name], is_condition=True) for name in sql_settings]
        time_settings = ["run_at", "locked_until"]
    conditions += [f"{draft.sql_of(keys[name])} <= now()" for name in time_settings if name in keys]
    return zone_dependent_comparison(draft.trial, conditions)
