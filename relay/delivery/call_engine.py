"""The engine for sinks whose messages finish one by one. It feeds the outbox's messages to a `Scheduler`."""

import math
import time
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, cast
from uuid import UUID

from relay.basics.statements import statement
from relay.claims.claim import Claim, LostClaim
from relay.claims.queue import Queue
from relay.database.connection import us_since_1970
from relay.delivery.active import NORMAL_PURPOSE, START_WITHIN_S, ActiveClaim, ClaimOrigin, Sent, origin_of
from relay.delivery.claimer import Claimer
from relay.delivery.ended_jobs import EndedJobs, SettleGroups, ids_by_claim, pool_refused, sent_of
from relay.delivery.engine import Engine
from relay.delivery.last_attempts import last_attempts, split_off_waiting
from relay.delivery.overflow import OverflowParking
from relay.delivery.sender import Sender
from relay.delivery.suspects import Suspects
from relay.errors import RelayError, SchemaMismatch
from relay.runtime.liveness import expect_work_done_by
from relay.runtime.shutdown import Shutdown
from sinks.base import DELIVERED, Batch, Outcome, Sink
from sinks.contract.concurrency import Concurrent
from sinks.runtime.scheduling.jobs import CANCELLED, PREFETCH_S, Feed, ScheduledJob, jobs_of, link_lanes
from sinks.runtime.scheduling.scheduler import Scheduler

MAX_BATCHES = 3
"""A worker stops claiming once its claims have this many times `batch_bytes`. Claims with a stuck job and the two
largest claims do not count, so that huge, slow messages do not stop the others. The scheduler's limit is one
`batch_bytes` lower, which leaves room for destinations that have no running call.
"""
MIN_PREFETCH_S = 0.005
"""The lower bound of `_prefetch_s` without a backlog, in seconds. A claim takes about that long."""
QUICK_TURN_S = 0.002
"""If slots become free at intervals shorter than this many seconds, the worker must prefetch the full amount to keep
them busy.
"""


class Link(Protocol):
    """A worker's connection with another thread that adds jobs to its scheduler, and may pass claims to it."""

    @property
    def keeps_worker(self) -> bool:
        """True if the worker must keep running, because the other thread may still pass it a claim."""

    def receive(self, ended_jobs: Sequence[ScheduledJob]) -> None:
        """Add the passed claims to the worker's. The worker calls this with the result of each `Scheduler.collect`."""


