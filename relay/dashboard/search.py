"""The search for a message through all pending, dead and delivered messages.

No index has keys or ids, because every insert would pay for it. So a search reads everything, in steps: a request reads
for `lists.SEARCH_S` seconds and returns a `Position`, at which the next request goes on. The server keeps no state, and
no snapshot outlives a statement. The tables are read in the order in which a message passes them, so one that dies or
is delivered meanwhile is still found. A requeue goes against that order, and an update can move a row to an earlier
page. So pending and dead messages are read twice.
"""

import json
import re
import time
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple
from uuid import UUID

from psycopg.sql import NULL, SQL, Identifier

from relay.admin import jids
from relay.admin.messages import LAST_ID, header_values
from relay.basics.statements import statement
from relay.dashboard import lists, masks
from relay.dashboard.queries import BoundedDatabase, Row
from relay.errors import UsageError

FIRST_PAGES: Final = 128
"""The table pages that the first statement of a request reads. Each quick statement doubles the number."""
MAX_PAGES: Final = 8192
QUICK_S: Final = 0.1
MESSAGES_PER_PAGE: Final = 25
"""The number of dead or delivered messages that count as one page."""
MAX_SEEN: Final = 100
"""The number of matches at which the second passes are skipped, because the URL has to carry the id of each match."""
REPEAT_SUFFIX: Final = "_again"
_ESCAPE: Final = re.compile(r"\\(?:[nrt]|x(?!00)[0-9a-f]{2}|u(?!0000|d[89a-f])[0-9a-f]{4})")


class Terms(NamedTuple):
    """The possible interpretations of a search text. A message matches if it satisfies any of them."""

    texts: list[str]
    """The accepted values of `key`, `dedupe_key` and `kind`."""
    id: int | None = None
    message_id: UUID | None = None
    pattern: str | None = None
    """A pattern for `kind`, with `*`."""
    header: str | None = None
    header_values: list[str] | None = None
    """The accepted values of `header`, as JSON texts."""
    jid: bytes | None = None
    """The start of `message_id`."""


class Position(NamedTuple):
    """The position after which a search continues. In a URL it is written as `pending.12.3`, followed by `seen`."""

    source: str
    """The pass: one of `STARTS`."""
    major: int
    """A page of `relay.outbox`, the id of a dead message, or a batch of the history."""
    minor: int = 0
    """The row in that page, or the message in that batch."""
    seen: tuple[int, ...] = ()
    """The ids of the first matches, which a second pass does not show again."""

    def __str__(self) -> str:
        return ".".join(map(str, (self.source, self.major, self.minor, *self.seen)))

    @property
    def table(self) -> str:
        """`pending`, `dead` or `delivered`."""
        return self.source.removesuffix(REPEAT_SUFFIX)

    @property
    def skipped(self) -> list[int]:
        """The ids that this pass leaves out."""
        return list(self.seen) if self.source.endswith(REPEAT_SUFFIX) else []


class Step(NamedTuple):
    """The result of a part of a search."""

    rows: list[Row]
    next: Position | None
    """None if there is nothing left to read."""
    done: float = 0.0
    """Roughly, the fraction of `next.source` that has been read."""


STARTS: Final = (
    Position("pending", 0),
    Position("dead", LAST_ID),
    Position("pending" + REPEAT_SUFFIX, 0),
    Position("dead" + REPEAT_SUFFIX, LAST_ID),
    Position("delivered", LAST_ID),
)
SOURCES: Final = [start.source for start in STARTS]


def read_terms(text: str) -> Terms:
    """Return the possible interpretations of the text in the search box."""
    stripped_text = text.strip()
    is_quoted = len(stripped_text) > 2 and stripped_text[0] == stripped_text[-1] and stripped_text[0] in "\"'"
    unquoted = stripped_text[1:-1] if is_quoted else stripped_text
    # Pages show control characters as escapes, and people copy keys from there.
    unescaped = _ESCAPE.sub(lambda match: match[0].encode().decode("unicode_escape"), stripped_text)
    terms = Terms(list({text, stripped_text, unquoted, unescaped}), pattern=unquoted if "*" in unquoted else None)
    with suppress(UsageError):
        terms = terms._replace(id=lists.number(unquoted.removeprefix("#").replace(",", "")))
    with suppress(ValueError):
        terms = terms._replace(message_id=UUID(unquoted))
    if jid := jids.parse(unquoted):
        terms = terms._replace(jid=jids.prefix(jid))
    if match := re.fullmatch(r"([^\s=]+?)(?:\s*=\s*|:\s+)(.+)", stripped_text, re.DOTALL):
        terms = terms._replace(
            header=match[1], header_values=header_values(match[2].removeprefix('"').removesuffix('"'))
        )
    return terms


