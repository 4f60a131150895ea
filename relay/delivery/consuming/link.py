"""What a worker shares with its consumer: the sink, the scheduler, and the jobs that the outbox takes over."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import cast
from uuid import UUID

from relay.claims.claim import Claim, LostClaim
from relay.claims.queue import Queue
from relay.delivery.active import USUAL, ActiveClaim, ClaimOrigin, origin_of
from relay.delivery.claimer import Claimer
from relay.delivery.consuming.takeovers import Takeover
from relay.delivery.database_calls import DatabaseCalls
from relay.delivery.sender import Sender
from relay.shutdown import Shutdown
from relay.statements import statement
from sinks.base import DELIVERED
from sinks.scheduling.jobs import CANCELLED, Feed, Job
from sinks.scheduling.scheduler import Scheduler


class ConsumerLink:
    """The worker opens and closes the sink for both. `feed` is the worker's own."""

    def __init__(
        self,
        queue: Queue,
        scheduler: Scheduler,
        feed: Feed,
        sender: Sender,
        claimer: Claimer,
        calls: DatabaseCalls,
        shutdown: Shutdown,
    ) -> None:
        self._queue, self._feed, self._sender = queue, feed, sender
        self._claimer, self._calls, self._shutdown = claimer, calls, shutdown
        self.scheduler, self.shared, self.worker = scheduler, queue.shared, queue.worker
        self.ended = threading.Event()
        """Set once the consumer has stopped."""
        self.on_delivered: Callable[[Collection[str]], None] = lambda kinds: None
        """Called in the worker's thread, with the kinds of the outbox's jobs that have succeeded."""
        self._arrived: deque[ActiveClaim] = deque()
        self._taken_over: set[UUID] = set()

    # For the consumer's thread.

    @property
    def is_open(self) -> bool:
        """True if the sink can start calls."""
        return self._sender.is_open

    def note_delivery(self) -> None:
        """Close the sink's circuit, which the outbox may have no message to probe with."""
        self._sender.worked()

    def take_over(self, takeover: Takeover, claim: Claim) -> None:
        """Make the jobs of a takeover's claim the worker's."""
        active = self._claimer.hold(claim, USUAL, takeover.asked_at)
        active.is_scheduled = True
        origin = origin_of(active, self.shared.settings.max_attempts, self._shutdown.is_set)
        jobs = list(zip(takeover.taken, claim.messages, strict=True))
        # In this order: the worker must find the claim as soon as it can collect a job, and then changes the claim.
        self._arrived.append(active)
        for job, message in jobs:
            self.scheduler.transfer(job, takeover.calls[job], self._feed, origin, message)

    def end(self) -> None:
        self.ended.set()
        self._feed.on_due()

    # For the worker's thread.

    @property
    def keeps_worker(self) -> bool:
        """True if the worker has a claim to receive, or is stopping and may still get one."""
        return (self._shutdown.is_set() and not self.ended.is_set()) or bool(self._arrived)

    def receive(self, ended: Sequence[Job]) -> None:
        """Add the new claims to the worker's. Call this after each collection, with its jobs."""
        while self._arrived:
            claim = self._arrived.popleft().claim
            self._queue.in_flight[claim.token] = claim
            self._taken_over.add(claim.token)
        self._taken_over &= self._queue.in_flight.keys()
        for job in ended if self._taken_over else ():
            claim = cast(ClaimOrigin, job.origin).active.claim
            # If the operator still saw it as the broker's job, nobody has deleted its message.
            if job.cause is CANCELLED and claim.token in self._taken_over:
                self._calls.retry(partial(self._delete, claim, job.message.id), lost=LostClaim)
        self.on_delivered({job.message.kind for job in ended if job.outcome is DELIVERED})

    def _delete(self, claim: Claim, number: int) -> None:
        shard = next(row.shard or 0 for row in claim.rows if row.id == number)
        self._queue.database.run(statement("consuming/delete"), {"sink": claim.sink, "shard": shard, "id": number})
