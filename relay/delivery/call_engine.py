"""The round of a worker whose messages end one by one: it feeds the outbox's messages to a `Scheduler`."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast
from uuid import UUID

from relay.basics.statements import statement
from relay.claims.claim import Claim, LostClaim
from relay.claims.queue import Queue
from relay.database.connection import us_since_1970
from relay.delivery.active import START_WITHIN_S, USUAL, ActiveClaim, ClaimOrigin, Sent, origin_of
from relay.delivery.consuming.link import FetcherLink
from relay.delivery.ended_jobs import EndedJobs, SettleGroups, ids_by_claim, pool_refused, sent_of
from relay.delivery.engine import Engine
from relay.delivery.last_attempts import last_attempts, split_off_waiting
from relay.delivery.surplus import SurplusParking
from relay.delivery.suspects import Suspects
from relay.errors import RelayError, SchemaMismatch
from relay.runtime.liveness import expect_work_done_by
from sinks.base import DELIVERED, Batch, Outcome, Sink
from sinks.contract.concurrency import Concurrent
from sinks.runtime.scheduling.jobs import CANCELLED, PREFETCH_S, ScheduledJob, jobs_of, link_lanes
from sinks.runtime.scheduling.scheduler import Scheduler

MOST_BATCHES = 3
"""A worker stops claiming once its claims have this many times `batch_bytes`. Claims with a stuck job and the two
largest claims do not count, so that huge, slow messages do not stop the others. The scheduler's limit is one
`batch_bytes` lower, which leaves room for destinations that have no running call.
"""
LEAST_AHEAD_S = 0.005
"""The lower bound of `_ahead_s` without a backlog, in seconds. A claim takes about that long."""
QUICK_TURN_S = 0.002
"""If slots become free at shorter intervals than these seconds, a worker must claim far ahead to keep them busy."""


class CallEngine(Engine):
    """Each round settles the jobs that have ended, claims for the free slots, and gives the new jobs to the scheduler.
    If all ended jobs were delivered, the settle and the claim share one round trip to the database.
    """

    def __init__(self, queue: Queue, sink: Sink, **arguments: Any) -> None:
        super().__init__(queue, sink, **arguments)
        size = (MOST_BATCHES - 1) * self._settings.batch_bytes
        self._scheduler = Scheduler(self._callee, queue.shared.judge, self._settings.batch_messages, size)
        self._feed = self._scheduler.new_feed(self._note_due)
        self._link: FetcherLink | None = None
        self._surplus = SurplusParking(queue, self._scheduler)
        self._groups = SettleGroups()
        self._to_settle: deque[EndedJobs] = deque()
        self._ahead_s = PREFETCH_S
        """The worker claims ahead as many jobs as it finishes in this many seconds."""
        self._call_s = 0.0
        """The mean duration, in seconds, of the calls that were collected last."""
        self._split: tuple[Sequence[ScheduledJob], Sequence[ScheduledJob]] | None = None
        """The lanes of the newest claim, and the jobs that `split_off_waiting` took out of them, for `_start_split`."""
        self._scheduled: list[ActiveClaim] = []
        """In an ordered sink, the claims that still own their whole shards."""
        self._suspects = Suspects(queue.in_flight)
        self._with_stuck_job: Collection[UUID] = ()
        """The tokens of the claims that have a stuck job."""

    @property
    def scheduler(self) -> Scheduler:
        return self._scheduler

    def link_fetcher(self) -> FetcherLink:
        """Return the link through which a fetcher shares this worker's sink. Call it before the first round."""
        self._link = FetcherLink(self.queue, self._scheduler, self._feed, self._sender, self._claimer, self._shutdown)
        return self._link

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
        active = self._suspects.waiting() or self._claim(self._room())
        if self._settings.ordered and active is None and self._share_shards(has_found_nothing=True):
            active = self._claim(self._room())
        if isinstance(active, ActiveClaim):
            self._take_up(active)
        if self._settings.ordered and active is not None:
            self._share_shards(has_found_nothing=False)
        return 0.0 if isinstance(active, ActiveClaim) else active

    def _take_up(self, active: ActiveClaim) -> None:
        if not active.claim.is_suspect or active is self._suspects.current:
            self._work_on(active, self._check_and_start)
            self._start_split(active)
        elif not self._suspects.admit(active):
            self._work_on(active, self._postpone)

    def until_due(self) -> float | None:
        if self.has_claims:
            return 0.0 if self._to_settle else min(self._scheduler.until_due(self._feed), START_WITHIN_S)
        # The fetcher's jobs may have freed a slot.
        return 0.0 if self._link is not None and not self._scheduler.until_due(self._feed) else None

    # Settle.

    def _settle_ended(self) -> None:
        # If a claim follows anyway, collect at once: the settle can share that claim's round trip.
        jobs = self._scheduler.collect(self._feed, early=not self._claimer.knows_next and self._room() > 0)
        # Queue the jobs before any other step. If an error dropped them, their claims would be renewed for ever.
        try:
            stuck = self._scheduler.stuck_jobs(self._feed)
            self._to_settle += self._groups.of(jobs, stuck)
        except BaseException:
            self._to_settle += [EndedJobs(jobs)] if jobs else []
            raise
        finally:
            if self._link is not None:
                self._link.receive(jobs)
        for job in [job for job in jobs if job.cause is CANCELLED]:
            with suppress(SchemaMismatch):  # The settle reports that.
                self._calls.retry(partial(self._delete_cancelled, job), lost=LostClaim)
        self._time_calls(jobs)
        self._with_stuck_job = {cast(ClaimOrigin, job.origin).active.claim.token for job in stuck}
        self._suspects.dismiss(self._with_stuck_job)
        while self._to_settle:
            self._settle(self._to_settle.popleft())
        if self._surplus.refill(jobs):
            self._claimer.look_again()

    def _delete_cancelled(self, job: ScheduledJob) -> None:
        """Delete a cancelled job's message. The operator's command has usually done that, but not if the message has a
        `dedupe_key`, or was still in a broker.
        """
        claim, number = cast(ClaimOrigin, job.origin).active.claim, job.message.id
        shard = next(row.shard or 0 for row in claim.rows if row.id == number)
        self.queue.database.run(
            statement("delivery/running/delete_message"), {"sink": claim.sink, "shard": shard, "id": number}
        )

    def _settle(self, ended: EndedJobs) -> None:
        ids = ids_by_claim(ended.jobs) or {cast(ActiveClaim, ended.active): set[int]()}
        with self._claimer.removing(ids):
            pool_refused(ended, self._recovery)
            self._write(ended, ids)

    def _write(self, ended: EndedJobs, ids: dict[ActiveClaim, set[int]]) -> None:
        sent, asked_at = sent_of(ended, ids), time.monotonic()
        sent.surplus = self._surplus.names()
        try:
            is_written = sent.active.context.run(self._settler.settle, sent, partial(self._room, top_up=True))
        except SchemaMismatch as error:
            self._settler.give_back(sent.claim, error)
            return
        for active, taken in ids.items():
            if is_written:
                active.lease.renewed(asked_at)
            elif len(ids) > 1:  # Perhaps only some of the claims are lost, so settle each alone.
                self._write(
                    EndedJobs([job for job in ended.jobs if cast(ClaimOrigin, job.origin).active is active]),
                    {active: taken},
                )
            else:
                active.lease.lose()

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

    def _room(self, *, top_up: bool = False) -> int:
        if not self._may_claim():
            return 0
        if self._surplus.is_parking and not self._recovery.is_testing:
            # The last claim had messages for which a slow destination has no room. Many more of those may come before
            # the messages of other destinations, so claim as many as the scheduler can take.
            return self._scheduler.space(self._feed)
        ahead_s = 0.0 if self._recovery.is_testing else self._ahead_s
        return self._scheduler.room(self._feed, ahead_s=ahead_s, slow=self._surplus.rooms(), top_up=top_up)

    def _may_claim(self) -> bool:
        if self._shutdown.is_set() or self._to_settle or self._groups.awaits_probe or self._suspects.stop_claims:
            return False
        sizes = sorted(one.size for one in self.queue.in_flight.values() if one.token not in self._with_stuck_job)
        return sum(sizes[:-2]) < MOST_BATCHES * self._settings.batch_bytes

    def _share_shards(self, *, has_found_nothing: bool) -> bool:
        """Share the shards in which this worker runs long jobs, so that other workers can claim their other keys.

        If this worker's claim `has_found_nothing`, also look for shards that other workers have shared. Return True if
        a further claim may then find messages.
        """
        long_since = time.monotonic() - START_WITHIN_S
        self._scheduled = [one for one in self._scheduled if one.claim.token in self.queue.in_flight]
        long = [one.claim for one in self._scheduled if one.received_at < long_since and not one.claim.waiting]
        with suppress(RelayError):  # The next round tries again.
            if long:
                self.queue.narrow(long)
                self._scheduled = [one for one in self._scheduled if not one.claim.is_narrowed]
            return has_found_nothing and self.queue.look_for_narrowed()
        return False

    # Start.

    def _start(self, active: ActiveClaim, decided: Mapping[int, Outcome]) -> None:
        claim = active.claim
        if len(decided) == len(claim.rows):
            self._send_admitted(active, decided)
            return
        jobs = self._jobs_of(active, decided)
        lanes = link_lanes(self._sender.sink, jobs, ordered=claim.ordered)
        last, waiting = last_attempts(claim, self._settings.max_attempts), list[ScheduledJob]()
        if active.purpose == USUAL:
            self._surplus.mark_for_parking(claim, lanes)
            if last and self._callee().capacity().messages == 1:
                lanes, waiting = split_off_waiting(lanes, last, self._scheduler.free_slots())
        if self._sender.limiter is None or self._take_allowance(active, self._sendable(lanes)):
            self._ahead_s = 0.0 if waiting or _is_fragile(claim, last) else self._ahead_after(claim)
            if waiting:
                active.is_scheduled, self._split = True, (lanes, waiting)
            else:
                self._start_lanes(active, lanes)

    def _ahead_after(self, claim: Claim) -> float:
        """Return the value of `_ahead_s` after this claim.

        If the claim's newest message has hardly waited, there is no backlog. The worker then claims few jobs ahead,
        because another relay may have a free slot for them.
        """
        if not self._settings.runs_jobs or self._call_s < QUICK_TURN_S * self._scheduler.slots():
            return PREFETCH_S
        newest = claim.rows[-1]
        waited_s = (claim.claimed_us - us_since_1970(newest.scheduled_for or newest.created_at)) / 1e6
        return min(max(waited_s / 2, LEAST_AHEAD_S), PREFETCH_S)

    def _start_lanes(self, active: ActiveClaim, lanes: Sequence[ScheduledJob]) -> None:
        self._groups.expect_probes(active, lanes, self.queue.shared.destinations.unavailable)
        self._schedule(active, lanes)
        self._scheduled += [active] if active.claim.ordered else []

    def _start_split(self, active: ActiveClaim) -> None:
        """Settle as unsent the jobs that would wait for their last attempt, and only then start the others. One of
        those may crash the relay, which uses up an attempt of every claimed job.
        """
        if self._split is None:
            return
        (lanes, waiting), self._split = self._split, None
        try:
            self._settle(EndedJobs(waiting))
        finally:
            if lanes:
                lanes[0].origin.start_by = time.monotonic() + START_WITHIN_S
                self._start_lanes(active, lanes)
            else:
                self._scheduler.reserve_slot(self._feed)

    def _postpone(self, active: ActiveClaim) -> None:
        # The settle needs the suspect's key. Large data stays unread, because reading it may be what kills the relay.
        if self._read(active, self._settings.batch_bytes):
            active.claim.unsent.clear()
            self._settler.settle(Sent(active, active.claim, [self._suspects.postponement()] * len(active.claim.rows)))
            self._suspects.note_postponed(active)

    def _jobs_of(self, active: ActiveClaim, decided: Mapping[int, Outcome]) -> list[ScheduledJob]:
        origin = origin_of(active, self._settings.max_attempts, self._shutdown.is_set)
        jobs = jobs_of(self._sender.sink, active.claim.messages, origin)
        for position, outcome in decided.items():
            jobs[position].outcome = outcome
        return jobs

    def _schedule(self, active: ActiveClaim, lanes: Sequence[ScheduledJob]) -> None:
        active.is_scheduled = True
        if active.claim.waiting:
            self._to_settle.append(EndedJobs([], active))
        self._scheduler.add(self._feed, lanes)
        if not self.queue.has_backlog:
            self._claimer.expect_nothing()

    @staticmethod
    def _sendable(lanes: Sequence[ScheduledJob]) -> int:
        """Return the number of messages in these lanes that may reach the sink, and so count towards its rate."""
        return sum(1 for first in lanes if first.outcome in (None, DELIVERED) for _ in first.lane())

    def _callee(self) -> Concurrent:
        return cast(Concurrent, self._sender.sink)

    def _note_due(self) -> None:
        self.on_ended()


def _is_fragile(claim: Claim, last: Collection[int]) -> bool:
    """Return whether a crash would make most of a claim's messages dead or suspect. Messages that only wait for a slot
    would share that fate, so the worker then claims none ahead.
    """
    return 2 * sum(1 for row in claim.rows if row.deaths or row.id in last) > len(claim.rows)
