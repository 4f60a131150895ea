"""The rules of a ramp, round by round, with a real Redis. tests/drill/test_ramp.py has real workers."""

from __future__ import annotations

import json
import time
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from relay.adopt.cutover import steps
from relay.adopt.cutover.ramp.driver import Driver
from relay.adopt.cutover.ramp.state import Plan, Step, read_ramp
from relay.config.load import load
from relay.database.connection import Database
from relay.errors import CheckFailed, UsageError
from relay.telemetry.stats import StoredStats
from relay.telemetry.stats_collector import StatsCollector
from relay.telemetry.stats_gauges import Gauges
from tests.facts import Facts
from tests.harness.cutover import Cutover
from tests.servers.base import wait_until
from tests.servers.kafka import new_name
from tests.servers.proxy import FaultProxy

pytestmark = pytest.mark.full

TIMES = ("started_at", "step_at", "checked_at", "verified_at", "caught_up_at", "unknown_since", "complete_at")
HOUR = 3600


class Ramping:
    """A cut-over at a share of 0, and a plan of 50 and 100 % that needs five jobs a step, and no time."""

    def __init__(self, stack, outbox, redis, sink, seconds=0, **limits):
        self.cutover, self.outbox, self.redis = Cutover(outbox, sink, share=0, head_start="0s"), outbox, redis
        self.database = stack.enter_context(closing(Database(outbox.url, brief=True)))
        settings = load(None, outbox.environment)
        ahead = [Step(share=share, seconds=seconds) for share in (50, 100)]
        self.plan = Plan(**{"steps": ahead, "min_jobs": 5, "max_age": HOUR, "interval": HOUR, **limits})
        self.driver = Driver(self.database, settings.adopt["jobs"], settings.sinks["main"], self.plan, print)
        stack.callback(self.driver.close)

    def deliver(self, jobs=30, *, consume=True):
        self.cutover.add(jobs)
        self.cutover.drain()
        if consume:
            self.redis.delete("queue:default")

    def rounds(self, count=2):
        """The state and the share after so many rounds. A step ends in the round after the one that completes it."""
        for _ in range(count):
            self.ramp = self.driver.round()
        return self.ramp.state, steps.read_state(self.database, "jobs").share

    def results(self):
        return {check.name: check.result for check in self.ramp.progress.checks if check.result != "passes"}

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


@pytest.fixture
def ramping(outbox, redis_url, redis_client):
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


def test_a_step_needs_its_jobs_its_watched_time_and_consumers_that_have_caught_up(ramping):
    ramp = ramping(seconds=HOUR)
    ramp.age(2 * HOUR)
    assert ramp.rounds() == ("running", 50), "no job has moved"
    ramp.deliver(consume=False)
    assert ramp.rounds(3) == ("running", 50), "the jobs still wait in Redis"
    ramp.redis.delete("queue:default")
    assert ramp.rounds(1) == ("running", 100)
    ramp.deliver()
    assert ramp.rounds() == ("running", 100), "its time has not passed"
    ramp.age(10 * HOUR)
    assert ramp.gauge() == [{"adoption": "jobs", "state": "unattended", "checks": ""}]
    assert ramp.rounds() == ("running", 100), "nobody watched in that time"
    ramp.age(HOUR)
    assert ramp.rounds() == ("done", 100)
    status = json.loads(ramp.cutover("status", "--json"))
    assert (status["finished_at"], status["ramp"]["state"], status["ramp"]["good_share"]) == (None, "done", 100)
    assert [one["step"] for one in status["log"][:2]] == ["ramp done", "verify"]


def test_it_steps_back_to_the_last_good_share_and_says_why(ramping):
    ramp = ramping(interval=0.01)
    ramp.deliver()
    ramp.fail("retry", "OfAnotherApplication")
    ramp.fail("retry", ago=60)
    assert ramp.rounds() == ("running", 100)
    ramp.fail("dead")
    done = ramp.outbox.run_relay("cutover", "ramp", "jobs", "--json")
    assert (done.returncode, json.loads(done.stdout)["state"]) == (3, "stepped_back")
    (event,) = [json.loads(line) for line in done.stderr.splitlines() if "ramp_stepped_back" in line]
    assert (event["share"], event["reason"]) == (50, Facts("failures ... Send ... KeyError"))
    ((reason,),) = ramp.outbox.sql("select reason from relay.audit where reason is not null")
    assert reason == Facts("failures ... Send ... KeyError")
    assert "4111" not in done.stdout + done.stderr + reason
    assert ramp.gauge() == [{"adoption": "jobs", "state": "stepped_back", "checks": "failures"}]
    assert ramp.cutover("status") == Facts("fails ... failures ... KeyError")
    # A supervisor starts the command again.
    assert ramp.cutover("ramp", code=3) == Facts("100 ... 50 ... KeyError ... --restart")
    assert ramp.rounds() == ("stepped_back", 50)
    ramp.driver.begin()
    assert ramp.rounds(1) == ("running", 50)


