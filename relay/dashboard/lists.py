"""Paginated searches in tables with millions of rows.

A statement reads one window: the next `WINDOW` entries of one index, after a position (the `window_` statements of
`sql/dashboard/dashboard.sql`). Filters that the index does not have are applied inside the window. So a statement costs
the same with five million rows as with five thousand.
"""

import re
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from psycopg.sql import SQL, Composed

from relay.basics.statements import statement
from relay.dashboard.queries import BoundedDatabase, Row
from relay.errors import UsageError

WINDOW: Final = 10_000
ROWS: Final = 50
"""The number of rows on a page."""
SEARCH_S: Final = 0.3
"""Seconds after which a request starts no more statements of a search. The browser asks for the rest."""
INDEXES: Final = {
    "due": "outbox_ready",
    "later": "outbox_scheduled",
    "retrying": "outbox_scheduled",
    "held": "outbox_waiting",
    "keys": "outbox_waiting",
}
"""The index that contains each state's messages. Due messages that are parked for a slow destination are listed last,
from the index of `held`."""


class Page(NamedTuple):
    """One page of search results."""

    rows: list[Row]
    next: str | None
    """The position at which the next page starts; None if there are no more rows."""
    looked: int = 0
    """The number of rows examined, if time ran out before the page was full; else 0."""


def search(database: BoundedDatabase, name: str, params: Mapping[str, Any], after: str | None, *, rows: int) -> Page:
    """Return a page of up to `rows` matches of the statement `dashboard/dashboard/list_NAME`. Rows are examined for
    `SEARCH_S` seconds, so a page may be short or empty and still have a next one. Raises as `Database.query` does.

    Args:
        params: the statement's filters. `index` names the index to scan, if that differs from `name`.
        after: `Page.next` of the previous page; None for the first.
    """
    index = params.get("index", name)
    if index == INDEXES["due"] and after is not None and after.endswith("|parked"):
        index = INDEXES["held"]
    matches: list[Row] = []
    examined_rows = 0
    deadline = time.monotonic() + SEARCH_S
    while True:
        # Use a smaller window for parked messages, because each needs a look-up of its key to determine its state.
        window = WINDOW // 2 if index == INDEXES["held"] else WINDOW
        # One extra row shows whether there is a next page.
        limit = rows + 1 - len(matches)
        window_rows = database.rows(list_statement(name, index), **params, after=after, window=window, rows=limit)
        matches += [row for row in window_rows if row["matches"]]
        if len(matches) > rows:
            return Page(matches[:rows], matches[rows - 1]["position"])
        if not window_rows or window_rows[-1]["nth"] < window:
            if index != INDEXES["due"]:
                return Page(matches, None)
            index = INDEXES["held"]
            after = None
            continue
        after = window_rows[-1]["position"]
        examined_rows += window
        if time.monotonic() > deadline:
            return Page(matches, after, examined_rows if len(matches) < rows else 0)


def found_before(params: Mapping[str, str], rows: int) -> int:
    """Return the number of matches that earlier steps have put on a page of `rows`, from the request parameter `found`.
    Raises `UsageError`."""
    return min(number(params.get("found", "0")), rows - 1)


def dead_filter(params: Mapping[str, str]) -> dict[str, Any]:
    """Return the filter for dead messages from the request parameters `params`: `sink`, `kind`, `error` and `expired`,
    as in `relay.admin.dead.Filters`. Raises `UsageError` if `expired` is given and is not `yes` or `no`."""
    expired = {None: None, "yes": True, "no": False}
    if params.get("expired") not in expired:
        raise UsageError("expected yes or no for expired")
    return {name: params.get(name) for name in ("sink", "kind", "error")} | {"expired": expired[params.get("expired")]}


def live_filter(params: Mapping[str, str]) -> dict[str, Any]:
    """Return the filter for pending messages from the request parameters `params`: fields of
    `relay.admin.messages.Filters`, and the `index` to scan. The state `due` includes claimed messages. Raises
    `UsageError` without a sink or a state of `INDEXES`."""
    state = params.get("state")
    if state not in INDEXES or "sink" not in params:
        raise UsageError(f"expected a sink, and one of these states: {', '.join(INDEXES)}")
    texts = {name: params.get(name) for name in ("sink", "kind", "key", "error")}
    return texts | {"states": ["due", "claimed"] if state == "due" else [state], "index": INDEXES[state]}


def number(text: str) -> int:
    """Parse an id from a request. Raises `UsageError`."""
    if not re.fullmatch(r"[0-9]{1,19}", text) or int(text) >= 2**63:
        raise UsageError("expected an id, which is a whole number")
    return int(text)


def list_statement(outer: str, window: str) -> Composed:
    """Return the statement `dashboard/dashboard/list_OUTER` with the subquery `dashboard/dashboard/window_WINDOW`."""
    return SQL(statement(f"dashboard/dashboard/list_{outer}")).format(
        window=SQL(statement(f"dashboard/dashboard/window_{window}"))
    )
