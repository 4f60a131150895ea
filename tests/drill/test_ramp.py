"""`relay cutover ramp` moves a shop from Delayed Job to Sidekiq, with real producers and real workers on both sides."""

from __future__ import annotations

import json
import math
import os
import signal
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from tests.drill.application import Job
from tests.drill.journal import Journal
from tests.servers import forked
from tests.servers.base import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200), pytest.mark.parametrize("library", ["delayed_job"])]

PLAN = ["1,10,50,100", "--time", "2s", "--min-jobs", "3", "--interval", "500ms", "--max-age", "15s"]
ENDLESS_10 = ["1:2s,10:1h,100", *PLAN[1:]]
COPY = """
insert into delayed_jobs (handler, queue, run_at)
select replace(replace(%s, 'job-000000', 'job-' || lpad(n::text, 6, '0')), 'job_class: Report', 'job_class: ' || %s),
       'default', now() at time zone 'UTC'
  from generate_series(%s::int, %s::int) n
"""
"""Copies of a job that Rails has written: starting Rails for each would take longer than the test."""


class Shop:
    """Both kinds of workers, a relay, and a steady stream of jobs."""

    def __init__(self, stack, outbox, application, redis_url):
        self.outbox, self.stack, self.jobs, self.broken = outbox, stack, 0, []
        self.journal = stack.enter_context(closing(Journal(math.inf)))
        adopt = {"jobs": {"library": "delayed_job", "sink": "main"}}
        outbox.configure(
            {"main": {"type": "sidekiq", "url": redis_url}}, adopt=adopt, cutover={"jobs": {}}, lease="60s"
        )
        application.add([Job("job-000000")])
        ((self._handler,),) = outbox.sql("select handler from delayed_jobs")
        self.start_sidekiq = lambda: stack.enter_context(application.consumer(redis_url, self.journal))
        self.sidekiq = self.start_sidekiq()
        stack.enter_context(application.worker("delayed", self.journal))
        assert outbox.run_relay("cutover", "start", "jobs").returncode == 0
        stack.enter_context(outbox.relay())
        self._stop, self._producer = threading.Event(), threading.Thread(target=self._produce)
        stack.callback(self.stop_producing)

    def _produce(self):
        while not self._stop.wait(0.25):
            kind = self.broken.pop() if self.broken else "Report"
            self.outbox.sql(COPY, self._handler, kind, self.jobs + 1, self.jobs + 10)
            self.jobs += 10

    def start_producing(self):
        self._producer.start()

    def stop_producing(self):
        self._stop.set()
        if self._producer.is_alive():
            self._producer.join()

    def ramp(self, *arguments):
        argv = [sys.executable, "-m", "relay", "cutover", "ramp", "jobs", "--json", *arguments]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        process = forked.popen(argv, env={**os.environ, **self.outbox.environment}, cwd=self.outbox.folder, **pipes)
        self.stack.callback(process.kill)
        return process

    def share(self):
        return self.outbox.sql("select share from relay.cutovers")[0][0]

    def reach(self, share):
        wait_until(lambda: self.share() >= share, timeout=300, interval=0.1, what=f"a share of {share}")

    def steps(self):
        return self.outbox.sql("select step, share from relay.cutover_log where details ? 'ramp' order by id")

    def assert_each_job_ran_once(self):
        self.stop_producing()
        names = {f"job-{number:06}" for number in range(self.jobs + 1)}
        wait_until(lambda: names <= set(self.journal.ended), timeout=300, interval=0.2, what="the last job")
        assert Counter(run.job for run in self.journal.begun) == Counter(names)
        sides = Counter(run.worker for run in self.journal.begun)
        print(f"{len(names)} jobs: {dict(sides)}")
        assert sides.keys() == {"delayed", "sidekiq"}
        assert self.outbox.run_relay("verify", "jobs").returncode == 0


@pytest.fixture
def shop(outbox, application, proxied_redis):
    url, client, _ = proxied_redis
    with ExitStack() as stack:
        made = Shop(stack, outbox, application, url)
        wait_until(lambda: client.get("started") and made.journal.ended, timeout=300, interval=0.2, what="the workers")
        made.start_producing()
        yield made


def ending(process):
    """The exit code, and the checks that failed."""
    output, errors = process.communicate(timeout=400)
    print(errors)
    return process.returncode, [one["name"] for one in json.loads(output)["checks"] if one["result"] != "passes"]


def test_it_reaches_100_although_its_command_is_killed(shop):
    first = shop.ramp(*PLAN)
    shop.reach(10)
    first.kill()
    first.communicate()
    assert shop.share() < 100
    assert ending(shop.ramp(*PLAN)) == (0, [])
    assert shop.steps() == [("ramp", 1), ("ramp", 10), ("ramp", 50), ("ramp", 100), ("ramp done", 100)]
    assert shop.outbox.sql("select finished_at from relay.cutovers") == [(None,)]
    shop.assert_each_job_ran_once()


def test_it_steps_back_when_sidekiq_is_stopped(shop):
    process = shop.ramp(*ENDLESS_10)
    shop.reach(10)
    # Sidekiq loses the jobs that it runs when it is killed, so it is stopped as in a deployment.
    os.kill(shop.sidekiq.pid, signal.SIGTERM)
    assert ending(process) == (3, ["consumers"])
    assert (shop.share(), shop.steps()) == (0, [("ramp", 1), ("ramp", 10), ("step back", 1), ("step back", 0)])
    shop.start_sidekiq()
    shop.assert_each_job_ran_once()


def test_it_steps_back_when_a_job_class_raises_in_sidekiq(shop, proxied_redis):
    client = proxied_redis[1]
    process = shop.ramp(*ENDLESS_10)
    shop.reach(10)
    client.set("broken", 1)
    shop.broken += ["Fragile"] * 10_000
    assert ending(process) == (3, ["failures"])
    assert (shop.share(), shop.steps()) == (0, [("ramp", 1), ("ramp", 10), ("step back", 1), ("step back", 0)])
    assert shop.outbox.sql("select from relay.audit where reason like '%Fragile with KeyError%'")
    client.delete("broken")
    shop.assert_each_job_ran_once()
