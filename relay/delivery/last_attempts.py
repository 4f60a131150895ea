"""Protects jobs that have only one attempt left. A crash uses up an attempt of every claimed job. So such a job must
not wait in a claim, or it could die without having started.
"""

from collections.abc import Collection, Sequence
from itertools import pairwise

from relay.claims.claim import Claim
from sinks.runtime.scheduling.jobs import ScheduledJob


def last_attempts(claim: Claim, max_attempts: int) -> set[int]:
    """Return the ids of a claim's messages that have one attempt left. `max_attempts` is the sink's limit."""
    return {row.id for row in claim.rows if (row.attempt or 1) >= (row.max_attempts or max_attempts)}


def split_off_waiting(
    lanes: Sequence[ScheduledJob], last_attempt_ids: Collection[int], free_slots: int
) -> tuple[list[ScheduledJob], list[ScheduledJob]]:
    """Take out the jobs that are on their last attempt and could not start at once.

    A lane is a chain of jobs that must run in order, and `lanes` has the first job of each. `last_attempt_ids` has the
    ids of the jobs on their last attempt. Such a job cannot start at once if no slot is free for it, or if it is not
    the first of its lane. The jobs behind it in its lane are taken out too.

    Return the lanes that remain, and the jobs that were taken out.
    """
    kept_lanes = list[ScheduledJob]()
    removed_jobs = list[ScheduledJob]()
    for first_job in lanes:
        if first_job.outcome is None and first_job.message.id in last_attempt_ids and free_slots <= 0:
            removed_jobs += first_job.lane()
            continue
        kept_lanes.append(first_job)
        if first_job.outcome is None:
            free_slots -= 1
        for previous_job, job in pairwise(first_job.lane()):
            if job.outcome is None and job.message.id in last_attempt_ids:
                removed_jobs += job.lane()
                previous_job.next = None
                break
    for job in removed_jobs:
        job.next = job.outcome = None
    return kept_lanes, removed_jobs
