"""Decides which jobs a fetcher delays, and which of those it sets aside in the outbox.

A job is *delayed* while its key waits for the outbox, or while its kind has an outage. A delayed job stays
unacknowledged, in the fetcher's memory. Once that memory is full, the fetcher reads no more. So delayed jobs are *set
aside*: they are stored in the outbox, which makes room for other jobs.

Setting jobs aside helps only if the broker has later jobs that can run, and the fetcher cannot know whether it has. So
an *allowance* limits the number of jobs that are set aside. Successes raise the allowance, and failures cut it. In an
outage the allowance is soon 0, and the backlog stays in the broker.

Keeping only offsets, and reading the records again, would need a second reader for Kafka, and cannot work with SQS.
"""

import math
import time
from collections.abc import Collection, Iterable
from typing import Final

from relay.runtime.log import log
from sinks.base import Defer, Outcome, Retry
from sinks.contract.outcomes import MISFIT
from sinks.contract.sources import NO_HANDLER

MAX_DELAY_S: Final = 5.0
"""The seconds after which a delayed job is set aside. Most first retries have ended by then."""
MAX_ALLOWANCE: Final = 100_000
"""The maximum number of jobs that are set aside in a row. Each failure halves the allowance."""
ALLOWANCE_PER_SUCCESS: Final = 100
"""The number of jobs that each success adds to the allowance. If the allowance is used up and no kind has an outage,
the same number is added after a wait: see `Delays._refill_at`.
"""
OUTAGE_FAILURES: Final = 50
"""A kind has an outage once this many of its jobs have failed in a row."""
DEFER_FAILURES: Final = 5
"""One `Defer` counts as this many failures."""
PROBE_INTERVAL_S: Final = 0.2
"""The seconds between two probes of an outage. After a `Defer`, the pause is `DEFER_FAILURES` times as long."""
SLOW_CALL_S: Final = 0.02
SLOW_CALLS: Final = 3
"""A key is slow after this many calls in a row of at least `SLOW_CALL_S`, or once a call has taken `LONG_CALL_S`."""
LONG_CALL_S: Final = 1.0
MAX_TRACKED_ENTRIES: Final = 10_000
"""The maximum number of failing kinds, and of slow keys, that are tracked."""


class Delays:
    """One fetcher's allowance, failing kinds and slow keys. Only `note_successes` may be called from another thread."""

    def __init__(self, sink: str) -> None:
        self._sink = sink
        self.allowance = MAX_ALLOWANCE
        self.outages: dict[str, float] = {}
        """The `time.monotonic()` of the next probe, for each kind that has an outage."""
        self._refill_at = -math.inf
        """The `time.monotonic()` at which a used-up allowance is refilled. After a `Defer`, this time is infinite, so
        waiting alone refills nothing until another job has succeeded or has failed with a `Retry`.
        """
        self._failures: dict[str, int] = {}
        self._slow_calls: dict[str, int] = {}

    def note_failure(self, kind: str, outcome: Outcome) -> bool:
        """Record a failed job. Return True if this failure starts an outage of the job's kind."""
        if not (weight := _failure_weight(outcome)):
            return False
        if len(self._failures) >= MAX_TRACKED_ENTRIES:
            self._failures.clear()
        self._failures[kind] = failures = self._failures.get(kind, 0) + weight
        self._refill_at = math.inf if isinstance(outcome, Defer) else time.monotonic() + MAX_DELAY_S
        if is_new := kind not in self.outages:
            self.allowance >>= weight
            if failures < OUTAGE_FAILURES:
                return False
            text = "all jobs of a kind fail, so they stay in the broker until a probe succeeds"
            log.warning(text, code="jobs_held_back", sink=self._sink, kind=kind)
        self.outages[kind] = time.monotonic() + weight * PROBE_INTERVAL_S
        return is_new

    def note_successes(self, kinds: Iterable[str]) -> None:
        """Note the kinds of jobs that have succeeded, from the broker or from the outbox."""
        for kind in kinds if self._failures or self.outages else ():
            self._failures.pop(kind, None)
            if self.outages.pop(kind, None) is not None:
                log.info("jobs of a kind succeed again", code="jobs_run_again", sink=self._sink, kind=kind)

    def earn(self, successes: int) -> None:
        self.allowance = min(self.allowance + ALLOWANCE_PER_SUCCESS * successes, MAX_ALLOWANCE)
        self._refill_at = time.monotonic() + MAX_DELAY_S

    def spend(self, jobs: int) -> int:
        """Take up to `jobs` from the allowance, and return the number granted."""
        if not (self.allowance or self.outages) and time.monotonic() >= self._refill_at:
            self.earn(1)  # If waiting keys fill the memory, no job runs that could earn an allowance.
        granted_jobs = min(jobs, self.allowance)
        self.allowance -= granted_jobs
        return granted_jobs

    def take_probe(self, kind: str, now: float) -> bool:
        """Return whether a job of this kind may start."""
        if now < (probe_at := self.outages.get(kind, -math.inf)):
            return False
        if probe_at > -math.inf:
            self.outages[kind] = now + DEFER_FAILURES * PROBE_INTERVAL_S
        return True

    def note_call(self, key: str, seconds: float) -> None:
        """Record how long a key's job ran, or waited to run. `slow_keys` is based on these durations."""
        if seconds < SLOW_CALL_S:
            self._slow_calls.pop(key, None)
            return
        if len(self._slow_calls) >= MAX_TRACKED_ENTRIES:
            self._slow_calls.clear()
        self._slow_calls[key] = SLOW_CALLS if seconds >= LONG_CALL_S else self._slow_calls.get(key, 0) + 1

    def slow_keys(self, keys: Collection[str]) -> list[str]:
        return [key for key in keys if self._slow_calls.get(key, 0) >= SLOW_CALLS]


def _failure_weight(outcome: Outcome) -> int:
    """Return the number of failures that an outcome counts as.

    A `Reject`, a `Snooze`, a missing handler and a payload for another version of the job count as 0, because they do
    not indicate an outage.
    """
    if isinstance(outcome, Defer):
        return 0 if outcome.reason.startswith((NO_HANDLER, MISFIT)) else DEFER_FAILURES
    return int(isinstance(outcome, Retry) and outcome.counted)
