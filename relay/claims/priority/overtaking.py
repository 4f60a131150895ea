"""Priority and fairness in an ordered sink, where a message may overtake only messages of other keys.

A chosen message may have earlier messages of its key, which must be sent first. The claim then takes the key's oldest
message instead, and counts it against the priority and group of the chosen message. So each priority and group gets its
part of the claim, however many earlier messages a key has. If the claim still has room, it takes further messages of
the keys whose chosen message it has not reached yet.

A key's messages with a priority or a group are in the index `outbox_keys`. Its ordinary ones are found by reading the
shard, from its first ordinary message up to the chosen one.
"""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import psycopg

from relay.basics.statements import statement
from relay.claims.claim import ClaimResult
from relay.claims.ctid import Ids
from relay.claims.priority.choice import Choice
from relay.claims.priority.chooser import PriorityChooser
from relay.claims.priority.shares import NO_GROUP, NORMAL, Candidate
from relay.claims.shard_share import ShardShare
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings

MOST_ROWS = 100_000
"""Limits the estimated number of rows that one claim reads to find the earlier ordinary messages of its chosen keys.
Beyond it, chosen messages that need much more reading are left out. It does not apply if `PriorityChooser.is_exact` is
true.
"""
MOST_OF_A_SHARD = 10_000
"""The number of messages of the chosen keys, beyond those of the claim, at which the read of a shard ends."""
MOST_BEHIND = 1000
"""The number of keys of each level that a worker remembers as being behind."""

Chains = Mapping[int, deque[int]]
"""By `relay.hash_of` a key, the ids of its first ready messages."""


