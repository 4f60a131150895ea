"""Moves pending messages to another sink in batches, while relays and writers keep running.

Messages keep their ids. In an ordered sink, they therefore go ahead of the later messages of their keys, which a sink
switch holds back. Two rules keep a key in order between two ordered sinks. The key moves whole, or not at all. And the
old sink is paused, so that it cannot send the end of a key whose beginning has moved.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import asdict, replace
from functools import partial
from typing import Any, NamedTuple

from psycopg import Connection

from relay.admin import audit
from relay.admin.messages import BATCH_MESSAGES, PAGE_MESSAGES, RETRY_S, TRIES, ChangeResult, Filters
from relay.basics.statements import statement
from relay.claims.ctid import Ctids, Ids
from relay.database.connection import Database
from relay.database.locks import NoticeCallback, in_pieces
from relay.database.scans import query_by_scan
from relay.database.schema import set_identities
from relay.errors import ActionRequired
from relay.runtime.terminal import counted

BATCH_BYTES = 32 << 20
"""The maximum number of stored bytes that one transaction copies, unless a single message is larger."""
CLAIM_WAIT_S = 5.0
"""Seconds to wait for the paused sink's claims to end. A key that is still claimed afterwards is skipped."""
ISOLATE_TIMEOUT_S = 5.0
"""Seconds that a batch may spend on finding the messages whose dedupe_key an open transaction is writing."""
MAX_LISTED_DUPLICATES = 10
PAUSE_REASON = "relay messages move is running, or was interrupted: run it again"


class Candidate(NamedTuple):
    """A message that matches the filters."""

    id: int
    ctid: bytes
    key_hash: int | None
    """None if the message has no order to keep."""
    size_bytes: int


