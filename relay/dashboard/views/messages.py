"""The lists of waiting messages, dead messages and stuck keys."""

from collections.abc import Mapping
from typing import Any

from starlette.responses import Response

from relay.admin.keys import NEXT_TRY
from relay.basics.statements import statement
from relay.config.settings import UNROUTED
from relay.dashboard import lists
from relay.dashboard.causes import MAX_WAITING, cause_values, message_values
from relay.dashboard.groups import dead_groups
from relay.dashboard.jobs import JobSummary, read_jobs
from relay.dashboard.queries import Panel
from relay.dashboard.site import Visit
from relay.dashboard.views.overview import MAX_HOLDS, hold_values, sinks_panel, stats_panel, tables_panel
from relay.runtime.log import log

GROUPS = 20


def waiting(visit: Visit) -> Response:
    stats = stats_panel(visit)
    names = _sink_names(visit)
    # Store the defaults as parameters, so that the page's links and refreshes keep the same sink and state.
    visit.params = query = {"sink": names[0], "state": "due", **_longest_wait(visit), **visit.params}
    params = lists.live_filter(query)
    return visit.render(
        "messages",
        **_with_jobs(visit, _page(visit, "messages", params)),
        **cause_values(visit),
        stats=stats,
        tables=tables_panel(visit, query["sink"]),
        names=names,
        chosen=_select_params(query, "sink", "state", "kind", "key", "error"),
        states=lists.INDEXES,
    )


def dead(visit: Visit) -> Response:
    params = lists.dead_filter(visit.params)
    is_first = "after" not in visit.params
    values = _with_jobs(visit, _page(visit, "dead", params))
    return visit.render(
        "dead",
        **values,
        **message_values(visit, values["page"].value.rows if values["page"].value else []),
        groups=visit.panel(lambda database: dead_groups(database, params)) if is_first else Panel([]),
        filter=_select_params(visit.params, *params),
        most_groups=GROUPS,
        stats=stats_panel(visit),
        names=_sink_names(visit),
    )


def keys(visit: Visit) -> Response:
    params = {"sink": visit.params.get("sink"), "everything": "all" in visit.params, "most_waiting": MAX_WAITING + 1}
    return visit.render(
        "keys",
        **_page(visit, "keys", params),
        **hold_values(visit, lists.ROWS),
        **cause_values(visit),
        names=_sink_names(visit),
        next_try=NEXT_TRY,
        most_waiting=MAX_WAITING,
        most_holds=MAX_HOLDS,
    )


def _longest_wait(visit: Visit) -> dict[str, str]:
    """Return the `sink` and `state` with the longest wait, as defaults for a request that names neither."""
    if visit.params.keys() & {"sink", "state"}:
        return {}
    panel = visit.panel(lambda database: database.rows(statement("dashboard/dashboard/longest_wait")))
    return panel.value[0] if panel.value else {}


def _select_params(query: Mapping[str, str], *names: str) -> dict[str, str]:
    """Return the request parameters in `query` that are among `names`, so that a list's buttons send the filter that is
    shown, and nothing else from the URL."""
    return {name: query[name] for name in names if name in query}


def _page(visit: Visit, name: str, params: Mapping[str, Any]) -> dict[str, Any]:
    """Return the template values for one page of a list.

    A page with an unfinished search does not refresh itself, because that would restart the search.
    """
    earlier_matches = lists.found_before(visit.params, lists.ROWS)
    examined_rows = lists.number(visit.params.get("looked", "0"))
    after = visit.params.get("after")
    rows = lists.ROWS - earlier_matches
    page = visit.panel(lambda database: lists.search(database, name, params, after, rows=rows))
    return {
        "page": page,
        "before": earlier_matches,
        "looked": examined_rows,
        "live": not (page.value and page.value.looked),
    }


def _with_jobs(visit: Visit, values: dict[str, Any]) -> dict[str, Any]:
    """Add `jobs` to the values of `_page`, if the user may see payloads: the queues, and on request the arguments."""
    person = visit.person
    page = values["page"].value
    jobs: Panel[dict[int, JobSummary]] = Panel()
    if person.payloads == "none" or not (page and page.rows):
        return values | {"jobs": jobs}
    arguments = "arguments" in visit.params
    paths = visit.site.config.masks if person.payloads == "masked" else ()
    jobs = visit.site.operator_reader().panel(
        lambda database: read_jobs(database, page.rows, paths, arguments=arguments)
    )
    if not arguments:
        return values | {"jobs": jobs}
    for id in jobs.value or ():
        log.info("payload was shown", code="dashboard_payload_shown", user=person.name, id=id, payloads=person.payloads)
    # A page that shows arguments does not refresh itself, because every view of a payload is logged.
    return values | {"jobs": jobs, "live": False}


def _sink_names(visit: Visit) -> list[str]:
    """Return the sink names that a filter offers: those in `relay.sinks`, `unrouted`, and the one in the URL."""
    applied = [sink["name"] for sink in sinks_panel(visit).value or ()]
    return list(dict.fromkeys(filter(None, [*applied, UNROUTED, visit.params.get("sink")])))
