"""Watermarks: the id after which each shard of an ordered sink is read.

While a session holds an old snapshot, vacuum cannot remove delivered messages from the index, and a scan from the start
of the index reads all of them. So each shard has a watermark: an id up to which no message is left. No message may
appear below the watermark afterwards, because later messages of its key would overtake it. So watermarks stay at or
below the commit horizon. A message that comes back under an old id is found as `sink_bounds.py` describes.

A long transaction that has written to the outbox would hold the commit horizon back, and every claim would then scan
all messages delivered since. So an ordered sink's horizon *passes* such a writer. After each claim, the worker
checks that the passed writers still run. If one has ended, the claim is void, and the watermarks go back to where they
were when that writer was passed.

After a restart or a failover, the server may reuse ids, and has other names for prepared transactions. So the
watermarks are reset with each new connection, and when the server's start time changes: a pooler (PAUSE, RESUME) can
move a connection to another server.
"""

import threading
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any, LiteralString, NamedTuple
from weakref import WeakKeyDictionary

from relay.basics.statements import statement
from relay.claims.commit_horizon import CommitHorizon
from relay.claims.start_hint import LONGEST_PAUSE_S
from relay.database.connection import Database
from relay.runtime.timers import period_s

ADVANCE_INTERVAL_S = 0.05
SCAN_INTERVAL_S = 1.0
"""Seconds between the scans that move the watermarks past messages that other relays have delivered. The deliveries of
this process advance the watermarks at once.
"""
FULL_SCAN_INTERVAL_S = 60.0
LONG_WRITER_S = 0.5
"""Seconds for which writers may hold the commit horizon back before it passes them."""
MAX_TIME_SHARE = 0.1
"""The largest fraction of the time that advancing the watermarks may take."""

Query = Callable[[LiteralString, dict[str, Any]], list[tuple[Any, ...]]]


class Snapshot(NamedTuple):
    """The watermarks of a sink at one moment."""

    after: tuple[int, ...]
    """For each shard, the id after which reads start. No due message is left at or below that id."""
    commit_horizon: int
    """The id up to which no new message can appear, because all transactions that drew such ids have ended."""
    generation: int
    """The number of resets before this snapshot."""
    server: float = 0.0
    """The start time of the server that these ids come from, in seconds since 1970; 0 until the server is known."""
    passed_writers: Mapping[int, int] = {}
    """The running transactions that `commit_horizon` ignores. Each id maps to the horizon before it was passed."""

    def raised(self, read_from: Snapshot, last_ids: Mapping[int, int]) -> Snapshot:
        """Return a copy in which each shard's watermark is raised to its last delivered id in `last_ids`.

        Args:
            read_from: the watermarks from which those messages were read. No watermark rises beyond their commit
                horizon.
        """
        if read_from.generation != self.generation:
            return self
        watermarks = list(self.after)
        for shard, message_id in last_ids.items():
            # Leave a watermark that was lowered meanwhile: it points to a message that this read missed.
            if shard < len(watermarks) and watermarks[shard] >= read_from.after[shard]:
                watermarks[shard] = max(watermarks[shard], min(message_id, read_from.commit_horizon))
        return self._replace(after=tuple(watermarks))

    def before_writers(self, xids: Collection[int]) -> Snapshot:
        """Return a snapshot from which reads find the messages of these passed writers."""
        horizons = [horizon for xid, horizon in self.passed_writers.items() if xid in xids]
        if not horizons:
            return self
        horizon = min(horizons)
        watermarks = tuple(min(watermark, horizon) for watermark in self.after)
        still_passed = {xid: earlier for xid, earlier in self.passed_writers.items() if earlier < horizon}
        return Snapshot(watermarks, horizon, self.generation + 1, self.server, still_passed)


