"""Queries and changes of pending messages, safe against relays that claim them at the same time.

There may be millions, so they are changed in batches by id, each in its own transaction. An interrupted command
continues when it is run again.
"""

import json
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Any, Literal, NamedTuple
from uuid import UUID

from psycopg import Connection
from psycopg.errors import DeadlockDetected

from relay.admin import audit
from relay.admin.attempts import failed_attempts
from relay.admin.dead import headers_at
from relay.basics.statements import statement
from relay.claims.ctid import Ctids, Ids, text_of_ctid
from relay.database.connection import Database
from relay.database.decoding import text_of, time_of
from relay.database.scans import query_by_scan, scan, snapshot
from relay.errors import RelayError

BATCH_MESSAGES = 1000
PAGE_MESSAGES = 100_000
"""The maximum number of messages that one search returns.

It is large because each search scans all scheduled and parked messages.
"""
PAGE_GROWTH_FACTOR = 10
"""The factor by which each page of search results is larger than the one before, up to `PAGE_MESSAGES`.

Early pages are small, as relays send those messages next.
"""
TRIES = 4
"""The maximum number of attempts to change a message that is locked, or was updated after the search."""
RETRY_S = 0.1
CLAIM_WAIT_S = 0.5
"""Seconds to wait before claimed messages are tried again."""
LAST_ID = 2**63 - 1

ChangeResult = Literal["changed", "too_late", "in_doubt", "in_order", "fanned_out", "duplicate", "consumed"]
"""The result of an operation for one message: `changed`, or the reason why it was left alone.

`too_late`: it was claimed, gone or locked. `in_doubt`: the broker may have it. `in_order`: its key's order depends on
it. A move has three more. `fanned_out`: the new sink may have had a copy. `duplicate`: its dedupe_key is in use there.
`consumed`: a consumer has read it from the new sink's broker.
"""
CtidsById = dict[int, bytes]
"""The ctid (PostgreSQL's physical row address) of each message by id, in id order."""


@dataclass(frozen=True, slots=True)
class Filters:
    """Filters for pending messages. None means no filter."""

    ids: list[int] | None = None
    message_ids: list[UUID] | None = None
    """Combined with `ids` by OR: a message matches if it is in either list."""
    sink: str | None = None
    kind: str | None = None
    """Pattern: `*` stands for any run of characters, `?` for one."""
    key: str | None = None
    dedupe_key: str | None = None
    header: str | None = None
    header_values: list[str] | None = None
    """The accepted values of `header`, as JSON texts."""
    states: list[str] | None = None
    """The accepted states, as `relay status` names them."""
    error: str | None = None
    """A substring of the last error."""
    newer_than: str | None = None
    """The earliest `created_at`, as timestamp text."""
    older_than: str | None = None
    last: int = LAST_ID
    """Only messages with an id up to this one. It keeps out messages that are written while a command runs."""
    expires_later: bool = False
    """True leaves out the messages that expire before their `run_at`."""
    parked: bool = True
    """False leaves out the parked messages. Those that wait for a slow destination count as due."""


class LiveMessage(NamedTuple):
    """A pending message without its headers and payload."""

    id: int
    sink: str
    kind: str
    key: str | None
    """The first 2,000 characters of the key."""
    message_id: UUID
    dedupe_key: str | None
    state: str
    attempts: int
    error: str | None
    created_at: datetime
    run_at: datetime | None
    expires_at: datetime | None


@dataclass(frozen=True, slots=True)
class Operation:
    """A change of pending messages that no relay has claimed, such as cancelling them.

    `write` makes the change, given the ctids (row addresses) of a locked batch. If `audited` is true, the number of
    changed messages goes to the audit log.
    """

    write: Callable[[Connection[Any], Ctids], object]
    spares: frozenset[ChangeResult] = frozenset()
    """The messages to leave unchanged.

    `in_doubt`: those that the broker may have. `in_order`: those that later messages of their key could overtake.
    """
    audited: bool = True
    claim_waits: int = 0
    """The number of retries for claimed messages, which their relay may release in the meantime."""


def cancel(conn: Connection[Any], ctids: Ctids) -> None:
    """Delete the pending messages at these row addresses, which the caller has locked."""
    conn.execute(statement("admin/messages/withdraw"), {"ctids": ctids})
    conn.execute(statement("admin/messages/cancel"), {"ctids": ctids})


CANCEL = Operation(cancel, frozenset(["in_doubt"]), claim_waits=4)
"""The operator's cancel. Its retries last longer than the second for which a relay keeps a prefetched job."""


