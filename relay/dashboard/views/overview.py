"""The dashboard's first page: current problems, each sink's backlog, and plots of the last hours.

Message counts come from the stored stats. The page itself counts only the messages of the first few holds.
"""

import time
from typing import Any

from starlette.responses import Response

from relay.admin.drift import describe_reports, read_reports
from relay.admin.schedules import read_schedules
from relay.admin.source_tables import polled_tables
from relay.adopt.cutover.ramp.state import read_ramps
from relay.basics.statements import statement
from relay.dashboard import lists
from relay.dashboard.causes import cause_values
from relay.dashboard.plots import plots
from relay.dashboard.queries import BoundedDatabase, Panel, Row
from relay.dashboard.site import Visit
from relay.errors import UsageError
from relay.rate_limits.state import read_limit_states
from relay.telemetry.stats import (
    ALL,
    UNKNOWN,
    Point,
    SinkStats,
    StoredStats,
    minutes_per_point,
    read_points,
    read_stats,
)

HOURS = ("1", "6", "24")
DEFAULT_HOURS = (6, 24)
"""The ranges to try if the user has chosen none. The plots start at the earliest point of the first range with data."""
MIN_RANGE_S = 600.0
LATE_S = 60.0
"""Seconds of waiting after which a due message needs attention, as for `relay status --check`."""
REWIND_SHOWN_S = 24 * 3600
"""Seconds for which a rewind of the database needs attention, as for the alert `RelayDatabaseRewound`."""
MAX_HOLDS = 1000
SHOWN_HOLDS = 3
"""The number of holds that the overview names."""
MAX_HELD = 10_000
"""The maximum number of messages that are counted for one hold."""


def overview(visit: Visit) -> Response:
    values = backlog(visit, None)
    rows = [values["counted"].get(name) or SinkStats(name=name) for name in values["applied"] | values["counted"]]
    values |= plot_values(visit, visit.params.get("sink", ALL), values["stats"].value)
    values["schedules"] = visit.panel(read_schedules, name="schedules")
    return visit.render("overview", **values, rows=rows, cutovers=cutovers_panel(visit))


def backlog(visit: Visit, sink: str | None) -> dict[str, Any]:
    """Return the template values about the state of all sinks. The unavailable destinations are those of `sink`, or of
    all sinks if it is None."""
    stats = stats_panel(visit)
    sinks = sinks_panel(visit)
    applied = {row["name"]: row for row in sinks.value or ()}
    counted = {sink_stats.name: sink_stats for sink_stats in stats.value.snapshot.sinks} if stats.value else {}
    params = {"sink": sink, "window": lists.WINDOW, "rows": lists.ROWS}
    drift_sinks = [sink] if sink else ()
    return {
        "stats": stats,
        "sinks": sinks,
        "applied": applied,
        "counted": counted,
        "limits": visit.panel(lambda database: read_limit_states(database, list(applied)), name="limits"),
        "destinations": visit.panel(
            lambda database: database.rows(statement("dashboard/dashboard/destinations"), **params),
            name=None if sink else "destinations",
        ),
        **hold_values(visit, SHOWN_HOLDS),
        **cause_values(visit),
        "drift": visit.panel(lambda database: describe_reports(read_reports(database), drift_sinks), primary=True),
        "most_rows": lists.ROWS,
        "late": LATE_S,
        "rewind_shown": REWIND_SHOWN_S,
        "unknown": UNKNOWN,
    }


def plot_values(visit: Visit, sink: str, stats: StoredStats | None) -> dict[str, Any]:
    """Return the template values of the plots of `sink`, or of all sinks if it is `ALL`. Raises `UsageError` if the
    parameter `hours` is wrong. The last point is from `stats`, so that the legends agree with the page's numbers."""
    requested_hours = visit.params.get("hours")
    if requested_hours is not None and requested_hours not in HOURS:
        raise UsageError(f"expected one of these for hours: {', '.join(HOURS)}")

    def read(database: BoundedDatabase) -> tuple[int, list[Point]]:
        candidate_hours = (int(requested_hours),) if requested_hours else DEFAULT_HOURS
        for hours in candidate_hours:
            if points := read_points(database, sink, hours):
                return hours, points
        return DEFAULT_HOURS[0], []

    # Cache only the plots of all sinks for use in an outage. A URL can name any sink, so the cache would be unbounded.
    panel = visit.panel(read, name=f"points {requested_hours}" if sink == ALL else None)
    hours, points = panel.value or (DEFAULT_HOURS[0], [])
    end = time.time()
    if points and stats and not stats.is_stale:
        for sink_stats in (stats.snapshot.total, *stats.snapshot.sinks):
            if sink_stats.name == sink:
                newest = Point(stats.at, **sink_stats.plot_values())
                points = [*(point for point in points if point.at < stats.at), newest]
    starts_at_first_point = bool(points) and not requested_hours
    start = min(points[0].at, end - MIN_RANGE_S) if starts_at_first_point else end - hours * 3600
    step = minutes_per_point(hours)
    return {"points": panel, "plots": plots(points, start, end, step) if points else [], "step": step, "hours": HOURS}


def stats_panel(visit: Visit) -> Panel[StoredStats | None]:
    return visit.panel(read_stats, name="stats")


def tables_panel(visit: Visit, sink: str | None = None) -> Panel[list[str]]:
    return visit.panel(lambda database: polled_tables(database, visit.site.settings.sources, sink))


def sinks_panel(visit: Visit) -> Panel[list[Row]]:
    """Read the sinks from `relay.sinks`, not from the stats, so that a pause shows at once, and also while no relay
    runs."""
    return visit.panel(lambda database: database.rows(statement("dashboard/dashboard/sinks")), name="sinks")


def hold_values(visit: Visit, holds_to_count: int) -> dict[str, Any]:
    """Return the template values of the active holds. Messages are counted for the first `holds_to_count` holds."""
    holds = visit.panel(
        lambda database: database.rows(statement("dashboard/dashboard/holds"), rows=MAX_HOLDS), name="holds"
    )
    params = {"ids": [hold["id"] for hold in (holds.value or [])[:holds_to_count]], "most": MAX_HELD + 1}
    held: Panel[dict[int, int]] = Panel()
    if params["ids"]:
        held = visit.panel(
            lambda database: dict(database.query(statement("dashboard/dashboard/held_messages"), params))
        )
    return {"holds": holds, "held": held, "most_held": MAX_HELD}


def cutovers_panel(visit: Visit) -> Panel[list[Row]]:
    """Read the rows of `relay.cutovers`, each with its `ramp` or None."""

    def read(database: BoundedDatabase) -> list[Row]:
        ramps = {ramp.adoption: ramp for ramp in read_ramps(database)}
        return [
            row | {"ramp": ramps.get(row["adoption"])}
            for row in database.rows(statement("dashboard/dashboard/cutovers"))
        ]

    return visit.panel(read, name="cutovers")
