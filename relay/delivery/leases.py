"""The leases that this process holds, and the heartbeat thread that renews them.

A lease is lost when its claim is gone from the database, or when no renewal has succeeded for its whole length: by then
another relay may have the messages. A job takes time to stop, so its lease is lost a little earlier. The worker then
stops sending. It may still try to settle the claim, and only the database decides whether that settle is allowed.
"""

import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final
from uuid import UUID

from relay.basics.statements import statement
from relay.claims.claim import Claim
from relay.database.connection import Database
from relay.errors import RelayError
from relay.runtime.liveness import MonitoredThread
from relay.runtime.log import log
from relay.runtime.shutdown import Shutdown

POLL_INTERVAL_S: Final = 0.25
"""Seconds between checks whether a reload has shortened the lease."""
REMEMBERED_LEASES: Final = 10
"""The number of lease lengths for which the process remembers that a lease ran out."""


class Lease:
    """The lease of one claim, timed by this process's monotonic clock. See `Leases.renewing` for the arguments."""

    def __init__(self, claim: Claim, seconds: float, requested_at: float, share: float = 1.0) -> None:
        self.claim = claim
        self.seconds = seconds
        self._usable_s = share * seconds
        self._valid_until = requested_at + self._usable_s
        self._lost = False
        self.thread = threading.current_thread()
        """The thread that has made the claim."""
        self.expired_at: float | None = None
        """The `time.monotonic()` at which the lease ran out for lack of a renewal; None if it has not."""

    def renewed(self, requested_at: float) -> None:
        """Restart the lease at `requested_at`, the `time.monotonic()` from before the renewal was requested.

        This also keeps a lease that has run out unnoticed. Its claim still exists, so no other relay has its messages.
        """
        self._valid_until = requested_at + self._usable_s

    def lose(self) -> None:
        self._lost = True

    def lost(self) -> bool:
        """Return whether the lease is lost. A late renewal does not restore a lost lease, because the sink may already
        have stopped in the middle of the batch.
        """
        if not self._lost and time.monotonic() > self._valid_until:
            self._lost = True
            self.expired_at = self._valid_until
        return self._lost


