"""The dashboard's pages of relays and claims, routes, what holds vacuum back, and the audit log."""

from functools import partial

from starlette.responses import Response

from relay.admin.status import RelayStatus, read_relays, read_version_warnings
from relay.basics.statements import statement
from relay.config.settings import Route, share_gaps
from relay.dashboard import lists
from relay.dashboard.causes import cause_values
from relay.dashboard.queries import Panel, PanelReader, Row
from relay.dashboard.site import Visit
from relay.dashboard.views.overview import stats_panel
from relay.database.horizon import holders, read_horizon

ROWS = 200
AUDIT_ROWS = 200
"""The number of audit rows read for a page. A command's run has one row for each of its transactions."""


def relays(visit: Visit) -> Response:
    versions = visit.panel(read_version_warnings, name="versions", primary=True)
    claims = _rows(visit, "claims", primary=True)
    return visit.render(
        "relays", relays=relays_panel(visit), versions=versions, claims=claims, rows=ROWS, **cause_values(visit)
    )


def relays_panel(visit: Visit) -> Panel[list[RelayStatus]]:
    """Read the running relays from the primary, because a standby cannot see which sessions are alive."""
    return visit.panel(read_relays, name="relays", primary=True)


def routes(visit: Visit) -> Response:
    panel = _rows(visit, "routes")
    shares = [Route(kind=row["kind"], sink=row["sink"], share=(row["lo"], row["hi"])) for row in panel.value or ()]
    return visit.render("routes", routes=panel, gaps=share_gaps(shares), handovers=_rows(visit, "handovers"))


def database(visit: Visit) -> Response:
    horizon = visit.panel(read_horizon, name="horizon", primary=True)
    standbys = {
        name: PanelReader(pool, None, {}).panel(partial(holders, server=name))
        for name, pool in visit.site.other_servers.items()
    }
    return visit.render("database", horizon=horizon, standbys=standbys, stats=stats_panel(visit), rows=lists.ROWS)


def audit(visit: Visit) -> Response:
    params = {"after": visit.params.get("after"), "window": AUDIT_ROWS}
    return visit.render(
        "audit", runs=visit.panel(lambda database: database.rows(statement("dashboard/dashboard/list_audit"), **params))
    )


def _rows(visit: Visit, name: str, *, primary: bool = False) -> Panel[list[Row]]:
    sql = statement(f"dashboard/dashboard/{name}")
    return visit.panel(lambda database: database.rows(sql, window=lists.WINDOW, rows=ROWS), name=name, primary=primary)
