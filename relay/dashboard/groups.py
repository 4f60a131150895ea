"""Groups dead messages with similar errors.

The group sizes are exact if all matching messages can be read quickly. Otherwise the newest messages are counted, and
the rest are estimated from a sample.
"""

import os
import re
from collections import defaultdict
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from relay.basics.statements import statement
from relay.dashboard.lists import list_statement
from relay.dashboard.queries import BoundedDatabase, Row

WINDOW: Final = 50_000
"""The maximum number of dead messages that are examined one by one."""
MAX_MATCHES: Final = 10_000
"""The maximum number of matching messages that are counted one by one."""
SAMPLE_PAGES: Final = 500
MIN_SAMPLED: Final = 30
"""The number of sampled messages that a group needs for a size estimate. Smaller groups get a lower bound."""
_VARYING: Final = re.compile(r"\b(?=[\w-]*\d)[\w-]{4,}|\b\d\d?\b")
"""Matches ids, times and sizes in an error. Three-digit numbers are excluded, as they are usually status codes."""


class Group(NamedTuple):
    """Dead messages of one sink and kind whose errors differ only in numbers and ids."""

    sink: str
    kind: str
    error: str
    """The error text, with `…` for the parts that differ."""
    common: str
    """The longest text that was found in all errors of the group. The group's link filters by this text."""
    messages: int
    accuracy: str
    """What `messages` is: `exact`, an `estimate`, or a `minimum`."""
    last_died_at: datetime


def dead_groups(database: BoundedDatabase, params: Mapping[str, Any]) -> list[Group]:
    """Group by sink, kind and similar error the dead messages that match `params` (from `lists.dead_filter`), largest
    group first. Raises as `Database.query` does."""
    bounds = {"after": None, "window": WINDOW, "rows": MAX_MATCHES + 1}
    rows = database.rows(list_statement("dead_groups", "dead"), **params, **bounds)
    is_complete = sum(row["messages"] for row in rows) <= MAX_MATCHES and all(row["nth"] < WINDOW for row in rows)
    if not is_complete:
        lowest_id = min(row["id"] for row in rows)
        rows += database.rows(
            statement("dashboard/dashboard/sample_dead_groups"), **params, below=lowest_id, pages=SAMPLE_PAGES
        )
    rows_by_pattern: defaultdict[tuple[str, str, str], list[Row]] = defaultdict(list)
    for row in rows:
        if row["matches"]:
            rows_by_pattern[row["sink"], row["kind"], _VARYING.sub("…", row["error"])].append(row)
    groups = [_group(*names, rows, is_complete) for names, rows in rows_by_pattern.items()]
    return sorted(groups, key=lambda group: -group.messages)


def _group(sink: str, kind: str, pattern: str, rows: list[Row], is_complete: bool) -> Group:
    errors = list({row["error"] for row in rows})
    constant_parts = [part for part in pattern.split("…") if all(part in error for error in errors)]
    # Use the common prefix only if all errors were read. Unread errors may share only the pattern's constant parts.
    prefix = os.path.commonprefix(errors) if is_complete else ""  # noqa: RUF071  (texts, not paths)
    common = max([prefix, *constant_parts], key=len)
    messages = sum(row["messages"] for row in rows)
    accuracy = "exact" if is_complete else "minimum"
    if sum(row["messages"] for row in rows if "weight" in row) >= MIN_SAMPLED:
        messages = round(sum(row["messages"] * row.get("weight", 1) for row in rows))
        accuracy = "estimate"
    error_text = errors[0] if len(errors) == 1 and is_complete else pattern
    return Group(sink, kind, error_text, common, messages, accuracy, max(row["died_at"] for row in rows))
