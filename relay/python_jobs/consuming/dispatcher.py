"""Decides whether a fetched job goes to the scheduler or to the outbox, and acknowledges the job to the broker.

A job that succeeds is acknowledged. A job that fails is stored in the outbox first, and then acknowledged. The same
goes for a job that cannot start and is *set aside* in the outbox (`delays.py`), and for a long job that the outbox
*takes over* while it runs (`takeovers.py`).

A record whose lease is lost is dropped, because the broker redelivers it.
"""

import math
import random
import time
from collections.abc import Callable, Sequence
from contextvars import Context, copy_context
from enum import Enum, auto
from itertools import pairwise
from typing import Final, cast
from uuid import uuid4

from relay.claims.claim import Claim
from relay.delivery.active import START_WITHIN_S
from relay.python_jobs.consuming.delays import LONG_CALL_S, MAX_DELAY_S, Delays
from relay.python_jobs.consuming.fetched import FetchedJob, FetchedJobs
from relay.python_jobs.consuming.link import FetcherLink
from relay.python_jobs.consuming.rows import SUSPECT_CRASHES
from relay.python_jobs.consuming.store import MAX_JOBS_PER_STORE, Answer, KeyState, Lane, Store
from relay.python_jobs.consuming.takeovers import Takeover
from relay.runtime.log import log
from relay.runtime.shutdown import Shutdown
from relay.telemetry.metrics import Metrics
from sinks.base import DELIVERED, Cancellation, Defer, Reject, Retry, SinkUnavailable
from sinks.contract.concurrency import Failed, Origin
from sinks.contract.sources import BrokerLease, Source
from sinks.runtime.scheduling.jobs import CANCELLED, Feed, ScheduledCall

TAKEOVER_S: Final = 5.0
"""The seconds after which the outbox takes over a running job. The time is capped at a third of the lease."""
HURRIED_TAKEOVER_S: Final = 0.25
"""The seconds after which the outbox takes a running job over if something waits for that job: a rebalance, a stop, or
the setting aside of the job's key.
"""
MIN_DELAY_S: Final = 0.05
"""The first pause, in seconds, before the outbox is asked again about a waiting key. It grows to `START_WITHIN_S`."""


class Action(Enum):
    """The next step of a job."""

    RUN = auto()
    STORE = auto()
    ASK = auto()
    """Ask the database first, because the job's key may wait, or the outbox may have the job already."""
    DELAY = auto()
    """Delay the job in the fetcher's memory, because its kind has an outage."""
    DROP = auto()


