"""Chooses and locks the shards of a claim, and reads their messages.

With a small backlog, a claim takes all free shards that have messages. With a large one it takes a share of the shards,
from the cache `ReadyShards`: a search of all shards would be a large part of each claim's cost.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import psycopg

from relay.claims.claim import NextShares, Row, rows_of
from relay.claims.ctid import Ids
from relay.claims.open_claims import OpenClaims
from relay.claims.watermarks import Snapshot, Watermarks
from relay.config.settings import SinkSettings
from relay.database.connection import us_since_1970
from relay.statements import statement

NEVER_COMPRESSED = 1800
"""The payload size in bytes below which PostgreSQL does not compress a row."""

FEW_KEYS = 17
"""The number of stuck keys up to which a read loads them all at once; it is raised for a large backlog."""
SEARCH_EVERY = 4
"""With enough shards in the cache, one in this many claims of each worker still searches for others."""


class ShardRead(NamedTuple):
    """The rows that were read from locked shards."""

    rows: list[Row]
    locked_us: int
    """The database's time when the shards were locked, in microseconds since 1970."""
    snapshot: Snapshot | None
    """The watermarks from which the shards were read. None if other keys were skipped: then they must not advance."""
    more: Mapping[int, int]
    """The locked shards that may hold further due messages, each with a lower bound of their ids."""
    shares: NextShares | None = None
    """As in `Claim`."""


class KeyLimits(NamedTuple):
    """The keys that a read is limited to."""

    shards: Mapping[int, int]
    """Their shards, in the order in which to read them, each with the highest id to read."""
    keys: str
    """A JSON object that has, by `relay.hash_of` a key, the highest id to read of that key."""


