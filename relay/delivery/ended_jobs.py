"""Decides which of the jobs that have ended are settled together.

Usually a job can be settled as soon as it has ended. The jobs of a probe, of a search, or of one key's uploads form a
group, and are settled only when the whole group has ended.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, cast
from uuid import uuid4

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim
from relay.claims.outcomes import validate
from relay.claims.regrouping import regroup
from relay.delivery.active import NORMAL_PURPOSE, ActiveClaim, ClaimOrigin, Purpose, Sent
from relay.delivery.recovery import Recovery
from sinks.base import DELIVERED, Outcome, SinkUnavailable
from sinks.contract.concurrency import Failed
from sinks.runtime.scheduling.jobs import ScheduledJob


class EndedJobs(NamedTuple):
    """Jobs that share a settle."""

    jobs: Sequence[ScheduledJob]
    active: ActiveClaim | None = None
    """The jobs' claim, if `Recovery` must see the jobs as one send, as in a probe. With None, each call is one send."""
    error: BaseException | None = None
    """The unexpected exception that the jobs' call raised, if any."""


@dataclass(slots=True, eq=False)
class _Group:
    """Jobs that are settled together. `pending_count` is the number of those that have not ended."""

    ended: EndedJobs
    pending_count: int


class SettleGroups:
    """Holds back the jobs of a probe until all have ended, because only their combined outcomes show whether there is
    an outage.
    """

    def __init__(self) -> None:
        self._groups: dict[ScheduledJob, _Group] = {}
        self._probe: _Group | None = None

    @property
    def awaits_probe(self) -> bool:
        """True while a probe of the circuit runs."""
        return self._probe is not None and self._probe.pending_count > 0

    def expect_probes(
        self, active_claim: ActiveClaim, lanes: Sequence[ScheduledJob], unavailable: Collection[str]
    ) -> None:
        """Group the jobs of a claim whose outcomes have to be evaluated together.

        If the claim is a probe of the circuit or a search, all its jobs form one group. In a usual claim, the jobs that
        test an unavailable destination form one group for each such destination.
        """
        if active_claim.purpose != NORMAL_PURPOSE:
            group = self.expect(active_claim, lanes)
            if active_claim.purpose.is_probe:
                self._probe = group
        elif unavailable:
            destination_by_id = {
                row.id: row.destination for row in active_claim.claim.rows if row.destination in unavailable
            }
            if not destination_by_id:
                return
            probes: defaultdict[str | None, list[ScheduledJob]] = defaultdict(list)
            for first_job in lanes:
                if first_job.message.id in destination_by_id:
                    probes[destination_by_id[first_job.message.id]].append(first_job)
            for probe_lanes in probes.values():
                self.expect(active_claim, probe_lanes)

    def expect(self, active_claim: ActiveClaim, lanes: Iterable[ScheduledJob]) -> _Group:
        """Make a group of whole lanes. A job must not be settled before an earlier one of its lane."""
        jobs = [job for first_job in lanes for job in first_job.lane()]
        group = _Group(EndedJobs(jobs, active_claim), len(jobs))
        self._groups.update(dict.fromkeys(jobs, group))
        return group

    def ready_to_settle(
        self, collected_jobs: Sequence[ScheduledJob], stuck_jobs: Collection[ScheduledJob] = ()
    ) -> list[EndedJobs]:
        """Return the jobs that can be settled now, with one item for each settle. No group waits for its stuck jobs."""
        if self._groups:
            settles = [EndedJobs([job for job in collected_jobs if job not in self._groups])]
            for job in collected_jobs:
                if (group := self._groups.pop(job, None)) is not None:
                    group.pending_count -= 1
                    if not group.pending_count:
                        settles.append(group.ended)
        else:
            settles = [EndedJobs(collected_jobs)]
        if stuck_jobs:
            settles += self._end_stuck_groups(stuck_jobs)
        if self._probe is not None and not self._probe.pending_count:
            self._probe = None
        return [part for ended_jobs in settles for part in _split_off_crashes(ended_jobs) if part.jobs]

    def _end_stuck_groups(self, stuck_jobs: Collection[ScheduledJob]) -> list[EndedJobs]:
        """End each group that waits only for stuck jobs, and return its other jobs."""
        settles = []
        stuck_counts = Counter(self._groups[job] for job in stuck_jobs if job in self._groups)
        for group, stuck_count in stuck_counts.items():
            if group.pending_count == stuck_count:
                group.pending_count = 0
                collected_jobs = []
                for job in group.ended.jobs:
                    if job in self._groups:
                        del self._groups[job]
                    else:
                        collected_jobs.append(job)
                settles.append(group.ended._replace(jobs=collected_jobs))
        return settles


