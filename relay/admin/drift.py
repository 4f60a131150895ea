"""Finds configuration drift: settings that are deployed, but not applied to the database.

The comparison is the same as in `relay apply`, but ignores two normal differences: the settings that a partial
configuration omits, and an old relay's configuration during a rolling deployment.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import Any, Final

from pydantic import BaseModel, ValidationError

from relay.admin.apply_plan import Difference, RouteRow, SinkRow, difference
from relay.basics.statements import statement
from relay.config.interpolation import variable_text
from relay.config.load import reload_stored
from relay.config.settings import BaseSettings, Settings
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable, RelayError, UsageError

ROLLOUT_S: Final = 600.0
"""Seconds after an apply in which an earlier configuration is expected to be still deployed."""
MAX_DIFFERENCES: Final = 5
APPLY: Final = "If this configuration is the right one, run: relay apply"
APPLY_WHOLE: Final = "This configuration is partial. Make it agree with the complete one, and there run: relay apply"
DEPLOY: Final = "A later apply has replaced this configuration. Deploy the later one, or to go back, run: relay apply"


class Drift(BaseModel):
    """The result of one comparison. Relays store it in their registration, so do not rename its fields."""

    differences: list[tuple[str | None, str]] = []
    """The sink that each difference concerns, if any, and its description."""
    remedy: str = APPLY
    is_applied: bool = False
    """True if the database has this whole configuration in effect."""
    applied_at: float | None = None
    """The time of the last apply before the comparison, in seconds since 1970."""

    def text(self, sinks: Collection[str] = ()) -> str:
        """Describe the differences that concern `sinks`, or all of them, with the remedy. Empty if there are none."""
        differences = [text for sink, text in self.differences if not sinks or sink is None or sink in sinks]
        suffix = [f"and {len(differences) - MAX_DIFFERENCES:,} more"] * (len(differences) > MAX_DIFFERENCES)
        return f"{'; '.join(differences[:MAX_DIFFERENCES] + suffix)}. {self.remedy}" if differences else ""


def find_drift(database: Database, loaded_settings: BaseSettings, own_relay: str | None = None) -> Drift:
    """Read the configuration again, and compare it with the database. Raises as `Database.query` does."""
    settings, is_valid = reload_stored(loaded_settings)
    if not settings.sinks:
        return Drift()
    try:
        changes = difference(database.query, settings)
    except UsageError as error:
        return Drift(differences=[(None, str(error))], remedy="Correct that, and run: relay apply")
    if not changes:
        return Drift(is_applied=True)
    ((applied_at, applied_s, is_last),) = database.query(
        statement("admin/drift/last_apply"), {"digest": changes.digests[1]}
    )
    lacks_sinks = any(new is None for _, new in changes.sinks)
    is_partial = not is_last and (lacks_sinks or not is_valid or bool(changes.routes and not settings.routes))
    # If another relay runs the applied configuration, then this configuration is only older or partial.
    is_deployed = any(report.is_applied for relay, report in read_reports(database).items() if relay != own_relay)
    replacements = database.query(statement("admin/apply/replaced"), {"digest": changes.digests[1]})
    # Applies record only complete configurations, so a partial configuration may be outdated without a record.
    is_rollout = (bool(replacements) or is_partial) and applied_s is not None and applied_s < ROLLOUT_S
    if replacements and is_rollout and _applies_at_start(settings):
        # A host that applies at start runs the new configuration immediately. A relay that starts later with the
        # replaced configuration therefore indicates a revert whose apply was skipped, unless another relay still runs
        # the applied configuration.
        ((is_rollout,),) = database.query(statement("admin/drift/started_before_apply"), {"relay": own_relay})
    if is_rollout or (replacements and is_deployed):
        return Drift()
    differences = list(_differences(changes, settings, may_omit=is_partial or is_deployed, is_last=is_last))
    remedy = DEPLOY if replacements else APPLY_WHOLE if is_partial else APPLY
    if replacements and _applies_at_start(settings):
        remedy += ", without OUTBOX_RELAY_APPLY_UNLESS_REPLACED"
    return Drift(differences=differences, remedy=remedy, is_applied=is_last and not differences, applied_at=applied_at)


def read_reports(database: Database) -> dict[str, Drift]:
    """Return the last comparison of each running relay, by its name."""
    reports = {}
    for relay, report in database.query(statement("admin/drift/reports")):
        with suppress(ValidationError):
            reports[relay] = Drift.model_validate_json(report)
    return reports


def drift_problems(database: Database, settings: BaseSettings | None, sinks: Collection[str] = ()) -> list[str]:
    """Return a line for each distinct drift of the running relays, and of `settings` if they are given."""
    try:
        ((applied_at, *_),) = database.query(statement("admin/drift/last_apply"), {"digest": b""})
        # A relay takes some seconds to notice an apply, and a deployment may run its check at once.
        reports = {
            name: report for name, report in read_reports(database).items() if report.applied_at in (None, applied_at)
        }
        local_drift = find_drift(database, settings).text(sinks) if settings else ""
    except DatabaseUnavailable:
        raise
    except RelayError as error:
        return [f"could not check for configuration drift: {error}"]
    lines = describe_reports(reports, sinks)
    is_new = local_drift and not any(line.endswith(local_drift) for line in lines)
    return [*lines, f"the configuration here is not in effect: {local_drift}"] if is_new else lines


def describe_reports(reports: dict[str, Drift], sinks: Collection[str] = ()) -> list[str]:
    """Return a line for each distinct drift. It names one of the relays that report it."""
    relays = {report.text(sinks): relay for relay, report in reports.items()}
    return [f"the configuration of relay {relay} is not in effect: {text}" for text, relay in relays.items() if text]


def _applies_at_start(settings: Settings) -> bool:
    flag = variable_text(settings.sources.env, "OUTBOX_RELAY_APPLY_UNLESS_REPLACED")
    return flag.strip().lower() in ("1", "true", "t", "yes", "y", "on")


def _differences(
    changes: Difference, settings: Settings, *, may_omit: bool, is_last: bool
) -> Iterator[tuple[str | None, str]]:
    """Yield the entries of `Drift.differences`. They have no values, as a schedule's message may hold secrets.

    Args:
        may_omit: ignore what the configuration does not mention.
        is_last: True if the last apply was given this configuration.
    """
    sink: str | None
    pairs: list[Any] = [*changes.routes, *changes.sinks, *changes.schedules]
    for old, new in pairs:
        row = new or old
        if isinstance(row, RouteRow):
            share = "" if (row.lo, row.hi) == (0, 100) else f" with share [{row.lo}, {row.hi}]"
            sink, title = row.sink, f"route {row.kind} → {row.sink}{share}"
        else:
            sink, title = (row.name, f"sink {row.name}") if isinstance(row, SinkRow) else (None, f"schedule {row.name}")
        if old is None:
            yield sink, f"{title} is missing from the database"
        elif new is None:
            # `apply --drain` may keep a sink. Another check reports a sink that no relay serves.
            if not (may_omit or isinstance(row, SinkRow)):
                yield sink, f"{title} is only in the database"
        else:
            names = {"hi": "share", "hand_over": "schedule", "ordering_key": "key"}
            fields = {names.get(name, name) for name in row._fields if getattr(old, name) != getattr(new, name)}
            if isinstance(row, SinkRow) and may_omit:
                fields &= settings.sources.at("sinks", row.name).keys()
            if "history" in fields and is_last and (old.history or 0) > (new.history or 0):
                fields.remove("history")  # `apply --keep-history` leaves the longer retention on purpose.
            if fields := fields - {"shadow"}:
                yield sink, f"{title} differs in {', '.join(sorted(fields))}"