class Overtaking:
    """The claims of one worker of an ordered sink that follow the choice of `PriorityChooser`."""

    def __init__(
        self, settings: SinkSettings, chooser: PriorityChooser, watermarks: Watermarks, share: ShardShare
    ) -> None:
        self._share = share
        self._settings = settings
        self._chooser = chooser
        self._watermarks = watermarks

    def claim(
        self, conn: psycopg.Connection[Any], choice: Choice, claim_ids: Callable[[Sequence[Candidate]], ClaimResult]
    ) -> ClaimResult | None:
        """Lock the free shards of the chosen messages, and claim the first messages of their keys. Return None if there
        are none. Shards that another worker has locked are added to `choice.view.busy_shards`.

        Args:
            claim_ids: claims these messages in the transaction of `conn`, up to the first that has changed or does
                not fit.
        """
        chosen = choice.messages if self._chooser.is_exact(choice) else list(self._affordable(choice))
        shards = list(dict.fromkeys([one.shard for one in chosen]))
        locks = {"sink": self._settings.name, "shards": shards}
        for shard, is_locked, server in conn.execute(statement("claims/claims/lock_shards"), locks, binary=True):
            self._watermarks.met(server)
            choice.view.busy_shards.update(() if is_locked else [shard])
        chosen = [one for one in chosen if one.shard not in choice.view.busy_shards]
        # The lock statement also returned the server's start time. If the server has changed, the watermarks have a new
        # generation, and the ids on which the choice relied are not valid.
        if not chosen or self._watermarks.snapshot.generation != choice.view.watermarks.generation:
            return None
        levels: defaultdict[int, list[Candidate]] = defaultdict(list)
        for one in chosen:
            levels[one.level].append(one)
        chains, send_limits = self._read_keys(conn, choice, levels)
        for level, of_level in levels.items():
            _note_behind(choice.memory.behind[level], of_level, chains)
        places = {level: _with_next_ids(of_level, chains) for level, of_level in levels.items()}
        wanted = list(islice(choice.shares.merge(places), choice.limit))
        if not wanted or not (answer := claim_ids(wanted)).rows:
            return None
        # `_read_keys` found the ready messages in an earlier snapshot than the claim's. If a key was stuck then, its
        # parked messages were not seen, even if they have been unparked since. So each row gets the send limit from
        # that earlier snapshot, unless the claim's own limit already makes the row wait.
        rows = [
            row
            if row.must_wait or row.send_limit == (upto := send_limits.get(row.id))
            else row._replace(send_limit=upto)
            for row in answer.rows
        ]
        return answer._replace(rows=rows, shares=self._chooser.charge_shares(choice, wanted[: len(rows)]))

    def _affordable(self, choice: Choice) -> Iterator[Candidate]:
        """Yield those of the chosen messages that leave shards for the other workers, and that `MOST_ROWS` allows."""
        cursors, max_ids = choice.memory.ordinary.cursors, dict[int, int]()
        ids, most_shards = 0, max(len(cursors) // self._share.workers, 1)
        for one in choice.messages:
            cursor = cursors[one.shard] if one.shard < len(cursors) else 0
            read = max_ids.get(one.shard, cursor)
            further = 0 if one[-2:] == (NORMAL, NO_GROUP) else max(one.id - read, 0)
            # `ids` sums the id ranges to read. All shards draw from one sequence, so a read finds about one row for
            # each `len(cursors)` ids. Beyond `MOST_ROWS`, a message is kept only if it extends the read of its shard by
            # at most a tenth.
            is_cheap = ids <= MOST_ROWS * len(cursors) or 10 * further <= read - cursor
            if is_cheap and (one.shard in max_ids or len(max_ids) < most_shards):
                ids, max_ids[one.shard] = ids + further, max(read, one.id)
                yield one

    def _read_keys(
        self, conn: psycopg.Connection[Any], choice: Choice, levels: Mapping[int, Sequence[Candidate]]
    ) -> tuple[Chains, dict[int, int]]:
        """Return the first messages of the chosen keys, and `Row.send_limit` of those whose key is stuck."""
        counts, keys, shards = Counter[int](), dict[int, int](), dict[int, int]()
        of_shard: defaultdict[int, set[int]] = defaultdict(set)
        for chosen in levels.values():
            for _, message_id, shard, key, _, _ in chosen:
                if key is not None:
                    counts[key] += choice.limit // len(chosen) + 1
                    keys[key] = max(keys.get(key, 0), message_id)
                    of_shard[shard].add(key)
                    shards[shard] = max(shards.get(shard, 0), message_id)
        # If the sink was resharded since this worker started, a shard may have no cursor and no watermark.
        cursors, watermarks = dict(enumerate(choice.memory.ordinary.cursors)), choice.view.watermarks.after
        params = {
            **self._chooser.bounds.params(),
            "sink": self._settings.name,
            "shards": Ids(shards),
            "max_ids": Ids(shards.values()),
            "cursors": Ids([cursors.get(shard, 0) for shard in shards]),
            "watermarks": Ids([watermarks[shard] if shard in cursors else 0 for shard in shards]),
            # Python prints a set of numbers as `{1, 2}`, which is PostgreSQL's syntax for an array.
            "keys": [str(of_shard[shard]) for shard in shards],
            "max_id_by_key": json.dumps(keys),
            "counts": json.dumps(counts),
            "most": choice.limit + MOST_OF_A_SHARD,
        }
        found = conn.execute(statement("claims/turns/read_keys"), params, binary=True).fetchall() if keys else []
        chains: dict[int, deque[int]] = {key: deque() for key in keys}
        for key, message_id, _ in found:
            chains[key].append(message_id)
        return chains, {message_id: upto for _, message_id, upto in found if upto is not None}


def _note_behind(behind: set[int], chosen: Sequence[Candidate], chains: Chains) -> None:
    """Keep in `behind` the keys that have at least two messages before their first `chosen` one."""
    for key, first in {one.key_hash: one.id for one in reversed(chosen) if one.key_hash is not None}.items():
        if len(chains[key]) < 2 or chains[key][1] >= first:
            behind.discard(key)
        elif len(behind) < MOST_BEHIND:
            behind.add(key)


def _with_next_ids(chosen: Sequence[Candidate], chains: Chains) -> Iterator[Candidate]:
    """Yield each chosen message, with its id replaced by the oldest id of its key, which is removed from `chains`.

    Then make further rounds over the chosen messages whose own id has not been yielded yet. A message without a key is
    yielded once, unchanged.
    """
    while chosen:
        for one in chosen:
            if one.key_hash is None:
                yield one
            elif chain := chains[one.key_hash]:
                yield one if (first := chain.popleft()) == one.id else one._replace(id=first)
        chosen = [
            one for one in chosen if one.key_hash is not None and (at := chains[one.key_hash]) and at[0] <= one.id
        ]