class Dispatcher:
    """Decides the next `Action` for each job of one fetcher, in the fetcher's thread. `source` returns the fetcher's
    current source.
    """

    def __init__(
        self,
        link: FetcherLink,
        feed: Feed,
        store: Store,
        source: Callable[[], Source],
        *,
        shutdown: Shutdown,
        metrics: Metrics,
    ) -> None:
        self._link = link
        self._scheduler = link.scheduler
        self._feed = feed
        self._store = store
        self._source = source
        self._shutdown = shutdown
        self._metrics = metrics
        self._settings = settings = link.shared.settings
        self.jobs = FetchedJobs(ordered=settings.ordered)
        self.start_at = 0.0
        """The `time.monotonic()` before which the sink cannot start jobs."""
        self.is_full = False
        """True if only the limit on its memory keeps the fetcher from reading more."""
        self._delays = Delays(settings.name)
        link.on_delivered = self._delays.note_successes
        self._free_keys: dict[str | None, BrokerLease] = {}
        """The keys that the database has just reported as not waiting, each with the broker lease under which that
        answer is valid.
        """
        self._takeover: Takeover | None = None
        self._take_over_at = 0.0

    def forget(self) -> None:
        """Forget all jobs, because the source has released them to the broker."""
        self.jobs = FetchedJobs(ordered=self._settings.ordered)
        self.is_full = False
        self._free_keys.clear()

    # Start.

    def dispatch(self) -> int:
        """Apply the next action to each ready job. Return the number of lanes that were passed to the scheduler."""
        fetched_jobs = self.jobs
        scheduled_lanes = 0
        if self.is_full and self._delays.allowance:
            self._free_memory()
        if time.monotonic() >= fetched_jobs.delayed_until:
            fetched_jobs.end_delays()
        while fetched_jobs.has_ready:
            runnable_lanes: dict[BrokerLease, list[Lane]] = {}
            failing_lanes: dict[str, list[Lane]] = {}
            for lane in fetched_jobs.take(self._next_action):
                action, lease = self._next_action(lane[0])
                if action is Action.RUN:
                    runnable_lanes.setdefault(lease, []).append(lane)
                elif action is Action.ASK:
                    self._store.ask(lane)
                elif action is Action.DELAY:
                    failing_lanes.setdefault(lane[0].message.kind, []).append(lane)
                elif action is Action.STORE:
                    for job in lane:
                        job.outcome = Reject(job.record.problem) if job.record.problem else None
                    self._store.store(lane)
                else:
                    self._drop(lane)
            self._free_keys.clear()
            for lease, lanes in runnable_lanes.items():
                self._schedule(lease, lanes)
                scheduled_lanes += len(lanes)
            for kind, lanes in failing_lanes.items():
                self._probe_or_delay(kind, lanes)
        return scheduled_lanes

    def drop_waiting(self, is_leaving: Callable[[BrokerLease], bool]) -> None:
        """Release to the broker each job that is not `taken` and whose lease `is_leaving`. The next consumer then knows
        that the job never ran.
        """
        fetched_jobs = self.jobs
        kept_jobs = list[FetchedJob]()
        fetched_jobs.end_delays()
        while fetched_jobs.has_ready:
            for lane in fetched_jobs.take(lambda job: job.record.lease):
                if is_leaving(lane[0].record.lease):
                    self._drop(lane)
                else:
                    kept_jobs += lane
        fetched_jobs.put_back(kept_jobs)

    def _drop(self, lane: Lane) -> None:
        self._source().release([job.record for job in lane if not job.record.lease.is_lost()])
        self.jobs.remove(lane)

    def _next_action(self, job: FetchedJob) -> tuple[Action, BrokerLease]:
        record = job.record
        key = job.key
        lease = record.lease
        if lease.is_ending or lease.is_lost() or self._shutdown.is_set():
            return Action.DROP, lease
        if job.is_set_aside or record.problem or record.crashes >= SUSPECT_CRASHES:
            return Action.STORE, lease
        if record.expires_at is not None and record.expires_at <= time.time() + START_WITHIN_S:
            # The job may expire before it starts. The outbox decides that by the database's clock.
            return Action.STORE, lease
        may_wait = key is not None and self._free_keys.get(key) is not lease and self._store.may_wait(key, lease)
        if may_wait or record.may_be_repeated:
            return Action.ASK, lease
        if job.message.kind in self._delays.outages:
            return Action.DELAY, lease
        return Action.RUN, lease

    def _schedule(self, lease: BrokerLease, lanes: Sequence[Lane]) -> None:
        jobs = [job for lane in lanes for job in lane]
        now = time.monotonic()
        is_stopping = self._shutdown.is_set
        cancellation = Cancellation(lease.is_lost, lambda: lease.is_ending or is_stopping())
        origin = Origin(time.time_ns() // 1000, None, cancellation, self._trace_context(jobs), now + START_WITHIN_S)
        origin.max_attempts = self._settings.max_attempts
        origin.own_max_attempts = {job.message.id: job.record.max_attempts for job in jobs if job.record.max_attempts}
        for job in jobs:
            job.origin = origin
        for lane in lanes:
            if len(lane) > 1:
                for job, next_job in pairwise(lane):
                    job.next = next_job
        self._scheduler.add(self._feed, [lane[0] for lane in lanes])

    def _trace_context(self, jobs: Sequence[FetchedJob]) -> Context:
        """Return a context with a trace span for these jobs. The span links to the traces that enqueued the jobs."""
        claim = Claim(uuid4(), self._settings.name, [], [job.message for job in jobs], 0)
        with self._metrics.traces.batch(claim, time.monotonic()):
            return copy_context()

    # Delay, and set aside.

    def _probe_or_delay(self, kind: str, lanes: list[Lane]) -> None:
        now = time.monotonic()
        if self._delays.take_probe(kind, now):
            # The probe is the newest job or a random one, because the oldest jobs may all be bad messages.
            probe, *later_jobs = lanes.pop(random.choice([-1, random.randrange(len(lanes))]))
            self.jobs.put_back(later_jobs)
            self._schedule(probe.record.lease, [[probe]])
        for lane in lanes:
            self._delay(lane, self._delays.outages.get(kind, now), is_urgent=self.is_full)

    def _delay(self, lane: Lane, until: float, *, is_urgent: bool, is_blocked: bool = False) -> None:
        """Delay a lane in memory until this `time.monotonic()`, or set the lane aside in the outbox.

        The lane is set aside if it has been delayed for too long, or if the caller sees no use in waiting
        (`is_urgent`). Both need the allowance. If the lane's key waits for an operator (`is_blocked`), the lane is set
        aside even without an allowance.
        """
        first_job = lane[0]
        now = time.monotonic()
        first_job.delayed_since = min(first_job.delayed_since, now)
        if is_blocked or is_urgent or now >= first_job.delayed_since + MAX_DELAY_S:
            self._set_aside(
                lane if first_job.key is None else self.jobs.not_set_aside(first_job.key), is_free=is_blocked
            )
        if first_job.is_set_aside:
            if first_job.key is not None and not is_urgent:  # Count the key as slow, to set it aside sooner next time.
                self._delays.note_call(first_job.key, now - first_job.delayed_since)
            self.jobs.put_back(lane)
        else:
            self.jobs.delay(lane, until)

    def _set_aside(self, jobs: Lane, *, is_free: bool = False) -> bool:
        """Mark jobs to be stored in the outbox, and return whether any job was marked.

        Each job costs one unit of the allowance, so only the first jobs may be marked. With `is_free`, all jobs are
        marked at no cost. No job is marked while the store is failing.
        """
        if self._store.is_failing:
            return False
        count = len(jobs) if is_free else self._delays.spend(len(jobs))
        for job in jobs[:count]:
            job.is_set_aside = True
        return count > 0

    def _free_memory(self) -> None:
        """Free memory: set aside the kinds with an outage, and slow keys if there are fewer keys than slots."""
        fetched_jobs = self.jobs
        if self._delays.outages:
            fetched_jobs.delayed_until = min(fetched_jobs.delayed_until, time.monotonic() + MIN_DELAY_S)
        has_few_keys = len(fetched_jobs.by_key) < max(self._scheduler.slots(), 2)
        if not has_few_keys:
            return
        for key in self._delays.slow_keys(fetched_jobs.by_key):
            is_large = len(fetched_jobs.by_key[key]) * len(fetched_jobs.by_key) >= fetched_jobs.messages // 2
            if is_large and self._set_aside(fetched_jobs.not_set_aside(key)):
                self._scheduler.withdraw(self._feed)
                fetched_jobs.delayed_until = 0.0

    # Take over.

    def take_over_long_jobs(self) -> None:
        """Ask the outbox to take over the jobs that have run too long. Only one such request is under way at a time."""
        now = time.monotonic()
        takeover_after_s = min(TAKEOVER_S, self._settings.lease / 3)
        if self._takeover is not None or now < self._take_over_at:
            return
        self._take_over_at = now + MIN_DELAY_S
        due_calls: dict[FetchedJob, ScheduledCall] = {}
        for call, job in self._scheduler.old_calls(now - HURRIED_TAKEOVER_S).items():
            if not isinstance(job, FetchedJob) or job not in self.jobs.taken or call.is_cancelled or job.refusals > 1:
                continue
            if job.key is not None and now >= call.started + LONG_CALL_S:
                self._delays.note_call(job.key, now - call.started)
            if now >= call.started + takeover_after_s or job.is_set_aside or job.origin.cancellation.stopping():
                due_calls[job] = call
        if due_calls and not self._store.is_failing:
            # If a takeover of several jobs was refused, retry each job alone, because a single job may have caused the
            # refusal.
            refused_jobs = [job for job in due_calls if job.refusals]
            jobs = refused_jobs[:1] if refused_jobs else list(due_calls)[:MAX_JOBS_PER_STORE]
            for job in jobs:
                # The later jobs of this job's key must not start until the outbox has finished this job. So have the
                # scheduler release all unstarted jobs that were scheduled together with this one.
                job.origin.start_by = -math.inf
            self._takeover = Takeover({job: due_calls[job] for job in jobs})
            self._takeover.bind_calls()
            self._store.take_over(self._takeover)

    def _end_takeover(self, takeover: Takeover) -> None:
        self._takeover = None
        pause_s = START_WITHIN_S if takeover.has_database_failed else 0.0
        self._take_over_at = time.monotonic() + pause_s
        takeover.lift_deadline()
        if takeover.claim is not None:
            self._link.take_over(takeover, takeover.claim)
            self._acknowledge([job for job in takeover.taken if job in self.jobs.taken], are_stored=True)
        # Count a refusal for every job. Those that the outbox took have left `self.jobs`, so their count is never read.
        if not takeover.has_database_failed:
            for job in takeover.calls:
                job.refusals += 1
        self._handle_ended([job for job in takeover.ended if job not in takeover.taken])

    # End.

    def collect(self, *, early: bool = False) -> None:
        """Deal with the jobs that have ended, and with the answers of the database."""
        jobs = cast("list[FetchedJob]", self._scheduler.collect(self._feed, early=early))
        # Jobs in a pending takeover are held back until it is known whether the outbox or the broker owns them.
        if (takeover := self._takeover) is not None:
            takeover.ended += [job for job in jobs if job in takeover.calls]
            jobs = [job for job in jobs if job not in takeover.calls]
        self._handle_ended(jobs)
        while self._store.answers:
            answer = self._store.answers.popleft()
            if isinstance(answer, Takeover):
                self._end_takeover(answer)
            elif answer.lane[0] in self.jobs.taken:
                self._handle_answer(answer)

    def _handle_ended(self, jobs: Sequence[FetchedJob]) -> None:
        if calls := [job.call for job in jobs if job.call is not None]:
            self._metrics.took_calls(self._settings.name, calls)
        delivered_jobs = []
        taken_jobs = self.jobs.taken
        for job in jobs:
            if job not in taken_jobs:  # The job is from before a restart of this thread.
                continue
            if job.outcome is DELIVERED:
                delivered_jobs.append(job)
            else:
                self._handle_undelivered(job)
        if delivered_jobs:
            self._record_successes(delivered_jobs)
            self._acknowledge(delivered_jobs)
            self._report(delivered_jobs)

    def _handle_undelivered(self, job: FetchedJob) -> None:
        outcome = job.outcome
        if isinstance(outcome, Failed) and not isinstance(outcome.error, SinkUnavailable):
            outcome = job.outcome = Retry(outcome.reason)
        if job.cause is CANCELLED:
            self._acknowledge([job])
        elif outcome is None:
            self.jobs.put_back([job])
        elif isinstance(outcome, Defer) and outcome.destination is None:
            # The whole sink cannot run jobs now, so moving the job to the outbox would not help.
            self.start_at = time.monotonic() + START_WITHIN_S
            self.jobs.put_back([job])
        else:
            if self._delays.note_failure(job.message.kind, outcome):
                self._scheduler.withdraw(self._feed)
            self._store.store([job])

    def _record_successes(self, delivered_jobs: Sequence[FetchedJob]) -> None:
        delays = self._delays
        fetched_jobs = self.jobs
        successes = len(delivered_jobs)
        delays.note_successes(job.message.kind for job in delivered_jobs)
        # A key with more than its share of the memory earns no allowance, or its whole backlog would be set aside.
        share = max(2 * self._settings.batch_messages // self._scheduler.slots(), 1)
        if fetched_jobs.by_key:
            for job in delivered_jobs:
                if job.key is not None and job.call is not None:
                    delays.note_call(job.key, job.call.ended - job.call.started)
                    if len(fetched_jobs.by_key[job.key]) > share:
                        successes -= 1
        delays.earn(successes)

    def _handle_answer(self, answer: Answer) -> None:
        self._acknowledge([job for job in answer.lane if job in answer.stored], are_stored=True)
        if not (lane := [job for job in answer.lane if job not in answer.stored]):
            return
        if answer.key is None:
            self.jobs.put_back(lane)
            return
        for job in lane:
            job.record.may_be_repeated = False
        if answer.key is KeyState.FREE:
            self._free_keys[lane[0].key] = lane[0].record.lease
            self.jobs.put_back(lane)
        else:
            now = time.monotonic()
            until = now + min(max((now - lane[0].delayed_since) / 10, MIN_DELAY_S), START_WITHIN_S)
            self._delay(
                lane, until, is_urgent=answer.key is KeyState.LONG_WAIT, is_blocked=answer.key is KeyState.BLOCKED
            )

    def _acknowledge(self, jobs: Sequence[FetchedJob], *, are_stored: bool = False) -> None:
        now = time.monotonic()
        self._source().acknowledge([job.record for job in jobs if now < job.record.lease.until], are_stored=are_stored)
        self.jobs.remove(jobs)

    def _report(self, delivered_jobs: Sequence[FetchedJob]) -> None:
        name = self._settings.name
        created_us = [job.message.created_us for job in delivered_jobs]
        self._metrics.count(name, {"delivered": len(delivered_jobs)}, created_us, time.time_ns() // 1000)
        self._link.note_delivery()
        if log.is_debug:
            for job in delivered_jobs:
                log_fields = {"message_id": str(job.message.message_id), "kind": job.message.kind}
                log.debug("message delivered", code="message_delivered", sink=name, **log_fields, attempts=1)
