"""Erases messages wherever the schema stores them: pending, dead, and in the history.

Messages move meanwhile: a settle puts one into the history, and a requeue or a replay into the outbox. So `erase` works
in rounds. A round erases pending and dead messages until one snapshot shows none, and then reads the history in steps.
If it finds nothing there, no selected message existed at that snapshot. Otherwise a replay may have copied one, and the
next round begins. It reads only the batches that are new.

Each batch of deletes is its own transaction, with its audit row. An interrupted erasure continues when it is run again.

All functions raise the errors of `Database.query`.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass, field
from itertools import groupby, islice
from typing import Any

from psycopg import Connection
from psycopg.errors import DeadlockDetected

from relay.admin import audit, erase_search
from relay.admin.erase_search import UNDELIVERED, MessageGroup, Place, Progress, Selection, Step
from relay.admin.stored_payloads import StoredPayloads
from relay.basics.statements import statement
from relay.claims.ctid import Ctids
from relay.database.connection import Database
from relay.errors import RelayError

BATCH_MESSAGES = 1000
BATCH_ROWS = 20
"""The maximum number of history rows that one transaction rewrites. A row has all the payloads of one settle."""
POLL_INTERVAL_S = 0.25


@dataclass(slots=True)
class Erasure:
    """The result of `erase`."""

    erased: Counter[tuple[str, Place]] = field(default_factory=Counter)
    """The number of erased messages, by sink and place."""
    claimed: set[int] = field(default_factory=set)
    """The ids of the messages that a relay was sending meanwhile, so that they may have reached the broker."""
    remaining: int = 0
    """The number of messages that stayed claimed or locked, and are not erased."""
    blocked: set[tuple[str, int]] = field(default_factory=set)
    """The sink and hash of each key that lost a message and is still blocked, because it has other messages."""
    unblocked: set[tuple[str, int]] = field(default_factory=set)
    """The sink and hash of each key that is no longer blocked, because none of its messages is left."""
    payloads: StoredPayloads | None = None
    """The objects of large payloads, which are deleted with their messages; None if no sink has any."""


def erase(
    database: Database,
    selection: Selection,
    *,
    wait: float,
    on_progress: Progress = erase_search.silent,
    payloads: StoredPayloads | None = None,
) -> Erasure:
    """Erase the selected messages. A claimed one is erased from wherever its settle leaves it.

    Args:
        wait: the seconds without any progress after which claimed and locked messages are left as `remaining`.
        payloads: the storages in which to delete the messages' objects too.
    """
    result = Erasure(payloads=payloads)
    if payloads is not None:
        # Delete the objects first. An unlabelled object can be found only through its message, so an interruption
        # between the two deletes would otherwise leave the object behind.
        payloads.note(erase_search.find(database, selection, on_progress))
        payloads.delete(everywhere=False)
    after_batch = 0
    while True:
        # A selected message in a batch up to this number is pending in the next snapshot, or its batch has committed.
        ((last_drawn_id, _),) = database.query(statement("admin/erase/begin"))
        with on_progress("erased", None) as advance:
            _erase_all(database, selection, UNDELIVERED, result, wait=wait, advance=advance)
        erased_before = result.erased.total()
        for step in erase_search.history_steps(database, selection, on_progress, after_batch):
            _erase_all(database, selection, step, result, wait=wait)
        if result.remaining or result.erased.total() == erased_before:
            break
        after_batch = last_drawn_id
    if payloads is not None:
        payloads.delete(everywhere=True)
    for sink, key_hash in erase_search.stuck_keys(database, selection):
        with database.transaction() as conn:
            audit.record(conn, _clean_keys(conn, sink, [key_hash], [], result))
    _clean_records(database, selection)
    return result


def _clean_records(database: Database, selection: Selection) -> None:
    """Remove the selected key or header value from the records of finished actions and replays."""
    tables = erase_search.mentions(database, selection)
    if "relay.actions" in tables:
        database.run(statement("admin/erase/delete_actions"), asdict(selection))
    if "relay.replays" in tables:
        database.run(statement("admin/erase/scrub_replays"), asdict(selection))


def _erase_all(
    database: Database,
    selection: Selection,
    step: Step,
    result: Erasure,
    *,
    wait: float,
    advance: Callable[[int], None] = lambda count: None,
) -> None:
    """Search and erase until a search finds nothing, or nothing could be erased for `wait` seconds."""
    give_up_at = time.monotonic() + wait
    while True:
        if step == UNDELIVERED:
            database.query(statement("admin/erase/await_replays"))
        groups = erase_search.find_in_step(database, selection, step)
        erased_before = result.erased.total()
        if result.payloads is not None:
            result.payloads.note(groups)
        for group in groups:
            for ids, addresses in _batches(group):
                erased_count = _erase_batch(
                    database, group, {"sink": group.sink, "ids": ids, "addresses": addresses}, result
                )
                result.erased += Counter({(group.sink, group.place): erased_count})
                advance(erased_count)
        if result.erased.total() > erased_before:
            give_up_at = time.monotonic() + wait
        elif groups and time.monotonic() < give_up_at:
            time.sleep(POLL_INTERVAL_S)
        else:
            result.remaining += sum(group.messages for group in groups)
            return


def _batches(group: MessageGroup) -> Iterator[tuple[list[int], list[str | None]]]:
    """Yield the ids and addresses for each transaction. Each history row is in one of them, and is rewritten once."""
    if group.place != "history":
        for start in range(0, len(group.ids), BATCH_MESSAGES):
            yield group.ids[start : start + BATCH_MESSAGES], group.addresses[start : start + BATCH_MESSAGES]
        return
    pairs = sorted(zip(group.addresses, group.ids, strict=True))
    rows = (list(row) for _, row in groupby(pairs, lambda pair: pair[0]))
    while batch := [pair for row in islice(rows, BATCH_ROWS) for pair in row]:
        yield [id for _, id in batch], [address for address, _ in batch]


def _erase_batch(database: Database, group: MessageGroup, batch: dict[str, Any], result: Erasure) -> int:
    """Erase one batch, and return the number of erased messages.

    After a deadlock, the result is 0, and the next search finds the messages again.
    """
    try:
        with database.transaction() as conn:
            if group.place == "history":
                erased_count = sum(
                    count for (count,) in conn.execute(statement("admin/erase/lock_batches"), batch, prepare=False)
                )
                conn.execute(statement("admin/erase/delete_batches"), batch, prepare=False)
                conn.execute(statement("admin/erase/rewrite_batches"), batch, prepare=False)
            else:
                erased_count = _erase_undelivered(conn, group, batch, result)
            audit.record(conn, erased_count)
    except RelayError as error:
        if not isinstance(error.__cause__, DeadlockDetected):
            raise
        return 0
    return int(erased_count)


def _erase_undelivered(conn: Connection[Any], group: MessageGroup, batch: dict[str, Any], result: Erasure) -> int:
    if group.place == "dead":
        deleted_rows = conn.execute(statement("admin/erase/delete_dead"), batch).fetchall()
    else:
        ids_by_ctid = dict(conn.execute(statement("admin/erase/lock_pending"), batch, binary=True).fetchall())
        params = {"ctids": Ctids(ids_by_ctid), "wait": True}
        unclaimed_ctids = Ctids(
            ctid for (ctid,) in conn.execute(statement("admin/messages/unclaimed"), params, binary=True)
        )
        result.claimed.update(ids_by_ctid[ctid] for ctid in ids_by_ctid.keys() - set(unclaimed_ctids))
        conn.execute(statement("admin/messages/withdraw"), {"ctids": unclaimed_ctids})
        deleted_rows = conn.execute(statement("admin/erase/delete_pending"), {"ctids": unclaimed_ctids}).fetchall()
    if deleted_rows:
        ids, hashes, errors, adoptions = map(list, zip(*deleted_rows, strict=True))
        if any(adoptions):
            conn.execute(statement("admin/erase/record_withdrawn"), {"ids": ids, "adoptions": adoptions})
        _clean_keys(conn, group.sink, hashes, errors, result)
    return len(deleted_rows)


def _clean_keys(conn: Connection[Any], sink: str, hashes: list[int], errors: list[int], result: Erasure) -> int:
    """Remove the erased messages' data from `relay.stuck_keys`, and return the number of deleted keys.

    `hashes` are those of the messages' keys, and `errors` those of their errors.
    """
    keys = {"sink": sink, "hashes": hashes, "errors": errors}
    is_blocked = dict(conn.execute(statement("admin/erase/lock_keys"), keys).fetchall())
    if not is_blocked:
        return 0
    conn.execute(statement("admin/erase/scrub_keys"), keys)
    deleted_hashes = {
        key_hash for (key_hash,) in conn.execute(statement("admin/erase/delete_keys"), keys, prepare=False)
    }
    blocked_keys = {(sink, key_hash) for key_hash, blocks in is_blocked.items() if blocks}
    result.unblocked |= {key for key in blocked_keys if key[1] in deleted_hashes}
    result.blocked = (result.blocked | blocked_keys) - result.unblocked
    return len(deleted_hashes)
