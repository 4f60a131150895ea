"""Lets a worker settle some messages of a claim while the others are still being sent.

A claim can only be settled as a whole. So `regroup` moves the finished messages of one or more claims to a new claim,
which is settled like any other. `remove` then takes those messages out of the worker's copies of the old claims.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import compress
from operator import attrgetter, not_
from typing import Any
from uuid import UUID

from relay.claims.claim import Claim, Row, payload_bytes
from sinks.receipts import Receipts


def regroup(parts: Sequence[tuple[Claim, Collection[int]]], token: UUID) -> Claim:
    """Return a new claim that has the given messages of each claim in `parts`, and the `waiting` rows of those claims.

    This changes neither the given claims nor the database. `Claim.sources` of the new claim describes the move, and the
    move is written when the new claim is settled, released or stored.
    """
    first_claim = parts[0][0]
    new_claim = Claim(token, first_claim.sink, [], [], first_claim.claimed_us, ordered=first_claim.ordered)
    for claim, ids in parts:
        is_moved = [row.id in ids for row in claim.rows]
        new_claim.rows += compress(claim.rows, is_moved)
        new_claim.messages += compress(claim.messages, is_moved)
        new_claim.sources = [*new_claim.sources, _describe_move(claim, is_moved)]
        new_claim.waiting += claim.waiting
        new_claim.has_stuck_key |= claim.has_stuck_key
        new_claim.in_doubt |= claim.in_doubt.intersection(ids)
        new_claim.unsent |= {row_id: reason for row_id, reason in claim.unsent.items() if row_id in ids}
        new_claim.switch_wait_reasons = {**new_claim.switch_wait_reasons, **claim.switch_wait_reasons}
        # The new claim collects receipts if any part does, and uses the first ledger that it finds.
        if claim.receipts is not None and not (new_claim.receipts and new_claim.receipts.ledger):
            new_claim.receipts = Receipts(claim.receipts.ledger, in_doubt=new_claim.in_doubt)
    for claim, ids in parts:
        receipts = claim.receipts
        if new_claim.receipts is not None and receipts is not None:
            new_claim.receipts.by_id.update(
                {row_id: receipts.by_id[row_id] for row_id in ids if row_id in receipts.by_id}
            )
    new_claim.rows.sort(key=attrgetter("id"))
    new_claim.messages.sort(key=attrgetter("id"))
    new_claim.size = payload_bytes(new_claim.rows)
    return new_claim


def _describe_move(claim: Claim, is_moved: Sequence[bool]) -> dict[str, Any]:
    """Return an entry of `Claim.sources`: what leaves the stored claim, and the columns that it has afterwards."""
    moved_rows = list(compress(claim.rows, is_moved))
    remaining_rows = list(compress(claim.rows, map(not_, is_moved)))
    return {
        "token": str(claim.token),
        # The move is atomic, so one id is enough to check whether it has happened.
        "taken_ids": [row.id for row in moved_rows[:1]],
        "taken_shards": list({row.shard for row in (*moved_rows, *claim.waiting)}),
        **columns_of(remaining_rows, ordered=claim.ordered),
    }


def remove(claim: Claim, ids: Collection[int]) -> None:
    """Take these messages and the `waiting` rows out of a claim, in memory."""
    is_kept = [row.id not in ids for row in claim.rows]
    rows = list(compress(claim.rows, is_kept))
    messages = list(compress(claim.messages, is_kept))
    claim.rows = rows
    claim.messages = messages
    claim.size = payload_bytes(rows)
    claim.waiting = []
    # Some of the removed messages may be undelivered. A watermark must not pass those, so `snapshot` is cleared, and
    # the settle of the remaining messages advances no watermark.
    claim.snapshot = None


def columns_of(rows: Sequence[Row], waiting: Sequence[Row] = (), *, ordered: bool) -> dict[str, Any]:
    """Return the columns `ids`, `shards` and `counts` for `relay.claims`. `waiting` rows add their shards once more,
    with the count 0, as in `relay.take_shards`.
    """
    if not ordered:
        return {"ids": [row.id for row in rows], "shards": None, "counts": None}
    ids_by_shard = defaultdict[int | None, list[int]](list)
    waiting_shards = {row.shard for row in waiting}
    for row in rows:
        ids_by_shard[row.shard].append(row.id)
    return {
        "ids": [row_id for ids in ids_by_shard.values() for row_id in ids],
        "shards": [*ids_by_shard, *waiting_shards],
        "counts": [len(ids) for ids in ids_by_shard.values()] + [0] * len(waiting_shards),
    }
