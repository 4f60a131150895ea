"""Which claims this process holds, whether they are still its own, and the thread that keeps them alive.

A claim is lost when the database says so, or when nobody could ask it for a whole lease: by then another
relay may have it. Either way its owner stops sending. Whether a settle is still allowed only the database decides.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final
from uuid import UUID

import structlog

from relay.claims.claim import Claim
from relay.errors import RelayError
from relay.process.stopping import Stopping
from relay.process.store import Store

log = structlog.get_logger("relay")

LOOK_S: Final = 0.25
"""So soon heartbeats notice that a reload has brought a shorter lease."""


class Lease:
    """One claim's lease, counted on this process's own monotonic clock."""

    def __init__(self, claim: Claim, seconds: float, asked_at: float) -> None:
        self.claim = claim
        self.seconds = seconds
        self._valid_until = asked_at + seconds
        self._lost = False

    def renewed(self, asked_at: float) -> None:
        """Count from when the question was asked: the answer may have been under way for long."""
        self._valid_until = asked_at + self.seconds

    def lose(self) -> None:
        self._lost = True

    def lost(self) -> bool:
        """Whether it is lost. Once said it stays so, whatever a late heartbeat says: a sink has stopped half way."""
        self._lost = self._lost or time.monotonic() > self._valid_until
        return self._lost


class Leases:
    """The leases of this process, by token. Used by every thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._held: dict[UUID, Lease] = {}

    @contextmanager
    def holding(self, claim: Claim, seconds: float, asked_at: float) -> Iterator[Lease]:
        """Keep a claim alive inside the block.

        Args:
            seconds: length of the lease.
            asked_at: `time.monotonic()` from before the claim was asked for.
        """
        lease = Lease(claim, seconds, asked_at)
        with self._lock:
            self._held[claim.token] = lease
        try:
            yield lease
        finally:
            with self._lock:
                del self._held[claim.token]

    def held(self) -> list[Lease]:
        with self._lock:
            return list(self._held.values())


class Heartbeat:
    """Renews what is in `leases` every third of a lease, however long a send takes.

    Args:
        store: on a connection of its own.
        shortest: answers the shortest lease of any sink now, in seconds.
    """

    def __init__(self, store: Store, leases: Leases, shortest: Callable[[], float], stopping: Stopping) -> None:
        self._store = store
        self._leases = leases
        self._shortest = shortest
        self._stopping = stopping
        self._failing = False

    def run(self) -> None:
        # Graceful stop or not: what is still being sent still needs its lease.
        while not self._wait():
            self.beat()
        self._store.database.close()

    def _wait(self) -> bool:
        """Wait for the next beat; True where the process stops."""
        began = time.monotonic()
        while (left := began + self._shortest() / (6 if self._failing else 3) - time.monotonic()) > 0:
            if self._stopping.wait_forced(min(left, LOOK_S)):
                return True
        return False

    def beat(self) -> None:
        """Renew every lease that this process holds."""
        by_length: defaultdict[float, list[Lease]] = defaultdict(list)
        for lease in self._leases.held():
            by_length[lease.seconds].append(lease)
        for seconds, leases in by_length.items():
            self._renew(seconds, leases)

    def _renew(self, seconds: float, leases: list[Lease]) -> None:
        asked_at = time.monotonic()
        try:
            ours = self._store.extend_claims([lease.claim.token for lease in leases], seconds)
        except RelayError as error:
            if not self._failing:
                log.warning("heartbeat failed", code="heartbeat_failed", claims=len(leases), reason=str(error))
            self._failing = True
            return
        self._failing = False
        for lease in leases:
            renewed = ours.get(lease.claim.token)
            if renewed is None:
                # Settled a moment ago, or taken away: nothing of it may be sent any more.
                lease.lose()
            elif renewed:
                lease.renewed(asked_at)
