"""Priority and fairness in an ordered sink, where a message may overtake only messages of other keys.

A chosen message may have earlier messages of its key, which must be sent first. The claim then takes the key's oldest
message instead, and counts it against the priority and group of the chosen message. So each priority and group gets its
part of the claim, however many earlier messages a key has. If the claim still has room, it takes further messages of
the keys whose chosen message it has not reached yet.

A key's messages with a priority or a group are in the index `outbox_keys`. Its ordinary ones are found by reading the
shard, from its first ordinary message up to the chosen one.
"""

import json
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import psycopg

from relay.basics.statements import statement
from relay.claims.claim import ClaimResult, Row
from relay.claims.ctid import Ids
from relay.claims.priority.choice import Choice
from relay.claims.priority.chooser import PriorityChooser
from relay.claims.priority.shares import NO_GROUP, NORMAL, Candidate
from relay.claims.shard_share import ShardShare
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings

MAX_SCAN_ROWS = 100_000
"""Limits the estimated number of rows that one claim reads to find the earlier ordinary messages of its chosen keys.
Beyond the limit, chosen messages that need much more reading are left out. The limit does not apply if
`PriorityChooser.is_exact` is true.
"""
MAX_EXTRA_PER_SHARD = 10_000
"""The read of a shard stops once it has found this many more messages of the chosen keys than the claim can take."""
MAX_LAGGING_KEYS = 1000
"""The maximum size of `ChoiceCache.lagging_keys` for each level."""

Chains = Mapping[int, deque[int]]
"""The ids of each key's first ready messages, by the key's `relay.hash_of`."""


