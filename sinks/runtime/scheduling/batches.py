"""Implements `Sink.send` for sinks that make individual calls, by running each batch through its own scheduler."""

import math
import threading
import time
from collections.abc import Sequence
from contextvars import copy_context
from functools import cached_property
from itertools import count
from typing import Final

from sinks.base import Batch, Cancellation, Defer, OptionsT_co, Outcome, Retry, Sink, SinkUnavailable
from sinks.contract.concurrency import Concurrent, Failed, Origin
from sinks.runtime.scheduling.failure_classifier import RECENT_S, FailureClassifier
from sinks.runtime.scheduling.jobs import jobs_of, link_lanes
from sinks.runtime.scheduling.scheduler import Scheduler

NOT_STARTED: Final = Defer("not started: the relay is stopping")


class ScheduledSink(Sink[OptionsT_co], Concurrent):
    """The base class of sinks that implement `start` instead of `send`."""

    @property
    def takes_calls(self) -> bool:
        # A plug-in may extend a built-in sink by overriding `send`, which must then see every message.
        return type(self).send is ScheduledSink.send

    def send(self, batch: Batch) -> Sequence[Outcome]:
        """Send the batch, and return the outcomes when all calls have ended.

        A call's exception is raised again. An outage is returned as `Defer` instead if raising it would discard another
        message's final or counted outcome.
        """
        # Ignore earlier successes, because the contract treats a batch that fails completely as an outage.
        self._failure_classifier.recent_from = time.monotonic()
        cancellation = batch.cancellation
        # Make the first request even during a shutdown, as a sink that sends whole batches does.
        if self.capacity().messages > 1:
            checks = count()
            cancellation = Cancellation(batch.lost, lambda: next(checks) > 0 and batch.stopping())
        origin = Origin(batch.claimed_us, batch.receipts, cancellation, copy_context(), math.inf)
        origin.in_doubt = batch.in_doubt
        jobs = jobs_of(self, batch.messages, origin)
        is_due = threading.Event()
        remaining_jobs = len(jobs)
        scheduler = Scheduler(
            lambda: self, self._failure_classifier, max(remaining_jobs, self.capacity().calls), math.inf
        )
        feed = scheduler.new_feed(is_due.set)
        scheduler.add(feed, link_lanes(self, jobs, ordered=self.config.ordered))
        while remaining_jobs:
            is_due.wait(min(scheduler.until_due(feed), RECENT_S))
            is_due.clear()
            remaining_jobs -= len(scheduler.collect(feed))
        outcomes = [job.outcome or job.cause or NOT_STARTED for job in jobs]
        for error in (
            outcome.error for outcome in outcomes if isinstance(outcome, Failed) and outcome.error is not None
        ):
            if not isinstance(error, SinkUnavailable):
                raise error
        if outages := [
            outcome.error
            for outcome in outcomes
            if isinstance(outcome, Failed) and isinstance(outcome.error, SinkUnavailable)
        ]:
            if all(
                isinstance(outcome, Defer) or (isinstance(outcome, Retry) and not outcome.counted)
                for outcome in outcomes
            ):
                raise max(outages, key=lambda error: error.unknown)
            return [Defer(outcome.reason) if isinstance(outcome, Failed) else outcome for outcome in outcomes]
        return outcomes

    @cached_property
    def _failure_classifier(self) -> FailureClassifier:
        return FailureClassifier()
