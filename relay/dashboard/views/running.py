"""The page of the running jobs."""

from starlette.responses import Response

from relay.admin import messages, running
from relay.dashboard.site import Visit

ROWS = 200


def jobs(visit: Visit) -> Response:
    panel = visit.panel(lambda database: running.listed(database, messages.Filters()), primary=True)
    return visit.render("running", jobs=panel, rows=ROWS)
