"""The backlogs in the brokers that local sinks consume, as the relays have reported them to the database."""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from pydantic import BaseModel

from relay.basics.statements import statement
from relay.database.connection import Database
from sinks.contract.sources import Measurement

LOSS_SHOWN_S: Final = 3600.0
"""The seconds for which a loss that a consumer has reported needs attention."""
RETENTION_LIMIT: Final = 0.5
"""The fraction of a broker's retention above which a backlog needs attention, as in `RelaySourceRetention`."""


class SourceStats(BaseModel):
    """The backlog of one sink's group in its broker. The names are those of stored stats and of `status --json`."""

    source: str
    """The name of the broker's sink."""
    group: str | None
    """None if the sink's configuration is invalid."""
    lag: int | None = None
    """About how many messages the group has not acknowledged. None if that is unknown."""
    reason: str | None = None
    """Why the lag is unknown."""
    oldest_seconds: float | None = None
    """The age of the oldest unacknowledged message; 0 without a lag, and None if unknown."""
    is_age_estimated: bool = False
    """True if the broker does not report message ages, so that `oldest_seconds` is an estimate."""
    lost: int = 0
    """The messages that the broker deleted before they ran: those that the group has yet to skip, and those that it has
    skipped within `LOSS_SHOWN_S`."""
    retention_seconds: float | None = None
    group_retention_seconds: float | None = None
    """This and the previous field are those of `sinks.contract.sources.Measurement`."""

    def retention_used(self, paused_seconds: float | None) -> float | None:
        """Return how near the broker is to deleting a message or the group, from 0 to 1. None without a known limit."""
        return max(self._retention_fractions(paused_seconds), default=(None,))[0]

    def retention_warning(self, paused_seconds: float | None) -> str | None:
        """Return what the broker is about to delete, if more than `RETENTION_LIMIT` of the time is used up."""
        fraction, text = max(self._retention_fractions(paused_seconds), default=(0.0, ""))
        return f"{text}, and {min(fraction, 1):.0%} of that time has passed" if fraction > RETENTION_LIMIT else None

    def _retention_fractions(self, paused_seconds: float | None) -> Iterable[tuple[float, str]]:
        broker = f'the broker of sink "{self.source}"'
        if retention_s := self.retention_seconds:
            age_s = self.oldest_seconds or 0.0
            if self.lag and self.is_age_estimated:
                # The estimate restarts with each relay, so after a restart the length of the pause may be a better
                # bound.
                age_s = max(age_s, paused_seconds or 0.0)
            yield age_s / retention_s, f"{broker} deletes a message after {retention_s:,.0f} seconds"
        if retention_s := self.group_retention_seconds:
            yield (
                (paused_seconds or 0.0) / retention_s,
                f"{broker} forgets a paused group after {retention_s:,.0f} seconds",
            )


def fields_of(measurement: Measurement) -> dict[str, Any]:
    """Return a measurement as fields of `SourceStats`."""
    age_s = measurement.oldest_seconds
    return {
        "lag": measurement.messages,
        "oldest_seconds": age_s and round(age_s, 3),
        "is_age_estimated": age_s is None,
        "lost": measurement.lost,
        "retention_seconds": measurement.retention_seconds,
        "group_retention_seconds": measurement.group_retention_seconds,
    }


def from_reports(rows: Iterable[tuple[Any, ...]], previous_stats: Mapping[str, SourceStats]) -> dict[str, SourceStats]:
    """Return the stats by sink, without the losses of `add_losses`. Of several measurements, the first good one counts.

    Args:
        rows: the rows of `python_jobs/consuming/reports`.
        previous_stats: the last stored stats. A sink that no relay serves still has a backlog in its broker.
    """
    unserved_stats = {
        name: SourceStats(source=stats.source, group=stats.group, reason="no relay serves the sink")
        for name, stats in previous_stats.items()
    }
    reported_stats: dict[str, SourceStats] = {}
    received_s: dict[str, list[float]] = {}
    for name, source, group, measurement_json, seconds in rows:
        if source is None:
            unserved_stats.pop(name, None)
            continue
        fields = json.loads(measurement_json or "null") or {"reason": "no relay has measured it yet"}
        best_stats = reported_stats.get(name)
        if best_stats is None or (best_stats.lag is None and measurement_json):
            reported_stats[name] = SourceStats(source=source, group=group, **fields)
        received_s.setdefault(name, []).extend(() if seconds is None else (seconds,))
    for name, stats in reported_stats.items():
        if stats.is_age_estimated and stats.oldest_seconds:
            # The measuring relay may hang while other relays keep consuming, so use the lowest estimate.
            stats.oldest_seconds = round(min([stats.oldest_seconds, *received_s[name]]), 3)
    return unserved_stats | reported_stats


def add_losses(database: Database, sources: Mapping[str, SourceStats]) -> None:
    """Add the losses that consumers have reported lately. Raises as `Database.query` does."""
    if sources:
        params = {"sinks": list(sources), "seconds": LOSS_SHOWN_S}
        for name, messages in database.query(statement("telemetry/stats/losses"), params):
            sources[name].lost += messages
