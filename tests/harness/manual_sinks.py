"""Concurrent sinks whose calls a test ends by hand."""

import math
from contextvars import Context

from sinks.base import DELIVERED, NEVER, Sink, SinkConfig, SinkOptions
from sinks.contract.concurrency import Concurrent, Origin
from sinks.runtime.scheduling.failure_classifier import FailureClassifier
from sinks.runtime.scheduling.jobs import jobs_of, link_lanes
from sinks.runtime.scheduling.scheduler import Scheduler


class ByHand(Sink, Concurrent):
    """A message's kind is its destination."""

    def __init__(self, capacity, *, ordered=False, most=1000):
        super().__init__(SinkConfig("main", SinkOptions(), ordered=ordered))
        self.limits, self.running = capacity, []
        self.scheduler = Scheduler(lambda: self, FailureClassifier(), most, math.inf)
        self.feed = self.scheduler.new_feed(lambda: None)

    def send(self, batch):
        raise NotImplementedError

    def capacity(self, destination=None):
        return self.limits

    def destination(self, message):
        return message.kind

    def lane(self, message, destination):
        return f"{destination} {message.key}" if self.limits.keeps_order else None

    def start(self, call):
        self.running.append(call)

    def add(self, messages, feed=None):
        jobs = jobs_of(self, messages, origin := Origin(0, None, NEVER, Context(), math.inf))
        self.scheduler.add(feed or self.feed, link_lanes(self, jobs, ordered=self.config.ordered))
        return origin

    def end(self, result=DELIVERED, at=0):
        call = self.running.pop(at)
        call.end([result] * len(call.messages))
        return call

    def outcomes(self):
        return [job.outcome for job in self.scheduler.collect(self.feed, early=True)]


class Stoppable(ByHand):
    def stop(self, call):
        self.stopped = call
