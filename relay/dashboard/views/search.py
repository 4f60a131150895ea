"""The page of the search box: the messages that one step of a search found, each with its trace."""

from functools import partial

from starlette.responses import Response

from relay.basics.statements import statement
from relay.dashboard import lists, search
from relay.dashboard.causes import message_values
from relay.dashboard.queries import Panel
from relay.dashboard.site import Visit
from relay.dashboard.views.overview import sinks_panel, tables_panel

ROWS = 20
"""The number of messages after which a search waits for the user to ask for more."""


def results(visit: Visit) -> Response:
    text = visit.params.get("q", "")
    site = visit.site
    terms = search.read_terms(text)
    position = search.read_position(visit.params.get("after"))
    refusal = _header_refusal(visit, terms.header) if terms.header else None
    if refusal:
        terms = terms._replace(header=None, header_values=None)
    reader = site.operator_reader() if terms.header and site.operator else visit.reader
    earlier_matches = lists.found_before(visit.params, ROWS)
    read = partial(search.step, terms=terms, position=position, rows=ROWS - earlier_matches)
    step: Panel[search.Step] = reader.panel(read) if text.strip() else Panel()
    return visit.render(
        "search",
        live=False,
        step=step,
        before=earlier_matches,
        most=ROWS,
        sources=search.SOURCES,
        matched_by=partial(search.matched_by, terms),
        header_refusal=refusal,
        sinks=sinks_panel(visit),
        tables=tables_panel(visit),
        searched_id=terms.id,
        **message_values(visit, step.value.rows if step.value else []),
    )


def _header_refusal(visit: Visit, header: str) -> str | None:
    if refusal := search.header_refusal(header, visit.person.payloads, visit.site.config.masks):
        return refusal
    if visit.site.operator:
        return None
    may_read = visit.panel(lambda database: database.query(statement("dashboard/dashboard/may_read_headers"))[0][0])
    return "the dashboard reads them through operator_url, which is not set" if may_read.value is False else None
