"""Claims that end in parts. The messages that have ended move to a new claim, which is settled like any other."""

from __future__ import annotations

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
    first = parts[0][0]
    new = Claim(token, first.sink, [], [], first.claimed_us, ordered=first.ordered)
    for claim, ids in parts:
        is_taken = [row.id in ids for row in claim.rows]
        taken = list(compress(claim.rows, is_taken))
        new.rows += taken
        new.messages += compress(claim.messages, is_taken)
        source = {
            "token": str(claim.token),
            # The taken messages leave the stored claim together. So one id shows whether that claim still has them.
            "taken_ids": [row.id for row in taken[:1]],
            "taken_shards": list({row.shard for row in (*taken, *claim.waiting)}),
            **columns_of(list(compress(claim.rows, map(not_, is_taken))), ordered=claim.ordered),
        }
        new.sources = [*new.sources, source]
        new.waiting += claim.waiting
        new.has_stuck_key |= claim.has_stuck_key
        new.unsent |= {number: reason for number, reason in claim.unsent.items() if number in ids}
        new.switching = {**new.switching, **claim.switching}
        if claim.receipts is not None and not (new.receipts and new.receipts.ledger):
            new.receipts = Receipts(claim.receipts.ledger)
    for claim, ids in parts:
        if new.receipts is not None and (found := claim.receipts) is not None:
            new.receipts.by_id.update({number: found.by_id[number] for number in ids if number in found.by_id})
            new.receipts.in_doubt.update(number for number in ids if number in found.in_doubt)
    new.rows.sort(key=attrgetter("id"))
    new.messages.sort(key=attrgetter("id"))
    new.size = payload_bytes(new.rows)
    return new


def remove(claim: Claim, ids: Collection[int]) -> None:
    """Take these messages and the `waiting` rows out of a claim, in memory."""
    is_kept = [row.id not in ids for row in claim.rows]
    claim.rows, claim.messages = list(compress(claim.rows, is_kept)), list(compress(claim.messages, is_kept))
    # Some of the removed messages may be undelivered. A watermark must not pass those, so `snapshot` is cleared, and
    # the settle of the remaining messages advances no watermark.
    claim.waiting, claim.size, claim.snapshot = [], payload_bytes(claim.rows), None


def columns_of(rows: Sequence[Row], waiting: Sequence[Row] = (), *, ordered: bool) -> dict[str, Any]:
    """Return `ids`, `shards` and `counts` of the row in `relay.claims`. Of `waiting` rows, it has only the shards."""
    if not ordered:
        return {"ids": [row.id for row in rows], "shards": None, "counts": None}
    shards = defaultdict[int | None, list[int]](list, {row.shard: [] for row in waiting})
    for row in rows:
        shards[row.shard].append(row.id)
    return {
        "ids": [number for ids in shards.values() for number in ids],
        "shards": list(shards),
        "counts": [len(ids) for ids in shards.values()],
    }