class CallEngine(Engine):
    """Each round settles the jobs that have ended, claims for the free slots, and gives the new jobs to the scheduler.
    If all ended jobs were delivered, the settle and the claim share one round trip to the database.
    """

    def __init__(self, queue: Queue, sink: Sink, **arguments: Any) -> None:
        super().__init__(queue, sink, **arguments)
        max_bytes = (MAX_BATCHES - 1) * self._settings.batch_bytes
        self._scheduler = Scheduler(
            self._concurrent_sink, queue.shared.classifier, self._settings.batch_messages, max_bytes
        )
        self._feed = self._scheduler.new_feed(self._note_due)
        self._link: Link | None = None
        self._overflow = OverflowParking(queue, self._scheduler)
        self._groups = SettleGroups()
        self._to_settle: deque[EndedJobs] = deque()
        self._prefetch_s = PREFETCH_S
        """The worker prefetches as many jobs as it finishes in this many seconds."""
        self._call_s = 0.0
        """The mean duration, in seconds, of the calls that were collected last."""
        self._pending_split: tuple[Sequence[ScheduledJob], Sequence[ScheduledJob]] | None = None
        """The input for `_start_split`: the newest claim's lanes, and the jobs that `split_off_waiting` removed from
        them.
        """
        self._whole_shard_claims: list[ActiveClaim] = []
        """In an ordered sink, the claims that still own their whole shards."""
        self._suspects = Suspects(queue.in_flight)
        self._stuck_job_tokens: Collection[UUID] = ()
        """The tokens of the claims that have a stuck job."""

    @property
    def scheduler(self) -> Scheduler:
        return self._scheduler

    def link[LinkT: Link](
        self, new_link: Callable[[Queue, Scheduler, Feed, Sender, Claimer, Shutdown], LinkT]
    ) -> LinkT:
        """Create the link through which another thread shares this worker's sink. Call it before the first round."""
        self._link = link = new_link(
            self.queue, self._scheduler, self._feed, self._sender, self._claimer, self._shutdown
        )
        return link

    @property
    def has_claims(self) -> bool:
        return super().has_claims or (self._link is not None and self._link.keeps_worker)

    @property
    def is_full(self) -> bool:
        return self._scheduler.free_slots() <= 0

    def run_once(self) -> float | None:
        self.is_finishing = self._shutdown.is_set()
        expect_work_done_by(self._oldest_call_ends_by)
        self._settle_ended()
        active_claim = self._suspects.waiting() or self._claim(self._capacity())
        if isinstance(active_claim, ActiveClaim):
            self._start_or_postpone(active_claim)
        if self._settings.ordered:
            self._share_shards()
        return 0.0 if isinstance(active_claim, ActiveClaim) else active_claim

    def _start_or_postpone(self, active_claim: ActiveClaim) -> None:
        if not active_claim.claim.is_suspect or active_claim is self._suspects.current:
            self._work_on(active_claim, self._check_and_start)
            self._start_split(active_claim)
        elif not self._suspects.admit(active_claim):
            self._work_on(active_claim, self._postpone)

    def until_due(self) -> float | None:
        if self.has_claims:
            return 0.0 if self._to_settle else min(self._scheduler.until_due(self._feed), START_WITHIN_S)
        # The linked thread's jobs may have freed a slot.
        return 0.0 if self._link is not None and not self._scheduler.until_due(self._feed) else None

    # Settle.

    def _settle_ended(self) -> None:
        # If a claim follows anyway, collect at once: the settle can share that claim's round trip.
        jobs = self._scheduler.collect(self._feed, early=not self._claimer.has_next_result and self._capacity() > 0)
        # Queue the jobs before any other step. If an error dropped them, their claims would be renewed for ever.
        try:
            stuck_jobs = self._scheduler.stuck_jobs(self._feed)
            self._to_settle += self._groups.ready_to_settle(jobs, stuck_jobs)
        except BaseException:
            if jobs:
                self._to_settle.append(EndedJobs(jobs))
            raise
        finally:
            if self._link is not None:
                self._link.receive(jobs)
        for job in [job for job in jobs if job.cause is CANCELLED]:
            with suppress(SchemaMismatch):  # The settle reports the mismatch.
                self._calls.retry(partial(self._delete_cancelled, job), lost=LostClaim)
        self._time_calls(jobs)
        self._stuck_job_tokens = {cast(ClaimOrigin, job.origin).active.claim.token for job in stuck_jobs}
        self._suspects.dismiss(self._stuck_job_tokens)
        while self._to_settle:
            self._settle(self._to_settle.popleft())
        if self._overflow.refill(jobs):
            self._claimer.look_again()

    def _delete_cancelled(self, job: ScheduledJob) -> None:
        """Delete a cancelled job's message. The operator's command has usually deleted the message already, but not if
        the message has a `dedupe_key`, or was still in a broker.
        """
        claim = cast(ClaimOrigin, job.origin).active.claim
        row_id = job.message.id
        shard = next(row.shard or 0 for row in claim.rows if row.id == row_id)
        self.queue.database.run(
            statement("delivery/running/delete_message"), {"sink": claim.sink, "shard": shard, "id": row_id}
        )

    def _settle(self, ended_jobs: EndedJobs) -> None:
        ids = ids_by_claim(ended_jobs.jobs) or {cast(ActiveClaim, ended_jobs.active): set[int]()}
        with self._claimer.removing(ids):
            pool_refused(ended_jobs, self._recovery)
            self._write(ended_jobs, ids)

    def _write(self, ended_jobs: EndedJobs, ids: dict[ActiveClaim, set[int]]) -> None:
        result = sent_of(ended_jobs, ids)
        requested_at = time.monotonic()
        result.overflow_names = self._overflow.names()
        try:
            is_written = result.active.context.run(self._settler.settle, result, partial(self._capacity, top_up=True))
        except SchemaMismatch as error:
            self._settler.release_on_mismatch(result.claim, error)
            return
        for active_claim, row_ids in ids.items():
            if is_written:
                active_claim.lease.renewed(requested_at)
            elif len(ids) > 1:  # Perhaps only some of the claims are lost, so settle each claim separately.
                self._write(
                    EndedJobs([job for job in ended_jobs.jobs if cast(ClaimOrigin, job.origin).active is active_claim]),
                    {active_claim: row_ids},
                )
            else:
                active_claim.lease.lose()

    def _time_calls(self, jobs: Sequence[ScheduledJob]) -> None:
        if calls := {job.call for job in jobs if job.call is not None}:
            self._metrics.took_calls(self.name, calls)
            self._call_s = sum(call.ended - call.started for call in calls) / len(calls)

    def _oldest_call_ends_by(self) -> float:
        if (call := self._scheduler.oldest_call(self._feed)) is None:
            return math.inf
        batch = Batch(cast(ClaimOrigin, call.origin).active.claim.token, call.messages, call.origin.claimed_us)
        return call.started + self._sender.sink.longest_send(batch)

    # Claim.

    def _capacity(self, *, top_up: bool = False) -> int:
        if not self._may_claim():
            return 0
        if self._overflow.is_parking and not self._recovery.is_testing:
            # The last claim had messages beyond a slow destination's capacity. Many more such messages may come before
            # the messages of other destinations, so claim as many as the scheduler can take.
            return self._scheduler.space(self._feed)
        prefetch_s = 0.0 if self._recovery.is_testing else self._prefetch_s
        return self._scheduler.fetch_capacity(
            self._feed, ahead_s=prefetch_s, slow=self._overflow.capacities(), top_up=top_up
        )

    def _may_claim(self) -> bool:
        if self._shutdown.is_set() or self._to_settle or self._groups.awaits_probe or self._suspects.stop_claims:
            return False
        sizes = sorted(
            claim.size for claim in self.queue.in_flight.values() if claim.token not in self._stuck_job_tokens
        )
        return sum(sizes[:-2]) < MAX_BATCHES * self._settings.batch_bytes

    def _share_shards(self) -> None:
        """Share the shards in which this worker runs long jobs, so that other workers can claim their other keys."""
        cutoff = time.monotonic() - START_WITHIN_S
        self._whole_shard_claims = [
            active_claim
            for active_claim in self._whole_shard_claims
            if active_claim.claim.token in self.queue.in_flight
        ]
        long_claims = [
            active_claim.claim
            for active_claim in self._whole_shard_claims
            if active_claim.received_at < cutoff and not active_claim.claim.waiting
        ]
        if not long_claims:
            return
        with suppress(RelayError):  # The next round tries again.
            self.queue.narrow(long_claims)
        self._whole_shard_claims = [
            active_claim for active_claim in self._whole_shard_claims if not active_claim.claim.is_narrowed
        ]

    # Start.

    def _start(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> None:
        claim = active_claim.claim
        if len(preset_outcomes) == len(claim.rows):
            self._send_admitted(active_claim, preset_outcomes)
            return
        jobs = self._jobs_of(active_claim, preset_outcomes)
        lanes = link_lanes(self._sender.sink, jobs, ordered=claim.ordered)
        last_attempt_ids = last_attempts(claim, self._settings.max_attempts)
        waiting_jobs = list[ScheduledJob]()
        if active_claim.purpose == NORMAL_PURPOSE:
            self._overflow.mark_for_parking(claim, lanes)
            if last_attempt_ids and self._concurrent_sink().capacity().messages == 1:
                lanes, waiting_jobs = split_off_waiting(lanes, last_attempt_ids, self._scheduler.free_slots())
        if self._sender.limiter is None or self._take_allowance(active_claim, self._count_sendable(lanes)):
            self._prefetch_s = (
                0.0 if waiting_jobs or _is_fragile(claim, last_attempt_ids) else self._prefetch_after(claim)
            )
            if waiting_jobs:
                active_claim.is_scheduled = True
                self._pending_split = (lanes, waiting_jobs)
            else:
                self._start_lanes(active_claim, lanes)

    def _prefetch_after(self, claim: Claim) -> float:
        """Return the value of `_prefetch_s` after this claim.

        If the claim's newest message has hardly waited, there is no backlog. The worker then prefetches few jobs,
        because another relay may have a free slot for them.
        """
        if not self._settings.runs_jobs or self._call_s < QUICK_TURN_S * self._scheduler.slots():
            return PREFETCH_S
        newest_row = claim.rows[-1]
        waited_s = (claim.claimed_us - us_since_1970(newest_row.scheduled_for or newest_row.created_at)) / 1e6
        return min(max(waited_s / 2, MIN_PREFETCH_S), PREFETCH_S)

    def _start_lanes(self, active_claim: ActiveClaim, lanes: Sequence[ScheduledJob]) -> None:
        self._groups.expect_probes(active_claim, lanes, self.queue.shared.destinations.unavailable)
        self._schedule(active_claim, lanes)
        if active_claim.claim.ordered:
            self._whole_shard_claims.append(active_claim)

    def _start_split(self, active_claim: ActiveClaim) -> None:
        """Release the jobs that would have to wait on their last attempt, and only then start the other jobs. A started
        job may crash the relay, and a crash uses up an attempt of every claimed job.
        """
        if self._pending_split is None:
            return
        lanes, waiting_jobs = self._pending_split
        self._pending_split = None
        try:
            self._settle(EndedJobs(waiting_jobs))
        finally:
            if lanes:
                lanes[0].origin.start_by = time.monotonic() + START_WITHIN_S
                self._start_lanes(active_claim, lanes)
            else:
                self._scheduler.reserve_slot(self._feed)

    def _postpone(self, active_claim: ActiveClaim) -> None:
        # The settle needs the suspect's key. Large data stays unread, because reading it may be what kills the relay.
        if self._read(active_claim, self._settings.batch_bytes):
            active_claim.claim.unsent.clear()
            self._settler.settle(
                Sent(active_claim, active_claim.claim, [self._suspects.postponement()] * len(active_claim.claim.rows))
            )
            self._suspects.note_postponed(active_claim)

    def _jobs_of(self, active_claim: ActiveClaim, preset_outcomes: Mapping[int, Outcome]) -> list[ScheduledJob]:
        origin = origin_of(active_claim, self._settings.max_attempts, self._shutdown.is_set)
        jobs = jobs_of(self._sender.sink, active_claim.claim.messages, origin)
        for position, outcome in preset_outcomes.items():
            jobs[position].outcome = outcome
        return jobs

    def _schedule(self, active_claim: ActiveClaim, lanes: Sequence[ScheduledJob]) -> None:
        active_claim.is_scheduled = True
        if active_claim.claim.waiting:
            self._to_settle.append(EndedJobs([], active_claim))
        self._scheduler.add(self._feed, lanes)
        if not self.queue.has_backlog:
            self._claimer.expect_nothing()

    @staticmethod
    def _count_sendable(lanes: Sequence[ScheduledJob]) -> int:
        """Return the number of messages in these lanes that may reach the sink, and so count towards its rate."""
        return sum(1 for first_job in lanes if first_job.outcome in (None, DELIVERED) for _ in first_job.lane())

    def _concurrent_sink(self) -> Concurrent:
        return cast(Concurrent, self._sender.sink)

    def _note_due(self) -> None:
        self.on_ended()


def _is_fragile(claim: Claim, last_attempt_ids: Collection[int]) -> bool:
    """Return whether a crash would make most of the claim's messages dead or suspect. A crash also counts against
    messages that are only waiting for a slot, so the worker then stops prefetching.
    """
    return 2 * sum(1 for row in claim.rows if row.deaths or row.id in last_attempt_ids) > len(claim.rows)
