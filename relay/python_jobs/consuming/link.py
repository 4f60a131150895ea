"""The state that a worker shares with its fetcher: the sink, the scheduler, and the jobs that the outbox takes over."""

import threading
from collections import deque
from collections.abc import Callable, Collection, Sequence

from relay.claims.claim import Claim
from relay.claims.queue import Queue
from relay.delivery.active import NORMAL_PURPOSE, ActiveClaim, origin_of
from relay.delivery.claimer import Claimer
from relay.delivery.sender import Sender
from relay.python_jobs.consuming.takeovers import Takeover
from relay.runtime.shutdown import Shutdown
from sinks.base import DELIVERED
from sinks.runtime.scheduling.jobs import Feed, ScheduledJob
from sinks.runtime.scheduling.scheduler import Scheduler


class FetcherLink:
    """Connects a worker's thread with its fetcher's thread. Only the worker opens and closes the sink. `feed` is the
    worker's feed.
    """

    def __init__(
        self,
        queue: Queue,
        scheduler: Scheduler,
        feed: Feed,
        sender: Sender,
        claimer: Claimer,
        shutdown: Shutdown,
    ) -> None:
        self._queue = queue
        self._feed = feed
        self._sender = sender
        self._claimer = claimer
        self._shutdown = shutdown
        self.scheduler = scheduler
        self.shared = queue.shared
        self.worker = queue.worker
        self.ended = threading.Event()
        """Set once the fetcher has stopped."""
        self.on_delivered: Callable[[Collection[str]], None] = lambda kinds: None
        """Called in the worker's thread, with the kinds of the outbox's jobs that have succeeded."""
        self._takeover_claims: deque[ActiveClaim] = deque()

    # For the fetcher's thread.

    @property
    def is_open(self) -> bool:
        """True if the sink can start calls."""
        return self._sender.is_open

    def note_delivery(self) -> None:
        """Close the sink's circuit after a fetched job has succeeded. The worker cannot close the circuit while the
        outbox has no message to probe with.
        """
        self._sender.record_success()

    def take_over(self, takeover: Takeover, claim: Claim) -> None:
        """Pass the running jobs of a takeover to the worker, together with their new claim."""
        active_claim = self._claimer.keep_alive(claim, NORMAL_PURPOSE, takeover.requested_at)
        active_claim.is_scheduled = True
        origin = origin_of(active_claim, self.shared.settings.max_attempts, self._shutdown.is_set)
        jobs = list(zip(takeover.taken, claim.messages, strict=True))
        # Pass on the claim before the jobs, because the worker needs the claim as soon as it can collect one of them.
        self._takeover_claims.append(active_claim)
        for job, message in jobs:
            self.scheduler.transfer(job, takeover.calls[job], self._feed, origin, message)

    def end(self) -> None:
        self.ended.set()
        self._feed.on_due()

    # For the worker's thread.

    @property
    def keeps_worker(self) -> bool:
        """True if the worker must keep running, because a takeover's claim is waiting for it or may still arrive during
        the shutdown.
        """
        return (self._shutdown.is_set() and not self.ended.is_set()) or bool(self._takeover_claims)

    def receive(self, ended_jobs: Sequence[ScheduledJob]) -> None:
        """Add the claims of takeovers to the worker's `in_flight`. Call this after each `Scheduler.collect`, with its
        result.
        """
        while self._takeover_claims:
            claim = self._takeover_claims.popleft().claim
            self._queue.in_flight[claim.token] = claim
        self.on_delivered({job.message.kind for job in ended_jobs if job.outcome is DELIVERED})