def header_refusal(header: str, payloads: str, mask_paths: Iterable[str]) -> str | None:
    """Return why a user with this `payloads` setting may not select messages by `header`, or None if it is allowed.

    Without this check, a user could confirm a guess at a hidden value by searching for it.
    """
    if payloads == "none":
        return "your user may not see headers"
    text = json.dumps({header: 0}).encode()
    if payloads == "masked" and masks.masked(text, masks.paths_under("headers", mask_paths)) != text:
        return "this header is masked"
    return None


def read_position(text: str | None) -> Position:
    """Parse a position from a URL; None is the start. Raises `UsageError`."""
    if text is None:
        return STARTS[0]
    match = re.fullmatch(r"(\w+)\.([0-9]+)\.([0-9]{1,9})((?:\.[0-9]+)*)", text)
    if not match or match[1] not in SOURCES:
        raise UsageError("expected a position for after, as in the links of the search")
    return Position(match[1], lists.number(match[2]), int(match[3]), tuple(map(lists.number, match[4].split(".")[1:])))


def step(database: BoundedDatabase, terms: Terms, position: Position, rows: int) -> Step:
    """Search on from `position` until `rows` messages are found, or for `lists.SEARCH_S` seconds. Raises as
    `Database.query` does."""
    matches: list[Row] = []
    pages = FIRST_PAGES
    deadline = time.monotonic() + lists.SEARCH_S
    while True:
        started_at = time.monotonic()
        read = _pending if position.table == "pending" else _newest_first
        part = read(database, terms, position, pages, rows - len(matches))
        matches += part.rows
        seen = (*position.seen, *(row["id"] for row in part.rows))[:MAX_SEEN]
        if len(matches) == rows:
            return Step(matches, Position(position.source, matches[-1]["major"], matches[-1]["minor"], seen), part.done)
        if part.next:
            position = part.next._replace(seen=seen)
            if time.monotonic() - started_at < QUICK_S:
                pages = min(2 * pages, MAX_PAGES)
        elif later_passes := STARTS[SOURCES.index(position.source) + 1 :]:
            next_pass = later_passes[0] if len(seen) < MAX_SEEN else later_passes[-1]
            position = next_pass._replace(seen=seen)
            pages = FIRST_PAGES
        else:
            return Step(matches, None)
        if time.monotonic() > deadline:
            return Step(matches, position, part.done)


def pending_message(database: BoundedDatabase, id: int, page: int) -> list[Row]:
    """Return a list with the pending message `id` if it is in this page of `relay.outbox`, else an empty one."""
    return _matches(database, "pending", Terms([], id), 1, after=f"({page},0)", before=f"({page + 1},0)")


def dead_message(database: BoundedDatabase, id: int) -> list[Row]:
    """Return a list with the dead message `id`, or an empty one."""
    return _matches(database, "dead", Terms([], id), 1, lowest=id, highest=id)


def matched_by(terms: Terms, row: Row) -> str:
    """Return the name of the field by which the search found the message `row`."""
    if terms.jid == jids.prefix(row["message_id"]):
        return "jid"
    for name in ("id", "message_id"):
        if row[name] == getattr(terms, name):
            return name
    for name in ("key", "dedupe_key", "kind"):
        if row[name] in terms.texts:
            return name
    if terms.header:
        return "header"
    return "kind" if terms.pattern else "key"


def _pending(database: BoundedDatabase, terms: Terms, position: Position, pages: int, rows: int) -> Step:
    ((total,),) = database.query(statement("dashboard/dashboard/outbox_pages"))
    end = min(position.major + pages, total)
    bounds = {"after": f"({position.major},{position.minor})", "before": f"({end},0)"}
    matches = _matches(database, "pending", terms, rows, skipped=position.skipped, **bounds)
    return Step(matches, Position(position.source, end), end / total) if end < total else Step(matches, None)


def _newest_first(database: BoundedDatabase, terms: Terms, position: Position, pages: int, rows: int) -> Step:
    highest = position.major if position.minor else position.major - 1
    params = {"highest": highest, "messages": pages * MESSAGES_PER_PAGE}
    ((lowest, first, last),) = database.query(statement(f"dashboard/dashboard/range_of_{position.table}"), params)
    if lowest is None:
        return Step([], None)
    bounds = {"lowest": lowest, "highest": highest, "before": position.minor or None}
    matches = _matches(database, position.table, terms, rows, skipped=position.skipped, **bounds)
    if lowest > first:
        return Step(matches, Position(position.source, lowest), (last - lowest) / (last - first))
    return Step(matches, None)


def _matches(database: BoundedDatabase, source: str, terms: Terms, rows: int, **bounds: Any) -> list[Row]:
    # Leave out `headers` unless it is searched, because merely naming a column requires the privilege to read it.
    sql = SQL(statement(f"dashboard/dashboard/search_{source}")).format(
        headers=Identifier("headers") if terms.header else NULL
    )
    matches = database.rows(sql, **terms._asdict(), **{"skipped": [], **bounds}, rows=rows)
    for row in matches:
        attempts, errors, *_ = json.loads(row.pop("failures") or "[0, []]")
        row.update(attempts=attempts, errors=errors or [], source=source)
    return matches
