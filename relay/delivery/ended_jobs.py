"""Decides which of the jobs that have ended are settled together.

Usually a job can be settled as soon as it has ended. The jobs of a probe, of a search, or of one key's uploads form a
group, and are settled only when the whole group has ended.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, cast
from uuid import uuid4

from relay.claims.batch_size import UNSENT
from relay.claims.claim import Claim
from relay.claims.outcomes import validate
from relay.claims.regrouping import regroup
from relay.delivery.active import USUAL, ActiveClaim, ClaimOrigin, Purpose, Sent
from relay.delivery.recovery import Recovery
from sinks.base import DELIVERED, Outcome, SinkUnavailable
from sinks.contract.concurrency import Failed
from sinks.runtime.scheduling.jobs import ScheduledJob


class EndedJobs(NamedTuple):
    """Jobs that share a settle."""

    jobs: Sequence[ScheduledJob]
    active: ActiveClaim | None = None
    """Their claim, if `Recovery` must see the jobs as one send, as in a probe. With None, each call is one send."""
    error: BaseException | None = None
    """The unexpected exception of their call."""


@dataclass(slots=True, eq=False)
class _Group:
    """Jobs that are settled together. `left` is the number of those that have not ended."""

    ended: EndedJobs
    left: int


class SettleGroups:
    """Keeps the jobs of a probe back until all have ended, because only together do they show an outage."""

    def __init__(self) -> None:
        self._groups: dict[ScheduledJob, _Group] = {}
        self._probe: _Group | None = None

    @property
    def awaits_probe(self) -> bool:
        """True while a probe of the circuit runs."""
        return self._probe is not None and self._probe.left > 0

    def expect_probes(self, active: ActiveClaim, lanes: Sequence[ScheduledJob], unavailable: Collection[str]) -> None:
        """Group the jobs of a claim that have to be judged together.

        If the claim is a probe of the circuit or a search, all its jobs form one group. In a usual claim, the jobs that
        test an unavailable destination form one group for each such destination.
        """
        if active.purpose != USUAL:
            group = self.expect(active, lanes)
            self._probe = group if active.purpose.is_probe else self._probe
        elif unavailable:
            tested = {row.id: row.destination for row in active.claim.rows if row.destination in unavailable}
            probes: defaultdict[str | None, list[ScheduledJob]] = defaultdict(list)
            for first in lanes if tested else ():
                if first.message.id in tested:
                    probes[tested[first.message.id]].append(first)
            for together in probes.values():
                self.expect(active, together)

    def expect(self, active: ActiveClaim, lanes: Iterable[ScheduledJob]) -> _Group:
        """Make a group of whole lanes. A job must not be settled before an earlier one of its lane."""
        jobs = [job for first in lanes for job in first.lane()]
        group = _Group(EndedJobs(jobs, active), len(jobs))
        self._groups.update(dict.fromkeys(jobs, group))
        return group

    def of(self, collected: Sequence[ScheduledJob], stuck: Collection[ScheduledJob] = ()) -> list[EndedJobs]:
        """Return the jobs that can be settled now, with one item for each settle. No group waits for its stuck jobs."""
        settles = [EndedJobs([job for job in collected if job not in self._groups] if self._groups else collected)]
        for job in collected if self._groups else ():
            if (group := self._groups.pop(job, None)) is not None:
                group.left -= 1
                settles += [] if group.left else [group.ended]
        for group, count in Counter(self._groups[job] for job in stuck if job in self._groups).items() if stuck else ():
            if group.left == count:
                group.left, jobs = 0, group.ended.jobs
                settles.append(group.ended._replace(jobs=[job for job in jobs if not self._groups.pop(job, None)]))
        if self._probe is not None and not self._probe.left:
            self._probe = None
        return [part for ended in settles for part in _without_crashes(ended) if part.jobs]


def _without_crashes(ended: EndedJobs) -> list[EndedJobs]:
    """Give each call that raised an unexpected exception a settle of its own, after that of the other jobs."""
    crashes: dict[object, EndedJobs] = {}
    for job in [job for job in ended.jobs if job.outcome is not DELIVERED]:
        if isinstance(job.outcome, Failed) and not isinstance(job.outcome.error, SinkUnavailable):
            of_call = [other for other in ended.jobs if other.call is job.call]
            crashes[job.call] = EndedJobs(of_call, None, job.outcome.error)
    if not crashes:
        return [ended]
    return [ended._replace(jobs=[job for job in ended.jobs if job.call not in crashes]), *crashes.values()]


def ids_by_claim(jobs: Iterable[ScheduledJob]) -> dict[ActiveClaim, set[int]]:
    """Return the message ids of these jobs, by the claim that they are in."""
    ids: defaultdict[object, set[int]] = defaultdict(set)
    for job in jobs:
        ids[job.origin].add(job.message.id)
    return {cast(ClaimOrigin, origin).active: taken for origin, taken in ids.items()}


def pool_refused(ended: EndedJobs, recovery: Recovery) -> None:
    """Report the outcomes of each call or probe to `recovery`, which may put a deferred job into a pool of parked
    messages (`relay/claims/outages/pools.py`). The job's `outcome` is then replaced by one that names the pool.
    """
    if ended.error or (
        recovery.is_untroubled and ended.active is None and all(job.outcome is DELIVERED for job in ended.jobs)
    ):
        return
    pieces: defaultdict[object, list[ScheduledJob]] = defaultdict(list)
    for job in sorted(ended.jobs, key=lambda job: job.message.id):
        if job.call is not None:
            pieces[ended.active or job.call].append(job)
    rows = {row.id: row for active in ids_by_claim(ended.jobs) for row in active.claim.rows}
    for jobs in pieces.values():
        active = cast(ClaimOrigin, jobs[0].origin).active
        claim, messages = active.claim, [job.message for job in jobs]
        part = Claim(claim.token, claim.sink, [rows[one.id] for one in messages], messages, 0, ordered=claim.ordered)
        answers = validate([job.outcome for job in jobs])
        pooled = recovery.pooled(Sent(active, part, answers, answers, purpose=_purpose(ended)))
        for job, outcome in zip(jobs, pooled, strict=True):
            job.outcome = outcome


def sent_of(ended: EndedJobs, ids: dict[ActiveClaim, set[int]]) -> Sent:
    """Return the result of ended jobs as a `Sent`. A settle ends one whole claim, so the jobs move to a new claim,
    unless they are exactly what is left of one.

    Args:
        ids: the message ids of the jobs, by claim.
    """
    first = next(iter(ids))
    claim = first.claim
    # A claim is narrowed if it owns only its keys, and not their whole shards. The name of its worker then ends in
    # "(keys only)". The jobs of such a claim always move to a new claim, so that the history does not show that mark.
    if len(ids) > 1 or len(ids[first]) < len(claim.rows) or claim.is_narrowed:
        claim = regroup([(active.claim, taken) for active, taken in ids.items()], uuid4())
    others = {job.message.id: job.outcome or UNSENT for job in ended.jobs if job.outcome is not DELIVERED}
    outcomes: list[Outcome] = [others.get(row.id, DELIVERED) for row in claim.rows]
    answers = [job.outcome for job in ended.jobs if job.call is not None and job.outcome is not None]
    return Sent(first, claim, outcomes, answers, ended.error, _purpose(ended), is_overlapped=True)


def _purpose(ended: EndedJobs) -> Purpose:
    return USUAL if ended.active is None else ended.active.purpose
