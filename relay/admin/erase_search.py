"""Finds the messages that `relay erase` selects: pending and dead ones at once, and those of the history in steps.

Nothing here changes a row. All functions raise the errors of `Database.query`.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import asdict, dataclass, replace
from itertools import chain
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

from relay.admin import jids
from relay.basics.statements import statement
from relay.database.connection import Database

Place = Literal["pending", "dead", "history"]
PLACES: Final[tuple[Place, ...]] = ("pending", "dead", "history")

PAGE_MESSAGES = 100_000
"""The maximum number of messages that one search returns for each sink and `Place`."""
STEP_BYTES = 1_000_000
"""The stored size of the message_ids, keys and headers that one step reads from the history."""
STEP_ROWS = 2000
"""The maximum number of history rows that one step reads."""

Progress = Callable[[str, int | None], AbstractContextManager[Callable[[int], None]]]
"""A reporter of progress, such as `relay.runtime.terminal.progress`."""


class Step(NamedTuple):
    """The first and the last history batch that one search reads."""

    lowest: int | None
    highest: int | None


UNDELIVERED: Final = Step(None, None)
"""The search of pending and dead messages."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The messages to erase. All given conditions must match; the fields are as in `relay.admin.messages.Filters`."""

    message_ids: list[UUID] | None = None
    key: str | None = None
    header: str | None = None
    header_values: list[str] | None = None
    sink: str | None = None
    kind: str | None = None
    last: int = 0
    """The highest id when `select` ran. Later messages match only as copies of one created before `began`."""
    began: str = "-infinity"


class MessageGroup(NamedTuple):
    """The selected messages of one sink that are all pending, all dead, or all in the history."""

    place: Place
    sink: str
    messages: int
    ids: list[int]
    """The ids of the first `PAGE_MESSAGES`."""
    addresses: list[str | None]
    """For each of `ids`: its ctid if it is pending, or its batch in the history."""
    message_ids: list[UUID]


def silent(label: str, total: int | None) -> AbstractContextManager[Callable[[int], None]]:
    return nullcontext(lambda count: None)


def select(
    database: Database, selection: Selection, ids: list[int] | None = None, on_progress: Progress = silent
) -> Selection:
    """Return a copy of `selection` that excludes the messages written from now on.

    Args:
        ids: row ids. Their message_ids are added to the selection, so that the copies in other sinks match too.
            So are those of the jids among `selection.message_ids`.

    Raises:
        ValueError: there is no message, key or header to select by, so everything would match.
    """
    if ids is None and selection.message_ids is None and selection.key is None and selection.header is None:
        raise ValueError("expected a message, a key or a header to select by, got none")
    ((last, began),) = database.query(statement("admin/erase/begin"))
    params = {"ids": ids or [], "jids": jids.prefixes(selection.message_ids)}
    if ids is not None or params["jids"]:
        rows = _query(database, "undelivered_ids", **params)
        for step in history_steps(database, Selection(), on_progress):
            rows += _query(database, "delivered_ids", **params, **step._asdict())
        selection = replace(
            selection,
            message_ids=[*(selection.message_ids or ()), *dict.fromkeys(message_id for (message_id,) in rows)],
        )
    return replace(selection, last=last, began=began)


def find(database: Database, selection: Selection, on_progress: Progress = silent) -> list[MessageGroup]:
    """Return the selected messages in groups, each of one sink and place. `selection` is a result of `select`. A
    message that is delivered meanwhile may be in two groups.
    """
    groups = find_in_step(database, selection, UNDELIVERED)
    for step in history_steps(database, selection, on_progress):
        groups += find_in_step(database, selection, step)
    return groups


def unconditional_ids(selection: Selection) -> list[UUID]:
    """Return the selection's message_ids if it has no key, header or kind condition.

    These ids match even if their messages are no longer in the database.
    """
    if (selection.key, selection.header, selection.kind) != (None, None, None):
        return []
    return list(selection.message_ids or ())


def owners(database: Database, selection: Selection, message_ids: list[UUID]) -> Iterator[tuple[Any, ...]]:
    """Yield each message that has one of these ids: its sink, its message_id, whether it is selected, and the SHA-256
    of its content."""
    for step in chain([UNDELIVERED], history_steps(database, selection, silent)):
        yield from _query(database, "owners", **asdict(selection), **step._asdict(), shared=message_ids)


def stuck_keys(database: Database, selection: Selection) -> list[tuple[Any, ...]]:
    """Return the sink and hash of the selected stuck keys, if the selection is by key alone.

    `erase` deletes these keys even if they have no messages.
    """
    if selection.key is None or (selection.message_ids, selection.header, selection.kind) != (None, None, None):
        return []
    return database.query(statement("admin/erase/keys_named"), asdict(selection))


def mentions(database: Database, selection: Selection) -> dict[str, int]:
    """Return, by table, the number of operators' records that have the selection's key or header value."""
    return dict(database.query(statement("admin/erase/mentions"), asdict(selection)))


def old_statistics(database: Database) -> list[str]:
    """Return the tables whose planner statistics still have content from before the schema kept it out."""
    return [name for (name,) in database.query(statement("admin/erase/old_statistics"))]


def _query(database: Database, name: str, **params: Any) -> list[tuple[Any, ...]]:
    with database.transaction() as conn:
        # The statement is not prepared, because only a custom plan can drop the unused filters.
        return conn.execute(statement(f"admin/erase/{name}"), params, binary=True, prepare=False).fetchall()


def find_in_step(database: Database, selection: Selection, step: Step) -> list[MessageGroup]:
    return [
        MessageGroup(*row)
        for row in _query(database, "find", **asdict(selection), **step._asdict(), most=PAGE_MESSAGES)
    ]


def history_steps(database: Database, selection: Selection, on_progress: Progress, after: int = 0) -> Iterator[Step]:
    """Yield steps that cover the existing history batches with a number above `after`, oldest first."""
    ((last_batch,),) = _query(database, "last_batch", sink=selection.sink)
    params = {**asdict(selection), "upto": last_batch, "bytes": STEP_BYTES, "batches": STEP_ROWS}
    first_batch = None
    percent = 0
    with on_progress("percent of the history searched", 100) as advance:
        while after < last_batch:
            ((lowest, after),) = _query(database, "next_batches", **params, after=after)
            if lowest is None:
                return
            yield Step(lowest, after)
            first_batch = first_batch or lowest
            previous_percent = percent
            percent = 100 * (after - first_batch + 1) // (last_batch - first_batch + 1)
            advance(percent - previous_percent)