class Watermarks:
    """For each shard of an ordered sink, the id after which claims start to read. The sink's workers in this process
    share one instance. `shards` is 0 for an unordered sink, which has one watermark and passes no writers.

    Raises:
        DatabaseUnavailable: from `advance`.
        RelayError: from `advance`.
    """

    def __init__(self, sink: str, shards: int) -> None:
        self.snapshot = Snapshot((0,) * (shards or 1), 0, 0)
        self._passes_writers = shards > 0
        self._horizon_moved_at = time.monotonic()
        self._sink = sink
        self._snapshot_lock = threading.Lock()
        """The lock for replacing `snapshot`. Readers need none."""
        self._advance_lock = threading.Lock()
        """Held by the worker that runs `advance`; the others do not wait for it."""
        self._horizon = CommitHorizon(0)
        self._generation = 0
        """The generation that `_horizon` belongs to."""
        self._connections: WeakKeyDictionary[Database, int] = WeakKeyDictionary()
        self._advance_at = self._scan_at = 0.0
        self._full_scan_at = time.monotonic() + FULL_SCAN_INTERVAL_S

    def acknowledge(self, read_from: Snapshot, last_ids: Mapping[int, int]) -> None:
        """Raise the watermarks past delivered messages, as `Snapshot.raised` does. Their settle must have committed."""
        with self._snapshot_lock:
            self.snapshot = self.snapshot.raised(read_from, last_ids)

    def forget(self, server: float | None = None) -> None:
        """Reset all watermarks to 0, because the server may have changed. `server` is the new server's start time, if
        known.
        """
        with self._snapshot_lock:
            old_snapshot = self.snapshot
            self.snapshot = Snapshot(
                (0,) * len(old_snapshot.after), 0, old_snapshot.generation + 1, server or old_snapshot.server
            )
        self._advance_at = self._scan_at = 0.0

    def note_server(self, server: float) -> None:
        """Reset all watermarks to 0 if the server's start time, in seconds since 1970, has changed."""
        if server != self.snapshot.server:
            self.forget(server)

    def check(self, claim_snapshot: Snapshot, server: float, last_id: int) -> bool:
        """Reset the watermarks if a claim's result shows another server, or an id sequence that was set back. Return
        False if the claim may have missed messages, because `claim_snapshot` had watermarks above 0 that have been
        reset since.

        Args:
            server: the start time of the server that ran the claim, in seconds since 1970.
            last_id: the last message id that this server had drawn.
        """
        self.note_server(server)
        if last_id < claim_snapshot.commit_horizon:  # The sequence was set back.
            self.forget()
        return claim_snapshot.generation == self.snapshot.generation or not any(claim_snapshot.after)

    def confirm_passed_writers(self, query: Query, read_from: Snapshot) -> bool:
        """Return whether a read that has started from `read_from` cannot have missed the messages of a passed writer.

        If such a writer has ended, lower the watermarks below its messages. Raises as `Database.query` does.
        """
        if not read_from.passed_writers:
            return True
        running_xids = {xid for (xid,) in query(statement("claims/claims/running_xids"), {})}
        ended_xids = read_from.passed_writers.keys() - running_xids
        with self._snapshot_lock:
            self.snapshot = self.snapshot.before_writers(ended_xids)
        return not ended_xids

    def follow(self, database: Database) -> None:
        """Connect, and reset all watermarks to 0 if the connection is new. Raises as `Database.connection` does."""
        database.connection()
        if self._connections.get(database) != database.connections:
            self._connections[database] = database.connections
            self.forget()

    def advance(self, database: Database) -> None:
        """Advance the commit horizon and the watermarks, if that is due. Call it outside a transaction: each of its
        statements needs a new snapshot.
        """
        if self._advance_lock.acquire(blocking=False):
            try:
                self._advance(database, time.monotonic())
            finally:
                self._advance_lock.release()

    def _advance(self, database: Database, now: float) -> None:
        if now < self._advance_at:
            return
        # Read the last id before listing the writers. Every id up to the last id then belongs either to a listed writer
        # or to a transaction that has ended.
        last_id, server = database.query(statement("claims/claims/last_id"))[0]
        self.follow(database)
        self.note_server(server)
        self.confirm_passed_writers(database.query, self.snapshot)
        snapshot = self.snapshot
        generation = snapshot.generation
        if generation != self._generation:
            self._horizon = CommitHorizon(snapshot.commit_horizon)
            self._generation = generation
            self._horizon_moved_at = now
        if last_id < max(self.snapshot.commit_horizon, self._horizon.next):
            self.forget()
            return
        writers = self._awaited_writers(database, snapshot, now)
        if (commit_horizon := self._horizon.saw(last_id, writers)) is not None:
            self._horizon_moved_at = now
            if now >= min(self._scan_at, self._full_scan_at):
                self._scan(database, commit_horizon, generation, now)
            else:
                self._set_commit_horizon(commit_horizon, generation)
        elif now >= self._full_scan_at:
            self._scan(database, self.snapshot.commit_horizon, generation, now)
        took_s = time.monotonic() - now
        longest_s = took_s + LONGEST_PAUSE_S
        self._advance_at = now + period_s(took_s, MAX_TIME_SHARE, shortest_s=ADVANCE_INTERVAL_S, longest_s=longest_s)

    def _awaited_writers(self, database: Database, snapshot: Snapshot, now: float) -> set[str]:
        """Return the open writers that the commit horizon must wait for. Pass those that have held it back for long."""
        params = {"tables": ["relay.outbox"]}
        has_long_writers = bool(self._horizon.writers) and now - self._horizon_moved_at >= LONG_WRITER_S
        is_held_back = self._passes_writers and has_long_writers
        if not (is_held_back or snapshot.passed_writers):
            return {writer for writer, _ in database.query(statement("claims/claims/writers"), params)}
        xids = dict(database.query(statement("claims/claims/writer_xids"), params))
        passed_writers = dict(snapshot.passed_writers)
        if is_held_back:
            long_xids = [xid for writer, xid in xids.items() if xid and writer in self._horizon.writers]
            passed_writers = dict.fromkeys(long_xids, snapshot.commit_horizon) | passed_writers
            with self._snapshot_lock:
                if self.snapshot.generation == snapshot.generation:
                    self.snapshot = self.snapshot._replace(passed_writers=passed_writers)
        return {writer for writer, xid in xids.items() if xid not in passed_writers}

    def _set_commit_horizon(self, commit_horizon: int, generation: int) -> None:
        """Set the commit horizon, unless the watermarks were reset meanwhile."""
        with self._snapshot_lock:
            if generation == self.snapshot.generation:
                self.snapshot = self.snapshot._replace(commit_horizon=commit_horizon)

    def _scan(self, database: Database, commit_horizon: int, generation: int, now: float) -> None:
        """Set each watermark to the id before the shard's first ready message, but no higher than `commit_horizon`."""
        # A full scan finds messages below a watermark that somebody made ready by hand.
        is_full_scan = now >= self._full_scan_at
        watermarks = (0,) * len(self.snapshot.after) if is_full_scan else self.snapshot.after
        params = {"sink": self._sink, "watermarks": list(watermarks), "highest": commit_horizon}
        new_watermarks = [row[0] for row in database.query(statement("claims/claims/watermarks"), params)]
        with self._snapshot_lock:
            if generation != self.snapshot.generation:
                return
            if not is_full_scan:
                new_watermarks = list(map(max, new_watermarks, self.snapshot.after, strict=False))
            self.snapshot = self.snapshot._replace(after=tuple(new_watermarks), commit_horizon=commit_horizon)
        self._scan_at = now + SCAN_INTERVAL_S
        if is_full_scan:
            self._full_scan_at = now + period_s(time.monotonic() - now, MAX_TIME_SHARE, shortest_s=FULL_SCAN_INTERVAL_S)