def set_run_at(conn: Connection[Any], ctids: Ctids, run_at: str | None = None) -> None:
    """Reschedule the locked, unclaimed messages at these row addresses to `run_at`, a timestamp text. None: now."""
    conn.execute(statement("admin/messages/set_run_at"), {"ctids": ctids, "run_at": run_at})


def hand_over(conn: Connection[Any], ctids: Ctids) -> None:
    """Let relays send the locked, scheduled messages at these row addresses now, for the broker to keep until due."""
    conn.execute(statement("admin/messages/hand_over"), {"ctids": ctids})


def header_values(value: Any) -> list[str]:
    """Return the JSON texts that a header may have to match `value`, the VALUE of `--header NAME=VALUE`.

    A string that reads as a number or boolean matches that scalar too: `"7"` gives `['"7"', '7']`.
    """
    is_scalar = isinstance(value, str) and re.fullmatch(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?|true|false", value)
    return [json.dumps(value, ensure_ascii=False), *([value] if is_scalar else [])]


def count(database: Database, filters: Filters) -> tuple[int, Filters]:
    """Return the number of matching messages, and a copy of `filters` that excludes messages written later."""
    ((messages, last),) = query_by_scan(
        database, statement("admin/messages/count"), {**asdict(filters), "after": 0, "read": 0}
    )
    return messages, replace(filters, last=last)


def written_by_now(database: Database, filters: Filters) -> Filters:
    """Return a copy of `filters` that excludes messages written from now on."""
    return replace(filters, last=database.query(statement("claims/claims/last_id"))[0][0])


def listed(database: Database, filters: Filters, *, after: int = 0, limit: int | None = None) -> Iterator[LiveMessage]:
    """Yield the matching pending messages with an id above `after`, in id order.

    A message whose row is updated meanwhile may be missed.

    Args:
        limit: the size of the first page. It does not limit the result.
    """
    for page in _pages(database, filters, after, min(limit or PAGE_MESSAGES, PAGE_MESSAGES)):
        for batch in _batches(page):
            yield from _describe(database, batch)


def find(database: Database, filters: Filters, *, payload: bool) -> Iterator[dict[str, Any]]:
    """Yield each matching pending message as a dict of all its fields, including its headers and earlier errors.

    Its `payload` or `body` is included only if the argument `payload` is true.
    """
    names = ("priority", "max_attempts", "on_duplicate", "deaths", "prior_tokens", "past_errors", "waits_for")
    for page in _pages(database, filters, 0, BATCH_MESSAGES):
        for message in _describe(database, page):
            params = {"id": message.id, "ctids": Ctids([page[message.id]])}
            fields = message._asdict()
            for row in database.query(statement("admin/messages/details"), params):
                fields |= dict(zip(names, row, strict=True))
            fields["headers"] = headers_at(database, statement("admin/messages/headers"), params)
            for text, body in database.query(statement("admin/messages/payload"), params) if payload else ():
                fields |= {"payload": text_of(text, database.encoding)} if body is None else {"body": body}
            fields["failed_attempts"] = failed_attempts(
                database, message.id, text_of_ctid(page[message.id]), with_text=payload
            )
            yield fields


def change(database: Database, filters: Filters, operation: Operation) -> Iterator[Counter[ChangeResult]]:
    """Apply `operation` to the matching messages, batch by batch. Yields the number of messages by result for each.

    Each batch is committed on its own. A message that is locked or updated meanwhile is tried up to `TRIES` times, and
    then counts as `too_late`.

    Raises:
        DatabaseUnavailable, RelayError: as `Database.query`.
    """
    claimed_ids: list[int] = []
    for page in _pages(database, filters, 0, min(PAGE_GROWTH_FACTOR * BATCH_MESSAGES, PAGE_MESSAGES)):
        for attempt in range(1, TRIES + 1):
            missed_ids: list[int] = []
            for batch in _batches(page):
                results = _change_batch(database, batch, operation)
                missed_ids += batch.keys() - results.keys()
                if operation.claim_waits:
                    claimed_ids += [id for id, result in results.items() if result == "too_late"]
                    results = {id: result for id, result in results.items() if result != "too_late"}
                yield Counter(results.values())
            if not missed_ids:
                break
            time.sleep(RETRY_S * attempt)
            retry_filters = replace(filters, ids=missed_ids, message_ids=None)
            page = next(_pages(database, retry_filters, 0, PAGE_MESSAGES), {}) if attempt < TRIES else {}
            yield Counter({"too_late": len(missed_ids) - len(page)})
    if claimed_ids:
        time.sleep(CLAIM_WAIT_S)
        retry_filters = replace(filters, ids=claimed_ids, message_ids=None, states=None)
        retry_counts = sum(
            change(database, retry_filters, replace(operation, claim_waits=operation.claim_waits - 1)), Counter()
        )
        yield retry_counts + Counter({"too_late": len(claimed_ids) - retry_counts.total()})


def preview(database: Database, filters: Filters, operation: Operation) -> Counter[ChangeResult]:
    """Return the number of matching messages by the result that `change` would have now. It locks nothing."""
    batches = (batch for page in _pages(database, filters, 0, PAGE_MESSAGES) for batch in _batches(page))
    rows = (
        row for batch in batches for row in database.query(statement("admin/messages/preview"), _batch_params(batch))
    )
    return Counter(_result(operation, *flags) for flags in rows)


def _change_batch(database: Database, batch: CtidsById, operation: Operation) -> dict[int, ChangeResult]:
    """Apply `operation` to one batch, in one transaction. Return the result by id.

    Messages that could not be locked, or whose row has moved, are left out of the result; after a deadlock, all are.
    """
    try:
        with database.transaction() as conn:
            locked_rows = conn.execute(statement("admin/messages/lock"), _batch_params(batch), binary=True).fetchall()
            # Skip rows whose ctid has changed: they may not match the filters any more. `change` searches for them
            # again.
            locked_rows = [row for row in locked_rows if row[0] == batch[row[1]]]
            params = {"ctids": Ctids(row[0] for row in locked_rows), "wait": True}
            unclaimed_ctids = {
                ctid for (ctid,) in conn.execute(statement("admin/messages/unclaimed"), params, binary=True)
            }
            results = {id: _result(operation, ctid in unclaimed_ctids, *flags) for ctid, id, *flags in locked_rows}
            ctids = Ctids(ctid for ctid, id, *_ in locked_rows if results[id] == "changed")
            if ctids:
                operation.write(conn, ctids)
                audit.record(conn, len(ctids) * operation.audited)
    except RelayError as error:
        if not isinstance(error.__cause__, DeadlockDetected):
            raise
        return {}
    return results


def _result(operation: Operation, is_free: bool, in_doubt: bool, in_order: bool) -> ChangeResult:
    if not is_free:
        return "too_late"
    if in_doubt and "in_doubt" in operation.spares:
        return "in_doubt"
    return "in_order" if in_order and "in_order" in operation.spares else "changed"


def _pages(database: Database, filters: Filters, after: int, messages: int) -> Iterator[CtidsById]:
    expected = min(messages, BATCH_MESSAGES)  # The filters may match nothing, and then only a scan ends the search.
    while page := _find_page(database, filters, after=after, messages=messages, expected=expected):
        yield dict(page)
        if len(page) < messages:
            return
        after = page[-1][0]
        expected = messages = min(PAGE_GROWTH_FACTOR * messages, PAGE_MESSAGES)


def _find_page(
    database: Database, filters: Filters, *, after: int, messages: int, expected: int
) -> list[tuple[Any, ...]]:
    """Return the ids and ctids of up to `messages` matching messages above the id `after`, in id order."""
    params = {**asdict(filters), "after": after, "messages": messages, "expected": expected}
    # Use one snapshot, or the statements could miss a message that changes its state between them.
    with snapshot(database) as conn:
        # The statement is not prepared, because only a custom plan can drop the unused filters.
        rows = conn.execute(statement("admin/messages/find_ready"), params, binary=True, prepare=False).fetchall()
        page = [(id, ctid) for id, ctid, _ in rows if id is not None]
        params |= {"read": rows[0][-1], "last": page[-1][0] if len(page) == messages else filters.last}
        scanned_rows = scan(conn, statement("admin/messages/find_any"), params)
        if len(scanned_rows) == messages:
            # These rows are arbitrary matches. The page cannot extend beyond their highest id, so the server need not
            # sort any later rows.
            scanned_rows = scan(conn, statement("admin/messages/find"), params | {"last": max(scanned_rows)[0]})
    return sorted(page + scanned_rows)[:messages]


def _batches(page: CtidsById) -> Iterator[CtidsById]:
    ids = list(page)
    for start in range(0, len(ids), BATCH_MESSAGES):
        yield {id: page[id] for id in ids[start : start + BATCH_MESSAGES]}


def _batch_params(batch: CtidsById) -> dict[str, Any]:
    return {"ids": Ids(batch), "ctids": Ctids(batch.values())}


def _describe(database: Database, batch: CtidsById) -> Iterator[LiveMessage]:
    encoding = database.encoding
    for row in database.query(statement("admin/messages/describe"), _batch_params(batch)):
        texts = [text_of(value, encoding) if isinstance(value, bytes) else value for value in row[:-3]]
        yield LiveMessage._make([*texts, *(None if value is None else time_of(value) for value in row[-3:])])