class ShardReader:
    """Locks free shards and reads their messages, for one worker."""

    def __init__(self, settings: SinkSettings, watermarks: Watermarks, open_claims: OpenClaims) -> None:
        self._open_claims = open_claims
        self._settings = settings
        self._watermarks = watermarks
        self._taken: list[int] = []
        """The shards that the current claim took out of the cache."""
        self._share = share(settings.shards, settings.workers)
        self._want = settings.shards
        """The number of shards that the next claim takes."""
        self._search_every = SEARCH_EVERY * settings.workers
        self._small = True
        """True if the last messages were small, so that `read_small_shards` is worth trying."""

    def read(self, conn: psycopg.Connection[Any], limit: int, *, apart: bool = False) -> ShardRead | None:
        """Lock free shards until the transaction ends, and read up to `limit` messages. Return None if there are none.

        Call `done` after the transaction, whatever its result.

        Args:
            apart: read one message, without its data.
        """
        ready, want = self._watermarks.ready, min(self._want, limit)
        searched = self._want == self._settings.shards or ready.is_time_to_search(self._search_every)
        if searched:
            ready.add(self._find(conn))
        some = ready.pop(want)
        if some and (reading := self._lock_and_read(conn, some, limit, apart)):
            return reading
        if searched and not some:
            return None
        # Others were quicker, or what is known is out of date.
        ready.clear()
        ready.add(self._find(conn))
        while some := ready.pop(want):
            if reading := self._lock_and_read(conn, some, limit, apart):
                return reading
        return None

    def read_keys(self, conn: psycopg.Connection[Any], only: KeyLimits, limit: int) -> ShardRead | None:
        """As `read`, but only the first messages of some keys, as far as their shards are free."""
        locked, locked_us = self.lock(conn, list(only.shards))
        rows = self._read(conn, locked, self._watermarks.snapshot, limit, False, only) if locked else []
        return ShardRead(rows, locked_us, None, {}) if rows else None

    def read_ids(self, conn: psycopg.Connection[Any], messages: Sequence[tuple[int, int]]) -> list[Row]:
        """Read these messages of locked shards, each an id and its shard: the first ones that are ready and fit."""
        ids, shards = zip(*messages, strict=True)
        params = self._params(list(shards), [message_id - 1 for message_id in ids], len(ids), False)
        params |= {"each": 1, "uptos": Ids(ids), "by_id": True}
        return rows_of(conn.execute(statement("claims/read_shards"), params, binary=True).fetchall())

    def done(self) -> None:
        """Clear the busy mark that the last `read` put on its shards in `ReadyShards`, so that searches find them
        again.
        """
        self._watermarks.ready.done(self._taken)
        self._taken = []

    def _lock_and_read(
        self, conn: psycopg.Connection[Any], shards: list[int], limit: int, apart: bool
    ) -> ShardRead | None:
        """Lock those of these shards that no other worker is claiming, and read up to `limit` messages."""
        self._taken += shards
        locked, locked_us = self.lock(conn, shards)
        if not locked:
            return None
        # Take the watermarks before the read, which may or may not see what commits from here on.
        snapshot = self._watermarks.snapshot
        rows = self._read(conn, locked, snapshot, limit, apart)
        more = self._adapt(len(locked), limit, rows)
        return ShardRead(rows[:limit], locked_us, snapshot, more) if rows else None

    def lock(self, conn: psycopg.Connection[Any], shards: list[int]) -> tuple[list[int], int]:
        """Lock those of these shards that no other worker is claiming. Return them, and `ShardRead.locked_us`."""
        found = conn.execute(
            statement("claims/lock_shards"), {"sink": self._settings.name, "shards": shards}, binary=True
        ).fetchall()
        _, _, locked_at, server_started_at = found[0]
        self._watermarks.met(server_started_at)
        return [shard for shard, is_locked, *_ in found if is_locked], us_since_1970(locked_at)

    def _find(self, conn: psycopg.Connection[Any]) -> list[tuple[int, int]]:
        """Return the free shards with ready messages that are not in the cache, each with its first id."""
        params = {
            "sink": self._settings.name,
            "watermarks": list(self._watermarks.snapshot.after),
            "cached": self._watermarks.ready.cached(),
            **self._open_claims.params(),
        }
        return conn.execute(statement("claims/find_shards"), params, binary=True).fetchall()

    def _read(
        self,
        conn: psycopg.Connection[Any],
        shards: list[int],
        snapshot: Snapshot,
        limit: int,
        apart: bool,
        only: KeyLimits | None = None,
    ) -> list[Row]:
        """Read messages of locked shards.

        Another worker holds a shard's lock until its claim is visible, and this statement's snapshot is younger than
        our lock. So a shard that is in no claim by now is ours, and the messages that its last owner delivered are
        gone.
        """
        # If the sink was resharded since this worker started, a shard may have no watermark.
        watermarks = [snapshot.after[shard] if shard < len(snapshot.after) else 0 for shard in shards]
        params = self._params(shards, watermarks, limit, apart)
        if only:
            params |= {"each": limit, "uptos": Ids([only.shards[shard] for shard in shards]), "key_uptos": only.keys}
        if self._small and not (apart or only):
            rows = rows_of(conn.execute(statement("claims/read_small_shards"), params, binary=True).fetchall())
            if rows and not [row for row in rows if row.payload is None and row.body is None]:
                return rows
        rows = rows_of(conn.execute(statement("claims/read_shards"), params, binary=True).fetchall())
        # A longer payload may be compressed, and then `read_small_shards` cannot tell its size.
        small = min(params["part"], NEVER_COMPRESSED)
        self._small = all(row.unread is None and len(row.payload or row.body or b"") < small for row in rows)
        return rows

    def _params(self, shards: list[int], watermarks: list[int], limit: int, apart: bool) -> dict[str, Any]:
        """Return the parameters for a read of the oldest messages of these shards."""
        return {
            "sink": self._settings.name,
            "shards": shards,
            "watermarks": Ids(watermarks),
            "messages": limit,
            "each": each(limit, len(shards)),
            "uptos": None,
            "key_uptos": None,
            "by_id": False,
            "bytes": self._settings.batch_bytes,
            "part": self._settings.batch_bytes // limit,
            "apart": apart,
            # Reading all stuck keys pays only if the claim will be full.
            "few": FEW_KEYS + (2 * limit if self._want < self._settings.shards else 0),
            **self._open_claims.params(),
        }

    def _adapt(self, shards: int, limit: int, rows: Sequence[Row]) -> Mapping[int, int]:
        """Choose how many shards the next claim takes, after `rows` were read from `shards` shards for a claim of
        `limit` messages. Return the shards that may hold more, each with a lower bound of those ids.
        """
        counts = Counter([row.shard or 0 for row in rows])
        # Each shard's bound is its first id beyond the limit, or else its last claimed id.
        at = {row.shard or 0: row.id for row in rows[:limit]}
        at.update({row.shard or 0: row.id for row in reversed(rows[limit:])})
        more = {shard: at[shard] for shard, count in counts.items() if count >= each(limit, shards)}
        deep = len(more)  # shards that hold more than was read of them
        if not deep:
            self._want = self._settings.shards
        elif len(rows) * 2 > limit:
            self._want = self._share
        else:
            # A few shards hold most of what waits: every other claim takes only so many, and more of each.
            self._want = deep
        return more


def share(shards: int, workers: int) -> int:
    """Return the number of shards that a claim takes of a large backlog.

    It is small enough that other relays find free shards, and large enough that few claims read each heap page. Of 64
    shards, one worker takes 16, each of four workers 8, and each of sixteen 2.
    """
    return max(1, shards // (4 * workers), min(8, shards // (2 * workers)))


def each(limit: int, shards: int) -> int:
    """Return how many messages to read from each of `shards` shards for a claim of `limit` messages: an equal part,
    plus one that shows whether the shard holds more.
    """
    return limit // shards + 1