class Move:
    """One move of the messages that match `filters`, from `filters.sink` to `to_sink`.

    Args:
        as_routed: move only the messages that the routes now assign to `to_sink` instead of their current sink.
        copies: also the messages that were written to several sinks.
        force: also the messages that the old broker may have, and those that wait for a message outside the sink.
        on_notice: called with a line for the operator.
    """

    def __init__(
        self,
        database: Database,
        filters: Filters,
        to_sink: str,
        *,
        as_routed: bool = False,
        copies: bool = False,
        force: bool = False,
        on_notice: NoticeCallback = lambda text: None,
    ) -> None:
        self._database = database
        self._filters = filters
        self._on_notice = on_notice
        self._params: dict[str, Any] = {"sink": filters.sink, "to_sink": to_sink}
        from_ordered, to_ordered, _ = database.query(statement("admin/move/sinks"), self._params)[0]
        self._params |= {"as_routed": as_routed, "copies": copies, "force": force}
        self._params["keeps_order"] = from_ordered and to_ordered
        self._skipped_keys: set[int | None] = set()
        self._moved_keys: set[int | None] = set()
        self._duplicates: list[int] = []
        if from_ordered and not to_ordered:
            on_notice(f'Warning: sink "{to_sink}" is not ordered, so the messages lose the order of their keys')

    @property
    def _keeps_order(self) -> bool:
        return bool(self._params["keeps_order"])

    def preview(self) -> Counter[ChangeResult]:
        """Return the number of messages by the result that `run` would have now. It locks nothing."""
        self._find_skipped_keys()
        return Counter(self._result(message, verdict) for message, verdict in self._verdicts())

    def run(self) -> Iterator[Counter[ChangeResult]]:
        """Move the messages. Yields the number of messages by result, for each committed batch.

        After an error, the old sink stays paused until the move is run again.

        Raises:
            ActionRequired: only a part of a key could be moved.
        """
        set_identities(self._database)
        if self._keeps_order and not any(map(_key_hashes, self._pages(self._filters))):
            self._params["keeps_order"] = False  # Scheduled messages alone are no reason to pause the sink.
        if self._keeps_order:
            self._pause()
        self._find_skipped_keys()
        for page in self._pages(self._filters):
            yield from self._move_page(page)
        if self._duplicates:
            self._on_notice(f"ids of messages whose dedupe_key is in use: {', '.join(map(str, self._duplicates))}")
        if split_keys := self._skipped_keys & self._moved_keys:
            raise ActionRequired(
                f"only a part of {counted(len(split_keys), 'key')} was moved, because a writer locked or duplicated a "
                f'message. Sink "{self._filters.sink}" stays paused to keep the order: run the command again'
            )
        if self._pause_reason() == PAUSE_REASON:
            self._database.query(statement("admin/pause/resume"), self._params)

    def _pause(self) -> None:
        """Pause the old sink, unless an operator has, and wait a little for its claims."""
        if self._pause_reason() is None:
            self._database.query(statement("admin/pause/pause"), {**self._params, "reason": PAUSE_REASON})
            self._on_notice(f'sink "{self._filters.sink}" is paused until this command has run to its end')
        deadline = time.monotonic() + CLAIM_WAIT_S
        while self._has_claims() and time.monotonic() < deadline:
            time.sleep(RETRY_S)

    def _pause_reason(self) -> str | None:
        reason: str | None = self._database.query(statement("admin/move/sinks"), self._params)[0][2]
        return reason

    def _has_claims(self) -> bool:
        claimers = self._database.query(statement("admin/reshard/shard_claimers"), self._params)
        return bool(claimers or self._database.query(statement("admin/reshard/sink_claims"), self._params)[0][0])

    def _find_skipped_keys(self) -> None:
        verdicts = self._verdicts() if self._keeps_order else ()
        self._skipped_keys = _key_hashes(message for message, verdict in verdicts if verdict != "changed")

    def _verdicts(self) -> Iterator[tuple[Candidate, ChangeResult]]:
        """Yield each message with its own result, which ignores the other messages of its key."""
        for page in self._pages(self._filters):
            for batch in _batches(page):
                rows = self._database.query(statement("admin/move/verdicts"), self._batch_params(batch))
                verdicts = {id: verdict for id, _, verdict in rows}
                # A row that a relay has just updated has no verdict here. The move checks that row again.
                yield from ((message, verdicts.get(message.id, "changed")) for message in batch)

    def _result(self, message: Candidate, verdict: ChangeResult) -> ChangeResult:
        return "in_order" if verdict == "changed" and message.key_hash in self._skipped_keys else verdict

    def _move_page(self, page: list[Candidate]) -> Iterator[Counter[ChangeResult]]:
        """Move a page. A message that is locked or updated meanwhile is tried again, and its key waits for it."""
        idle_tries = 0
        while page and idle_tries < TRIES:
            missed_ids: list[int] = []
            waiting_keys: set[int | None] = set()
            for batch in _batches(page):
                results: dict[int, ChangeResult] = {}
                work = partial(self._move_piece, batch, waiting_keys, results)
                in_pieces(self._database, work, batch, seconds=ISOLATE_TIMEOUT_S)
                missed_ids += [message.id for message in batch if message.id not in results]
                waiting_keys |= _key_hashes(message for message in batch if message.id not in results)
                yield Counter(results.values())
            if not missed_ids:
                return
            idle_tries = idle_tries + 1 if len(missed_ids) == len(page) else 1
            time.sleep(RETRY_S * idle_tries)
            page = next(self._pages(replace(self._filters, ids=missed_ids, message_ids=None)), [])
            yield Counter({"too_late": len(missed_ids) - len(page)})
        self._skipped_keys |= _key_hashes(page)
        yield Counter({"too_late": len(page)})

    def _move_piece(
        self,
        batch: list[Candidate],
        waiting_keys: set[int | None],
        results: dict[int, ChangeResult],
        conn: Connection[Any],
        piece: list[Candidate],
    ) -> None:
        """Move consecutive messages of `batch` in one transaction. Add those that need no further try to `results`."""
        rows = conn.execute(statement("admin/move/lock"), self._batch_params(piece), binary=True)
        verdicts = {(id, ctid): verdict for id, ctid, verdict in rows}
        params = {"ctids": Ctids(ctid for _, ctid in verdicts), "wait": False}
        unclaimed_ctids = {ctid for (ctid,) in conn.execute(statement("admin/messages/unclaimed"), params, binary=True)}
        delayed_keys = waiting_keys | _key_hashes(
            message for message in batch if message.id < piece[0].id and message.id not in results
        )
        piece_results: dict[int, ChangeResult] = {}
        for message in piece:
            verdict = verdicts.get((message.id, message.ctid))
            if (
                verdict is None
                or message.key_hash in delayed_keys
                or (verdict == "changed" and message.ctid not in unclaimed_ctids)
            ):
                delayed_keys |= _key_hashes([message])
                continue
            piece_results[message.id] = self._result(message, verdict)
            if verdict != "changed":
                self._skipped_keys |= _key_hashes([message])
        messages_to_move = [message for message in piece if piece_results.get(message.id) == "changed"]
        if messages_to_move:
            conn.execute(statement("admin/messages/withdraw"), self._batch_params(messages_to_move))
            moved_ids = {
                id for (id,) in conn.execute(statement("admin/rerouting/reroute"), self._batch_params(messages_to_move))
            }
            audit.record(conn, len(moved_ids))
            duplicates = [message for message in messages_to_move if message.id not in moved_ids]
            piece_results |= {message.id: "duplicate" for message in duplicates}
            self._skipped_keys |= _key_hashes(duplicates)
            self._moved_keys |= _key_hashes(message for message in messages_to_move if message.id in moved_ids)
        self._duplicates += [id for id, result in piece_results.items() if result == "duplicate"]
        del self._duplicates[MAX_LISTED_DUPLICATES:]
        results |= piece_results

    def _pages(self, filters: Filters) -> Iterator[list[Candidate]]:
        params = {**asdict(filters), **self._params, "after": 0, "read": 0, "messages": PAGE_MESSAGES}
        while True:
            page = [*map(Candidate._make, query_by_scan(self._database, statement("admin/move/page"), params))]
            yield page
            if len(page) < PAGE_MESSAGES:
                return
            params["after"] = page[-1].id

    def _batch_params(self, messages: list[Candidate]) -> dict[str, Any]:
        return {
            **self._params,
            "ids": Ids(message.id for message in messages),
            "ctids": Ctids(message.ctid for message in messages),
        }


def _key_hashes(messages: Iterable[Candidate]) -> set[int | None]:
    return {message.key_hash for message in messages} - {None}


def _batches(page: list[Candidate]) -> Iterator[list[Candidate]]:
    batch: list[Candidate] = []
    size_bytes = 0
    for message in page:
        if len(batch) == BATCH_MESSAGES or (batch and size_bytes + message.size_bytes > BATCH_BYTES):
            yield batch
            batch = []
            size_bytes = 0
        batch.append(message)
        size_bytes += message.size_bytes
    if batch:
        yield batch