class Overtaking:
    """Claims the messages that `PriorityChooser` has chosen, for one worker of an ordered sink."""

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
        candidates = choice.messages if self._chooser.is_exact(choice) else list(self._candidates_within_limits(choice))
        shards = list(dict.fromkeys([message.shard for message in candidates]))
        params = {"sink": self._settings.name, "shards": shards}
        for shard, is_locked, server in conn.execute(statement("claims/claims/lock_shards"), params, binary=True):
            self._watermarks.note_server(server)
            if not is_locked:
                choice.view.busy_shards.add(shard)
        candidates = [message for message in candidates if message.shard not in choice.view.busy_shards]
        # The lock statement also returned the server's start time. If the server has changed, the watermarks have a new
        # generation, and the ids on which the choice relied are not valid.
        if not candidates or self._watermarks.snapshot.generation != choice.view.watermarks.generation:
            return None
        levels: defaultdict[int, list[Candidate]] = defaultdict(list)
        for message in candidates:
            levels[message.level].append(message)
        chains, send_limits = self._read_keys(conn, choice, levels)
        for level, level_candidates in levels.items():
            _update_lagging_keys(choice.cache.lagging_keys[level], level_candidates, chains)
        queues = {level: _with_next_ids(level_candidates, chains) for level, level_candidates in levels.items()}
        messages = list(islice(choice.shares.merge(queues), choice.limit))
        if not messages:
            return None
        result = claim_ids(messages)
        if not result.rows:
            return None
        # `_read_keys` found the ready messages in an earlier snapshot than the claim's. If a key was stuck then, its
        # parked messages were not seen, even if they have been unparked since. So each row gets the send limit from
        # that earlier snapshot, unless the claim's own limit already makes the row wait.
        rows = _with_send_limits(result.rows, send_limits)
        return result._replace(rows=rows, shares=self._chooser.charge_shares(choice, messages[: len(rows)]))

    def _candidates_within_limits(self, choice: Choice) -> Iterator[Candidate]:
        """Yield the chosen messages that fit within `MAX_SCAN_ROWS` and within this worker's share of the shards."""
        cursors = choice.cache.ordinary.cursors
        max_ids = dict[int, int]()
        scanned_ids = 0
        max_shards = max(len(cursors) // self._share.workers, 1)
        for message in choice.messages:
            cursor = cursors[message.shard] if message.shard < len(cursors) else 0
            scan_end = max_ids.get(message.shard, cursor)
            extra_ids = 0 if message[-2:] == (NORMAL, NO_GROUP) else max(message.id - scan_end, 0)
            # `scanned_ids` sums the id ranges to read. All shards draw from one sequence, so a read finds about one row
            # for each `len(cursors)` ids. Beyond `MAX_SCAN_ROWS`, a message is kept only if it extends the read of its
            # shard by at most a tenth.
            is_cheap = scanned_ids <= MAX_SCAN_ROWS * len(cursors) or 10 * extra_ids <= scan_end - cursor
            if is_cheap and (message.shard in max_ids or len(max_ids) < max_shards):
                scanned_ids += extra_ids
                max_ids[message.shard] = max(scan_end, message.id)
                yield message

    def _read_keys(
        self, conn: psycopg.Connection[Any], choice: Choice, levels: Mapping[int, Sequence[Candidate]]
    ) -> tuple[Chains, dict[int, int]]:
        """Return the first messages of the chosen keys, and the `Row.send_limit` of each message whose key is stuck."""
        counts = Counter[int]()
        max_id_by_key = dict[int, int]()
        max_id_by_shard = dict[int, int]()
        keys_by_shard: defaultdict[int, set[int]] = defaultdict(set)
        for candidates in levels.values():
            for _, message_id, shard, key, _, _ in candidates:
                if key is not None:
                    counts[key] += choice.limit // len(candidates) + 1
                    max_id_by_key[key] = max(max_id_by_key.get(key, 0), message_id)
                    keys_by_shard[shard].add(key)
                    max_id_by_shard[shard] = max(max_id_by_shard.get(shard, 0), message_id)
        # If the sink was resharded since this worker started, a shard may have no cursor and no watermark.
        cursors = dict(enumerate(choice.cache.ordinary.cursors))
        watermarks = [choice.view.watermarks.after[shard] if shard in cursors else 0 for shard in max_id_by_shard]
        params = {
            **self._chooser.bounds.params(),
            "sink": self._settings.name,
            "shards": Ids(max_id_by_shard),
            "max_ids": Ids(max_id_by_shard.values()),
            "cursors": Ids([cursors.get(shard, 0) for shard in max_id_by_shard]),
            "watermarks": Ids(watermarks),
            # Python prints a set of numbers as `{1, 2}`, which is PostgreSQL's syntax for an array.
            "keys": [str(keys_by_shard[shard]) for shard in max_id_by_shard],
            "max_id_by_key": json.dumps(max_id_by_key),
            "counts": json.dumps(counts),
            "most": choice.limit + MAX_EXTRA_PER_SHARD,
        }
        rows = (
            conn.execute(statement("claims/turns/read_keys"), params, binary=True).fetchall() if max_id_by_key else []
        )
        chains: dict[int, deque[int]] = {key: deque() for key in max_id_by_key}
        for key, message_id, _ in rows:
            chains[key].append(message_id)
        return chains, {message_id: send_limit for _, message_id, send_limit in rows if send_limit is not None}


def _with_send_limits(rows: Sequence[Row], send_limits: Mapping[int, int]) -> list[Row]:
    """Return the rows with the `send_limit` that `send_limits` has for their id. Rows that must wait are unchanged."""
    new_rows = list(rows)
    for index, row in enumerate(rows):
        if row.must_wait:
            continue
        send_limit = send_limits.get(row.id)
        if row.send_limit != send_limit:
            new_rows[index] = row._replace(send_limit=send_limit)
    return new_rows


def _update_lagging_keys(lagging_keys: set[int], candidates: Sequence[Candidate], chains: Chains) -> None:
    """Update `lagging_keys`. A key is lagging if at least two of its messages precede its first chosen message."""
    first_id_by_key = {message.key_hash: message.id for message in reversed(candidates) if message.key_hash is not None}
    for key, first_id in first_id_by_key.items():
        if len(chains[key]) < 2 or chains[key][1] >= first_id:
            lagging_keys.discard(key)
        elif len(lagging_keys) < MAX_LAGGING_KEYS:
            lagging_keys.add(key)


def _with_next_ids(candidates: Sequence[Candidate], chains: Chains) -> Iterator[Candidate]:
    """Yield each chosen message, with its id replaced by the oldest id of its key, which is removed from `chains`.

    Then make further rounds over the chosen messages whose own id has not been yielded yet. A message without a key is
    yielded once, unchanged.
    """
    while candidates:
        for message in candidates:
            if message.key_hash is None:
                yield message
            elif chain := chains[message.key_hash]:
                first_id = chain.popleft()
                yield message if first_id == message.id else message._replace(id=first_id)
        unreached_messages = []
        for message in candidates:
            if message.key_hash is not None:
                chain = chains[message.key_hash]
                if chain and chain[0] <= message.id:
                    unreached_messages.append(message)
        candidates = unreached_messages