def _split_off_crashes(ended_jobs: EndedJobs) -> list[EndedJobs]:
    """Give each call that raised an unexpected exception a separate settle, after the other jobs."""
    crashes: dict[object, EndedJobs] = {}
    for job in [job for job in ended_jobs.jobs if job.outcome is not DELIVERED]:
        if isinstance(job.outcome, Failed) and not isinstance(job.outcome.error, SinkUnavailable):
            call_jobs = [other_job for other_job in ended_jobs.jobs if other_job.call is job.call]
            crashes[job.call] = EndedJobs(call_jobs, None, job.outcome.error)
    if not crashes:
        return [ended_jobs]
    return [ended_jobs._replace(jobs=[job for job in ended_jobs.jobs if job.call not in crashes]), *crashes.values()]


def ids_by_claim(jobs: Iterable[ScheduledJob]) -> dict[ActiveClaim, set[int]]:
    """Return the message ids of these jobs, by the claim that they are in."""
    ids: defaultdict[object, set[int]] = defaultdict(set)
    for job in jobs:
        ids[job.origin].add(job.message.id)
    return {cast(ClaimOrigin, origin).active: row_ids for origin, row_ids in ids.items()}


def pool_refused(ended_jobs: EndedJobs, recovery: Recovery) -> None:
    """Report the outcomes of each call or probe to `recovery`, which may put a deferred job into a pool of parked
    messages (`relay/claims/outages/pools.py`). The job's `outcome` is then replaced by one that names the pool.
    """
    if ended_jobs.error:
        return
    can_ignore_deliveries = recovery.has_no_refusals and ended_jobs.active is None
    if can_ignore_deliveries and all(job.outcome is DELIVERED for job in ended_jobs.jobs):
        return
    jobs_by_send: defaultdict[object, list[ScheduledJob]] = defaultdict(list)
    for job in sorted(ended_jobs.jobs, key=lambda job: job.message.id):
        if job.call is not None:
            jobs_by_send[ended_jobs.active or job.call].append(job)
    rows = {row.id: row for active_claim in ids_by_claim(ended_jobs.jobs) for row in active_claim.claim.rows}
    for jobs in jobs_by_send.values():
        active_claim = cast(ClaimOrigin, jobs[0].origin).active
        claim = active_claim.claim
        messages = [job.message for job in jobs]
        partial_claim = Claim(
            claim.token, claim.sink, [rows[message.id] for message in messages], messages, 0, ordered=claim.ordered
        )
        sink_outcomes = validate([job.outcome for job in jobs])
        pooled_outcomes = recovery.pooled(
            Sent(active_claim, partial_claim, sink_outcomes, sink_outcomes, purpose=_purpose(ended_jobs))
        )
        for job, outcome in zip(jobs, pooled_outcomes, strict=True):
            job.outcome = outcome


def sent_of(ended_jobs: EndedJobs, ids: dict[ActiveClaim, set[int]]) -> Sent:
    """Return the result of ended jobs as a `Sent`. A settle ends one whole claim, so the jobs move to a new claim,
    unless they are exactly the remaining messages of a single claim.

    Args:
        ids: the message ids of the jobs, by claim.
    """
    first_claim = next(iter(ids))
    claim = first_claim.claim
    # A claim is narrowed if it owns only its keys, and not their whole shards. The name of its worker then ends in
    # "(keys only)". The jobs of such a claim always move to a new claim, so that the history does not show that mark.
    if len(ids) > 1 or len(ids[first_claim]) < len(claim.rows) or claim.is_narrowed:
        claim = regroup([(active_claim.claim, row_ids) for active_claim, row_ids in ids.items()], uuid4())
    undelivered_outcomes = {
        job.message.id: job.outcome or UNSENT for job in ended_jobs.jobs if job.outcome is not DELIVERED
    }
    outcomes: list[Outcome] = [undelivered_outcomes.get(row.id, DELIVERED) for row in claim.rows]
    sink_outcomes = [job.outcome for job in ended_jobs.jobs if job.call is not None and job.outcome is not None]
    return Sent(first_claim, claim, outcomes, sink_outcomes, ended_jobs.error, _purpose(ended_jobs), is_overlapped=True)


def _purpose(ended_jobs: EndedJobs) -> Purpose:
    return NORMAL_PURPOSE if ended_jobs.active is None else ended_jobs.active.purpose
