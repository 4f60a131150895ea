"""Jobs of the gem's test application, through the relay into real Sidekiq."""

import json
from collections import Counter

import pytest
import redis

from sinks.base import Unsendable
from sinks.redis.sidekiq_job import RULES, attributes
from tests.harness.command import Command
from tests.harness.sidekiq_app import SIDEKIQ, enqueue, runs
from tests.rails.relay_process import running
from tests.servers.base import wait_until
from tests.servers.rails import NEWEST

QUEUES = ("default", "critical", "low")


def relay_for(gem, folder, options=""):
    relay = Command(gem.env["PRIMARY_URL"], folder)
    relay.configure(f'[sinks.sidekiq]\ntype = "sidekiq"\nurl = "{gem.env["REDIS_URL"]}"\n{options}')
    relay("apply")
    return relay


def take_jobs(client):
    """Empty Redis; its jobs with their queue or due time, without what differs from push to push."""
    found = [(name, text) for name in QUEUES for text in client.lrange(f"queue:{name}", 0, -1)]
    found += [(score, text) for text, score in client.zrange("schedule", 0, -1, withscores=True)]
    client.flushdb()
    jobs = []
    for place, text in found:
        job = json.loads(text)
        for part in [job, *(job["args"] if "wrapped" in job else [])]:
            part.update({name: "set" for name in ("jid", "created_at", "enqueued_at", "job_id") if name in part})
        jobs.append({"place": str(place), **job})
    return sorted(jobs, key=lambda job: (job["place"], str(job["args"])))


def test_redis_gets_the_same_jobs_as_from_sidekiqs_own_client(gem, tmp_path):
    """The sink's own keys, which are for writers in SQL, change nothing."""
    relay = relay_for(gem, tmp_path, 'schedule = "sidekiq"\nactive_job = true\nretry = 9\nqueue = "other"')
    with redis.Redis.from_url(gem.env["REDIS_URL"]) as client:
        enqueue(gem, "compare", "redis")
        expected = take_jobs(client)
        enqueue(gem, "compare")
        assert client.dbsize() == 0
        relay("run", "--drain")
        assert len(expected) >= 9
        for job, theirs in zip(take_jobs(client), expected, strict=True):
            assert job == theirs


def test_sidekiq_runs_the_unchanged_classes(gem, tmp_path):
    relay = relay_for(gem, tmp_path)
    jids = enqueue(gem, "run")
    expected = {"ShipJob": 4 if gem.suite == NEWEST else 2, "OrderMailer": 1, "RetryOnJob": 1, "PlainWorker": 5}
    with gem.sidekiq(SIDEKIQ), running(relay):
        wait_until(lambda: Counter(name for name, _ in runs(gem)) == expected, what="all jobs having run")
    found = runs(gem)
    by_jid = {facts.pop("jid"): facts for _, facts in found if "jid" in facts}
    assert by_jid[jids[0]] == {
        "order": "zoe@example.com",
        "carrier": ":dhl",
        "at": "2030-01-02T00:00:00Z",
        "queue": "critical",
        "locale": "de",
        "zone": "Berlin",
    }
    assert by_jid[jids[1]]["queue"] == "low"
    assert ("OrderMailer", {"order": "zoe@example.com", "coupon": "X1"}) in found
    assert ("RetryOnJob", {"executions": 3}) in found
    assert [by_jid[jid]["args"] for jid in jids[4:]] == [
        ["zoë 😀 '\\\" \0 $1 ?", 2**70, 1.0, None, {"b": [True], "a": {}}],
        [],
        ["later"],
        ["bulk", 1],
        ["bulk", 2],
    ]


@pytest.mark.long
def test_the_gem_refuses_at_the_call_what_the_sink_would_give_up(gem, tmp_path):
    values = [True, False, None, "", "5", "DEBUG", "a b/ä", "a\nb", "9" * 30, -1, 7, 2.5, 2**70, [], [42], {"a": 1}]
    cases = [{name: value} for name in [*RULES, "retry", "dead"] if name != "queue" for value in values]
    cases += [{"queue": value} for value in values if isinstance(value, str)] + [{"retry_count": 1, "retry_for": 9}]
    taken = json.loads(gem.at(CASES=json.dumps(cases))('ruby test/app/attributes.rb "$CASES"').splitlines()[-1])
    for case, is_taken in zip(cases, taken, strict=True):
        if not is_taken:
            with pytest.raises(Unsendable):
                attributes({"sidekiq": case})
    relay_for(gem, tmp_path)("run", "--drain")
    with redis.Redis.from_url(gem.env["REDIS_URL"]) as client:
        assert sum(map(client.llen, client.keys("queue:*"))) == sum(taken) > 100


def test_duplicates_in_redis_are_applied_once(gem, tmp_path):
    relay = relay_for(gem, tmp_path)
    enqueue(gem, "duplicates")
    relay("run", "--drain")
    with redis.Redis.from_url(gem.env["REDIS_URL"]) as client:
        client.lpush("queue:default", *client.lrange("queue:default", 0, -1) * 2)
        with gem.sidekiq(SIDEKIQ) as sidekiq, running(relay):
            wait_until(
                lambda: sidekiq.log.read_text().count("Skipped: Charge") == 4 and len(runs(gem)) >= 3,
                what="three runs and four skipped duplicates",
            )
    assert sorted((name, facts.get("amount") or facts["args"]) for name, facts in runs(gem)) == [
        ("ChargeJob", 7),
        ("ChargeWorker", 5),
        ("PlainWorker", ["charged", 5]),
    ]
