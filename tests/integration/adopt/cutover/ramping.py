"""A ramp that a test drives round by round."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing, contextmanager

from relay.adopt.cutover import steps
from relay.adopt.cutover.ramp.driver import Driver
from relay.adopt.cutover.ramp.state import Plan, Step, read_ramp
from relay.config.load import load
from relay.database.connection import Database
from relay.telemetry.stats import StoredStats
from relay.telemetry.stats_collector import StatsCollector
from relay.telemetry.stats_gauges import Gauges
from tests.harness.cutover import Cutover

TIMES = ("started_at", "step_at", "checked_at", "verified_at", "caught_up_at", "unknown_since", "complete_at")
HOUR = 3600
STARTED, FAILED, FINISHED = range(3)
WAIVED = ["finished"]


class Ramping:
    """A cut-over at a share of 0, and a plan of 50 and 100 % that needs five jobs a step, and no time."""

    def __init__(self, stack, outbox, redis, sink, seconds=0, **limits):
        self.cutover, self.outbox, self.redis = Cutover(outbox, sink, share=0, head_start="0s"), outbox, redis
        self.database = stack.enter_context(closing(Database(outbox.url, brief=True)))
        settings = load(None, outbox.environment)
        ahead = [Step(share=share, seconds=seconds) for share in (50, 100)]
        self.plan = Plan(**{"steps": ahead, "min_jobs": 5, "max_age": HOUR, "interval": HOUR, **limits})
        self.notices = []
        given = (self.database, settings.adopt["jobs"], settings.sinks["main"], self.plan, self.notices.append)
        self.new_driver = lambda: stack.enter_context(closing(Driver(*given)))
        self.driver = self.new_driver()
        # Jobs move only in `deliver`, so this row stands for the relay in between.
        outbox.sql(
            "insert into relay.relays (worker, seen_at, adoptions) values ('idle', now() + '1 h', %s)"
            " on conflict do nothing",
            '{"jobs": {}}',
        )

    def deliver(self, jobs=30, *, consume=True):
        self.cutover.add(jobs)
        self.cutover.drain()
        if consume:
            self.work()

    def work(self, bit=FINISHED, jobs=10_000):
        """Fetch jobs, and record their results as a worker does."""
        for job in self.redis.rpop("queue:default", jobs) or ():
            group, index = json.loads(job)["relay_result"].rsplit(":", 1)
            self.redis.setbit(f"outbox-relay:pushes:{group}:results", 4 * int(index) + bit, 1)

    def steps(self):
        return [tuple(step.values()) for step in self.ramp.document()["steps"]]

    def rounds(self, count=2):
        """The state and the share after so many rounds. A step ends in the round after the one that completes it."""
        for _ in range(count):
            self.ramp = self.driver.round()
        return self.ramp.state, steps.read_state(self.database, "jobs").share

    def unfinished(self):
        """What the command tells about each job that is not known to have finished."""
        found = json.loads(self.cutover("resend", "--dry-run", "--wait", "0s", "--json"))
        return [job["detail"] for job in found["unfinished"]]

    def results(self):
        return {
            check.name: check.result
            for check in self.ramp.progress.checks
            if check.result != "passes" and check.name != "finished"
        }

    def age(self, seconds, *names):
        """Move the stored times into the past."""
        ramp = read_ramp(self.database, "jobs")
        stored = ramp.progress.model_dump()
        stored |= {name: stored[name] - seconds for name in names or TIMES if stored[name]}
        steps.add_details(self.database, ramp.line, {"ramp": stored})

    def fail(self, where, kind="Send", ago=0):
        at = time.time() - ago
        job = {"class": "Wrapper", "wrapped": kind, "failed_at": int(at * 1000) + 1, "error_class": "KeyError"}
        self.redis.zadd(where, {json.dumps({**job, "error_message": "card 4111"}): time.time() + 15})

    def gauge(self):
        snapshot = StatsCollector(self.database, "a test").collect()
        metrics = Gauges(lambda: StoredStats(0, 0, "a test", snapshot)).collect()
        return [one.labels for metric in metrics if metric.name == "relay_ramp_state" for one in metric.samples]


@contextmanager
def ramps(outbox, redis_url, redis_client):
    """A function that takes the keys of a sink and of a plan, and begins a `Ramping`."""
    with ExitStack() as stack:

        def make(sink=None, **plan):
            keys = {
                key: value
                for key, value in {"type": "sidekiq", "url": redis_url, **(sink or {})}.items()
                if value is not None
            }
            made = Ramping(stack, outbox, redis_client, keys, **plan)
            made.driver.begin()
            return made

        yield make
