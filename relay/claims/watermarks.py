"""Watermarks: the id after which each shard of an ordered sink is read.

While a session holds an old snapshot, vacuum cannot remove delivered messages from the index, and a scan from its left
end reads all of them. So each shard has a watermark: an id up to which no message is left. No message may appear below
it later, or later ones of its key would overtake it. An id is drawn before its transaction commits. So watermarks stay
at or below the commit horizon: the last id that was drawn at some moment, once all transactions that were writing then
have ended. A message that comes back under an old id is in a separate index, which is always read.

After a restart or a failover, the server may draw ids again, and has other names for prepared transactions. So the
watermarks are reset with each new connection, and when the server's start time changes: a pooler (PAUSE, RESUME) can
move a connection to another server.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from relay.claims.start_hint import LONGEST_PAUSE_S
from relay.database.connection import Database
from relay.statements import statement

ADVANCE_INTERVAL_S = 0.05
SCAN_INTERVAL_S = 1.0
"""Seconds between scans for the deliveries of other relays. This process's own advance the watermarks at once."""
FULL_SCAN_INTERVAL_S = 60.0
SHARE = 0.1
"""The largest fraction of the time that advancing the watermarks may take."""


class ReadyShards:
    """A cache of the shards that hold ready messages, so that not every claim searches all shards. Thread-safe.

    Shards with the lowest ids come first: shards that are read at the same pace share heap pages. The cache is only a
    hint. If another relay has emptied or claimed a shard, the read finds that out.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._ready: dict[int, int] = {}
        """A lower bound of the ready ids in each shard."""
        self._busy: set[int] = set()
        """Shards that a worker is claiming or settling. During the send, the row in `relay.claims` protects them."""
        self._turn = 0

    def is_time_to_search(self, every: int) -> bool:
        """Return True for one call in `every`: that claim also searches the shards outside the cache."""
        with self._lock:
            self._turn += 1
            return self._turn % every == 0

    def cached(self) -> list[int]:
        """Return the cached and the busy shards, which a search can skip."""
        with self._lock:
            return [*self._ready, *self._busy]

    def pop(self, shards: int) -> list[int]:
        """Take up to `shards` shards out of the cache, and mark them as busy until `done`."""
        with self._lock:
            taken = sorted(self._ready, key=self._ready.__getitem__)[:shards]
            for shard in taken:
                del self._ready[shard]
            self._busy.update(taken)
            return taken

    def busy(self, shards: Iterable[int]) -> None:
        """Mark these shards as being claimed or settled, so that searches skip them until `done`."""
        with self._lock:
            self._busy.update(shards)

    def done(self, shards: Iterable[int]) -> None:
        """Clear the mark of `pop` or `busy`, so that searches can find these shards again."""
        with self._lock:
            self._busy.difference_update(shards)

    def add(self, ready: Mapping[int, int] | Iterable[tuple[int, int]]) -> None:
        """Add shards with ready messages, each with a lower bound of their ids."""
        with self._lock:
            self._ready.update(ready)

    def clear(self) -> None:
        """Empty the cache."""
        with self._lock:
            self._ready.clear()


class Snapshot(NamedTuple):
    """The watermarks of a sink at one moment."""

    after: tuple[int, ...]
    """For each shard, the id after which it is read: no due message is left up to it."""
    commit_horizon: int
    """The id up to which no new message can appear, because all transactions that drew such ids have ended."""
    generation: int
    """The number of resets before this snapshot."""


class Watermarks:
    """For each shard of an ordered sink, the id after which claims read it. The workers of this process share it.

    Raises:
        DatabaseUnavailable: from `advance`.
        RelayError: from `advance`.
    """

    def __init__(self, sink: str, shards: int) -> None:
        self.snapshot = Snapshot((0,) * shards, 0, 0)
        self.ready = ReadyShards()
        self._sink = sink
        self._changing = threading.Lock()
        """The lock for replacing `snapshot`. Readers need none."""
        self._moving = threading.Lock()
        """Held by the worker that runs `advance`; the others do not wait for it."""
        self._candidate = 0
        """The next commit horizon: the last id that was drawn when `_writers` was read."""
        self._writers: set[str] = set()
        """The transactions that were writing then, and still are. They may commit ids up to `_candidate`."""
        self._generation = 0
        """The generation that `_candidate` belongs to."""
        self._started_us = 0
        """The server's start time, in microseconds."""
        self._advance_at = self._scan_at = 0.0
        self._full_scan_at = time.monotonic() + FULL_SCAN_INTERVAL_S

    def acknowledge(self, snapshot: Snapshot, last: Mapping[int, int]) -> None:
        """Raise the watermark of each shard in `last` to its id there, but not beyond the commit horizon. Call it after
        a settle that delivered all due messages up to these ids.

        Args:
            snapshot: the one from which the messages were read.
        """
        with self._changing:
            if snapshot.generation != self.snapshot.generation:
                return
            after = list(self.snapshot.after)
            for shard, message_id in last.items():
                # Leave a watermark that was lowered meanwhile: it points to a message that this read missed.
                if shard < len(after) and after[shard] >= snapshot.after[shard]:
                    after[shard] = max(after[shard], min(message_id, snapshot.commit_horizon))
            self.snapshot = self.snapshot._replace(after=tuple(after))

    def forget(self) -> None:
        """Reset all watermarks to 0, because the server may have changed."""
        with self._changing:
            self.snapshot = Snapshot((0,) * len(self.snapshot.after), 0, self.snapshot.generation + 1)
        self.ready.clear()
        self._advance_at = self._scan_at = 0.0

    def met(self, started_us: int) -> None:
        """Remember the database server's start time, in microseconds. If it has changed, reset all watermarks to 0."""
        before, self._started_us = self._started_us, started_us
        if before not in (0, started_us):
            self.forget()

    def advance(self, database: Database) -> None:
        """Advance the commit horizon and the watermarks, if that is due. Call it outside a transaction: each of its
        statements needs a new snapshot.
        """
        if self._moving.acquire(blocking=False):
            try:
                self._advance(database, time.monotonic())
            finally:
                self._moving.release()

    def _advance(self, database: Database, now: float) -> None:
        if now < self._advance_at:
            return
        # Read the last id before the writers: then each id up to it belongs to a writer or to an ended transaction.
        # The next statement sees the rows of an ended one, because a transaction gives up its locks last.
        drawn, started_us = database.query(statement("claims/last_id"))[0]
        self.met(started_us)
        generation = self.snapshot.generation
        if generation != self._generation:
            self._candidate, self._writers, self._generation = 0, set(), generation
        if drawn < max(self.snapshot.commit_horizon, self._candidate):
            self.forget()
            return
        writing = {row[0] for row in database.query(statement("claims/writers"), {"tables": ["relay.outbox"]})}
        self._writers &= writing
        if not self._writers:
            over, self._candidate, self._writers = self._candidate, drawn, writing
            commit_horizon = over if writing else drawn
            if now >= min(self._scan_at, self._full_scan_at):
                self._scan(database, commit_horizon, generation, now)
            else:
                self._limit(commit_horizon, generation)
        elif now >= self._full_scan_at:
            self._scan(database, self.snapshot.commit_horizon, generation, now)
        ended = time.monotonic()
        self._advance_at = min(now + max(ADVANCE_INTERVAL_S, (ended - now) / SHARE), ended + LONGEST_PAUSE_S)

    def _limit(self, commit_horizon: int, generation: int) -> None:
        """Set the commit horizon, unless the watermarks were reset meanwhile."""
        with self._changing:
            if generation == self.snapshot.generation:
                self.snapshot = self.snapshot._replace(commit_horizon=commit_horizon)

    def _scan(self, database: Database, commit_horizon: int, generation: int, now: float) -> None:
        """Set each watermark to the id before the shard's first ready message, but no higher than `commit_horizon`."""
        # A full scan finds messages below a watermark that somebody made ready by hand.
        everywhere = now >= self._full_scan_at
        after = (0,) * len(self.snapshot.after) if everywhere else self.snapshot.after
        params = {"sink": self._sink, "watermarks": list(after), "highest": commit_horizon}
        found = [row[0] for row in database.query(statement("claims/watermarks"), params)]
        with self._changing:
            if generation != self.snapshot.generation:
                return
            if not everywhere:
                found = list(map(max, found, self.snapshot.after))
            self.snapshot = Snapshot(tuple(found), commit_horizon, generation)
        self._scan_at = now + SCAN_INTERVAL_S
        if everywhere:
            self._full_scan_at = now + max(FULL_SCAN_INTERVAL_S, (time.monotonic() - now) / SHARE)
