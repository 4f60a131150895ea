"""The dashboard's page of bridges and migrations, which shows each table beside its sink."""

import time
from functools import partial
from itertools import pairwise
from statistics import median
from typing import Any

from starlette.responses import Response

from relay.adopt.cutover import faults, head_start
from relay.adopt.cutover.samples import PlotPoint, read_plot_points
from relay.adopt.cutover.status import STEPS
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings, describes_bridge
from relay.dashboard.gates import quick_gates
from relay.dashboard.plots import SHARE_PLOT, SIDES_PLOTS, Plot, plots
from relay.dashboard.queries import BoundedDatabase, Panel
from relay.dashboard.site import Visit
from relay.dashboard.views.overview import MIN_RANGE_S, cutovers_panel, stats_panel
from relay.dashboard.views.system import relays_panel


def cutovers(visit: Visit) -> Response:
    """Show every adoption that this configuration, a running relay or a cut-over names."""
    relays = relays_panel(visit)
    configured = visit.site.settings.adopt
    states = cutovers_panel(visit)
    by_name = {state["adoption"]: state for state in states.value or ()}
    reported_names = {name for relay in relays.value or () for name in relay.adoptions}
    adoptions = []
    for name in sorted({*configured, *by_name, *reported_names}):
        reports = [relay.adoptions[name] for relay in relays.value or () if name in relay.adoptions]
        metadata = next((report for report in reports if "table" in report), {})
        if adoption := configured.get(name):
            metadata = {"library": adoption.library, "table": ".".join(adoption.adapter.table), "sink": adoption.sink}
        counts = visit.site.native_counts[name].latest() if name in configured else None
        state = by_name.get(name)
        gates = None
        share = state["share"] if state and not state["finished_at"] else 0
        # Read from the primary, because a standby has neither its table statistics nor the relays' sessions.
        details: Panel[Any] = visit.panel(
            partial(_details, name, metadata, adoption, share), name=f"cutover {name}", primary=True
        )
        if adoption and state and not state["finished_at"]:
            costly = visit.site.costly_gates[name].latest()
            gates = {"quick": quick_gates(visit.reader, adoption, state["share"]), "costly": costly}
        is_bridge = (adoption.is_bridge and not adoption.cutover) if adoption else any(map(describes_bridge, reports))
        adoptions.append(
            {"name": name, "place": metadata, "state": state, "reports": reports, "is_bridge": is_bridge}
            | {"counts": counts, "details": details, "gates": gates}
        )
    return visit.render("cutovers", adoptions=adoptions, states=states, relays=relays, stats=stats_panel(visit))


def _plots(points: list[PlotPoint], share: int) -> list[Plot]:
    if not points:
        return []
    # Relays take fewer samples of a table that is slow to count.
    minutes = max(median([later.at - point.at for point, later in pairwise(points)] or [0]), 60) / 60
    end = max(time.time(), points[-1].at)
    axis = (min(points[0].at, end - MIN_RANGE_S), end, minutes)
    # Plot a percentage that changed after the last sample at once, so that the legend agrees with the heading.
    extra_points = [] if share == points[-1].share else [points[-1]._replace(at=end, share=share, measured_share=None)]
    return plots([*points, *extra_points], *axis, SHARE_PLOT) + plots(points, *axis, SIDES_PLOTS)


def _details(
    name: str, metadata: dict[str, Any], adoption: AdoptionSettings | None, share: int, database: BoundedDatabase
) -> dict[str, Any]:
    """Read what the page shows of one adoption. `adoption` is None if the dashboard's configuration lacks it."""
    schema, _, table = metadata.get("table", "").partition(".")
    params = {"adoption": name, "sink": metadata.get("sink"), "steps": STEPS}
    warnings = [line for (line,) in database.query(statement("adopt/cutover/status/warnings"), params)]
    if adoption and share:
        table_faults = [fault.text() for fault in faults.of_table(database, adoption, share)]
        warnings += table_faults or head_start.missing(database, adoption)
    return {
        "statistics": database.rows(statement("dashboard/dashboard/native_table"), schema=schema, table=table),
        "warnings": warnings,
        "plots": _plots(read_plot_points(database, name), share),
        "sessions": database.rows(statement("adopt/cutover/status/sessions"), **params),
        "log": database.rows(statement("adopt/cutover/status/read_log"), **params),
    }
