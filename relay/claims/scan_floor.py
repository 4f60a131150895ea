"""The id after which a full scan of a busy unordered sink starts.

Beside an old snapshot, a scan from the left end of the index reads every message that was delivered since. A busy sink
scans many times a second, so it starts at a watermark, as the shards of an ordered sink do. A quiet sink does without:
the watermark takes more statements than it saves.
"""

from __future__ import annotations

import time
from weakref import WeakKeyDictionary

from relay.claims.watermarks import Watermarks
from relay.database.connection import Database
from relay.statements import statement
from relay.timers import Interval

BUSY_MESSAGES = 1000
"""The number of messages after which a sink is busy, if no pause between them lasted `PAUSE_S` seconds."""
PAUSE_S = 1.0
ADVANCE_INTERVAL_S = 0.1


class ScanFloor:
    """An id up to which an unordered sink has no ready message. The sink's workers in a process share it."""

    def __init__(self, sink: str) -> None:
        self._sink = sink
        self.watermarks = Watermarks(sink, 1)
        self._advance = Interval(ADVANCE_INTERVAL_S)
        self._messages = 0
        self._claimed_at = 0.0
        self._connections: WeakKeyDictionary[Database, int] = WeakKeyDictionary()

    def claimed(self, messages: int) -> None:
        """Note the size of a claim, also of an empty one."""
        now = time.monotonic()
        if now - self._claimed_at > PAUSE_S:
            self._messages = 0
        if messages:
            self._messages, self._claimed_at = self._messages + messages, now

    def after(self, database: Database) -> int:
        """Return the id after which a full scan must start. Raises as `Database.query` does."""
        if self._messages < BUSY_MESSAGES:
            return 0
        if self._advance.fire():
            self.watermarks.advance(database)
        returned = database.query(statement("claims/first_returned"), {"sink": self._sink})
        if self._connections.get(database) != database.connections:
            # After a crash or a restore, the server may draw ids again.
            self._connections[database] = database.connections
            self.watermarks.forget()
        return min([self.watermarks.snapshot.after[0], *(first - 1 for (first,) in returned)])