def test_each_check_can_fail(ramping):
    ramp = ramping(max_depth=100, max_failed=50)
    ramp.deliver()
    ramp.fail("retry")
    assert (ramp.rounds(1), ramp.results()) == (("running", 50), {})
    for ago in range(1, 30):
        ramp.fail("retry", ago=-ago)
    ramp.redis.delete(*ramp.redis.keys("outbox-relay:pushes:*"))
    ramp.redis.lpush("queue:default", json.dumps({"enqueued_at": time.time() - 2 * HOUR}))
    ramp.outbox.insert(headers='{"adopted_from": "jobs"}', created_at="2020-01-01")
    ramp.outbox.sql(
        "insert into relay.dead (id, sink, shard, kind, payload, headers, message_id, attempts, error, created_at)"
        " select id + 1, sink, 0, kind, payload, headers, message_id, 1, 'refused', now() from relay.outbox"
    )
    assert ramp.rounds(1) == ("stepped_back", 0)
    assert ramp.results() == dict.fromkeys(("dead", "backlog", "consumers", "failures", "verified"), "fails")
    with pytest.raises(CheckFailed, match="dead"):
        ramp.driver.begin()
    assert ramp.rounds(1) == ("stepped_back", 0)


def test_a_broker_without_ages_is_judged_by_its_depth(ramping):
    ramp = ramping({"type": "celery"}, queues=["celery"], max_depth=10)
    ramp.redis.lpush("celery", *range(5))
    ramp.age(HOUR / 2, "caught_up_at")
    assert (ramp.rounds(1), ramp.results()) == (("running", 50), {"failures": "off"})
    ramp.age(HOUR, "caught_up_at")
    ramp.redis.rpop("celery")
    assert ramp.rounds(1) == ("running", 50), "the depth has fallen"
    ramp.age(2 * HOUR, "caught_up_at")
    assert (ramp.rounds(1), ramp.results()["consumers"]) == (("stepped_back", 0), "fails")
    ramp.driver.begin()
    ramp.redis.lpush("celery", *range(7))
    assert (ramp.rounds(1), ramp.results()["consumers"]) == (("stepped_back", 0), "fails")


@pytest.mark.long
def test_kafka_s_lag_counts_and_its_transaction_markers_do_not(ramping, kafka):
    topic, group = kafka.new_topic(), new_name()
    sink = {"type": "kafka", "client": kafka.client, "topic": topic, "consumer_groups": [group]}
    ramp = ramping({**sink, "exactly_once": True, "claims_topic": new_name(), "url": None})
    ramp.deliver()
    assert ramp.rounds(4) == ("running", 50), "the group has read nothing"
    with closing(Consumer({**kafka.client, "group.id": group})) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, len(kafka.read(topic)))], asynchronous=False)
    wait_until(lambda: ramp.rounds(1) == ("running", 100), interval=0.2, what="the next step")
    assert ramp.results() == {"failures": "off"}


def test_a_check_that_is_not_measured_stops_the_clock_and_then_steps_back(ramping, redis_url):
    with FaultProxy.before(redis_url) as proxy:
        ramp = ramping({"url": proxy.url(redis_url)})
        ramp.deliver()
    assert ramp.rounds(3) == ("running", 50)
    assert (ramp.results()["consumers"], ramp.ramp.progress.healthy_seconds) == ("unknown", 0)
    ramp.age(2 * HOUR, "unknown_since")
    assert ramp.rounds(1) == ("stepped_back", 0)
    assert "consumers" in ramp.ramp.progress.reason


@pytest.mark.parametrize(
    ("sink", "check"), [({"type": "celery"}, "consumers"), ({"retry": False}, "failures")], ids=["queue", "retry"]
)
def test_a_check_that_can_never_be_measured_must_be_left_out_by_name(ramping, outbox, sink, check):
    with pytest.raises(UsageError, match=f"--without {check}"):
        ramping(sink)
    outbox.sql("delete from relay.cutovers")
    ramp = ramping(sink, without=[check])
    assert (ramp.rounds(1), ramp.results()[check]) == (("running", 50), "off")


def test_an_operator_wins_even_in_the_middle_of_a_round(ramping, monkeypatch):
    ramp = ramping()
    ramp.deliver()
    ramp.rounds(1)
    checked = Driver._checked

    def overtaken(*arguments):
        progress = checked(*arguments)
        ramp.cutover("set", "50")
        return progress

    with monkeypatch.context() as patch:
        patch.setattr(Driver, "_checked", overtaken)
        assert ramp.rounds(1) == ("overridden", 50), "the same share, and the ramp was about to go on"
    assert "--restart" in ramp.cutover("ramp", code=1)
    assert "--restart" in ramp.cutover("ramp", "5,100", code=2)
    for step in (["pause"], ["rollback", "--yes"]):
        ramp.driver.begin()
        ramp.cutover(*step)
        assert ramp.rounds() == ("overridden", 0)