class Leases:
    """The leases of this process, by claim token. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._active: dict[UUID, Lease] = {}
        self._expired_at: dict[str, float] = {}
        """For each sink, when a lease last ran out."""
        self._losing_until: dict[str, float] = {}

    @contextmanager
    def renewing(self, claim: Claim, seconds: float, requested_at: float, share: float = 1.0) -> Iterator[Lease]:
        """Have the heartbeat renew a claim's lease while the block runs.

        Args:
            seconds: the length of the lease.
            requested_at: `time.monotonic()` from before the claim was requested.
            share: the fraction of `seconds` after which the lease counts as lost, unless it is renewed.
        """
        lease = Lease(claim, seconds, requested_at, share)
        with self._lock:
            self._active[claim.token] = lease
        try:
            yield lease
        finally:
            with self._lock:
                del self._active[claim.token]
                if lease.expired_at is not None:
                    self._record_expiry(claim.sink, lease.expired_at, seconds)

    def _record_expiry(self, sink: str, expired_at: float, seconds: float) -> None:
        # A single outage ends many leases within one lease length. Only a later loss shows that the fault repeats.
        previous_expiry = self._expired_at.get(sink, -math.inf)
        remembered_s = REMEMBERED_LEASES * seconds
        if expired_at >= previous_expiry + seconds:
            self._expired_at[sink] = expired_at
            if expired_at < previous_expiry + remembered_s:
                self._losing_until[sink] = expired_at + remembered_s

    def sinks_losing_leases(self) -> set[str]:
        """Return the sinks whose leases have recently expired twice, because no renewal reached the database."""
        with self._lock:
            return {sink for sink, until in self._losing_until.items() if time.monotonic() < until}

    def active(self) -> list[Lease]:
        with self._lock:
            return list(self._active.values())


def extend_claims(database: Database, tokens: Sequence[UUID], lease: float) -> Mapping[UUID, bool]:
    """Make the leases of these claims end `lease` seconds from now. Return, for each claim that still exists, whether
    it was renewed. A claim whose row is locked is not renewed.
    """
    return dict(database.query(statement("claims/claims/extend_claims"), {"tokens": list(tokens), "lease": lease}))


class Heartbeat:
    """Renews all leases in `leases` at intervals of a third of the shortest lease, however long a send takes.

    Args:
        database: the heartbeat's access to the database. In a relay, the heartbeat is a guest on the maintenance
            thread's connection, and opens its own only if that one stays busy (see `relay/database/pool.py`).
        shortest_lease: returns the shortest lease of any sink, in seconds.
        between_renewals: other work on the heartbeat's connection. It is called every `POLL_INTERVAL_S`.
        stuck_after: the seconds by which a worker may overrun its time limit. Its leases are then left to run out.
    """

    def __init__(
        self,
        database: Database,
        leases: Leases,
        shortest_lease: Callable[[], float],
        shutdown: Shutdown,
        between_renewals: Callable[[Database], None] | None = None,
        *,
        stuck_after: float = math.inf,
    ) -> None:
        self._stuck_after = stuck_after
        self._between_renewals = between_renewals
        self._database = database
        self._max_timeout = database.timeout
        self._leases = leases
        self._shortest_lease = shortest_lease
        self._shutdown = shutdown
        self._is_failing = False

    def run(self) -> None:
        # A graceful stop does not end the loop, because the running sends still need their leases.
        while not self._wait():
            self.beat()
        self._database.close()

    def _wait(self) -> bool:
        """Wait until the next renewal is due. Return True if the process aborts."""
        started_at = time.monotonic()
        while True:
            interval_s = self._shortest_lease() / (6 if self._is_failing else 3)
            remaining_s = started_at + interval_s - time.monotonic()
            if remaining_s <= 0:
                return False
            if self._shutdown.wait_for_abort(min(remaining_s, POLL_INTERVAL_S)):
                return True
            if self._between_renewals is not None and remaining_s > POLL_INTERVAL_S:
                self._limit_timeout()
                self._between_renewals(self._database)

    def _limit_timeout(self) -> None:
        # A statement that hangs must end in time for the next renewal, also after a reload has shortened the lease.
        self._database.set_timeout(min(self._max_timeout, self._shortest_lease() / 3))

    def beat(self) -> None:
        """Renew every lease that this process holds, and mark as lost those whose claim is gone. Errors are only
        logged.
        """
        self._limit_timeout()
        leases_by_length: defaultdict[float, list[Lease]] = defaultdict(list)
        for lease in self._leases.active():
            if not (isinstance(lease.thread, MonitoredThread) and lease.thread.is_late(self._stuck_after)):
                leases_by_length[lease.seconds].append(lease)
            elif not lease.lost():
                lease.lose()
                text = "a worker is stuck, so its claim is no longer renewed"
                log.error(text, code="worker_stuck", sink=lease.claim.sink, thread=lease.thread.name)
        for seconds, leases in leases_by_length.items():
            self._renew(seconds, leases)

    def _renew(self, seconds: float, leases: list[Lease]) -> None:
        requested_at = time.monotonic()
        try:
            renewals = extend_claims(self._database, [lease.claim.token for lease in leases], seconds)
        except RelayError as error:
            if not self._is_failing:
                log.warning("heartbeat failed", code="heartbeat_failed", claims=len(leases), reason=str(error))
            self._is_failing = True
            return
        self._is_failing = False
        for lease in leases:
            is_renewed = renewals.get(lease.claim.token)
            if is_renewed is None:
                # The claim was settled a moment ago, or was taken away. None of its messages may be sent any more.
                lease.lose()
            elif is_renewed:
                lease.renewed(requested_at)
