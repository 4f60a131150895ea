"""The page of one sink: its numbers, plots, destinations, relays, routes and settings."""

import json

from starlette.responses import Response

from relay.basics.statements import statement
from relay.config.effective import effective_of_sink
from relay.config.masking import mask_url
from relay.dashboard.site import Visit
from relay.dashboard.views.overview import backlog, plot_values
from relay.errors import UsageError


def sink(visit: Visit) -> Response:
    name = visit.request.path_params["name"]
    settings = visit.site.settings
    if not name.isprintable():
        raise UsageError("expected the name of a sink")
    values = backlog(visit, name)
    is_known = name in values["applied"] or name in settings.sinks or name in settings.broken
    if not is_known and not values["sinks"].problem:
        return visit.refuse(404, "No such sink", f'The sink "{name}" is neither in the database nor configured.')
    relays = visit.panel(
        lambda database: database.rows(statement("dashboard/dashboard/relays_of_sink"), sink=name), primary=True
    )
    routes = visit.panel(lambda database: database.rows(statement("dashboard/dashboard/routes")), name="routes")
    brokers = {relay["destination"] for relay in relays.value or ()}
    effective = [
        setting._replace(value=json.dumps(setting.value, ensure_ascii=False, default=str))
        for setting in effective_of_sink(settings, name)
    ]
    return visit.render(
        "sink",
        **values,
        **plot_values(visit, name, values["stats"].value),
        name=name,
        relays=relays,
        routes=routes,
        brokers=sorted(mask_url(broker) for broker in brokers if broker),
        effective=effective,
        is_complete=name in settings.sinks,
    )
