"""What each broker and its real workers tell about moved jobs, and which jobs `relay cutover resend` sends again."""

from __future__ import annotations

import asyncio
import json

import pytest
from bullmq import Worker

from tests.facts import Facts
from tests.harness.cutover import Cutover
from tests.integration.adopt.cutover.consumers import consumer
from tests.servers.base import wait_until
from tests.servers.sidekiq import every_sidekiq

pytestmark = pytest.mark.full

SINCE = ("--from", "1h", "--wait", "0s")
redis_7 = pytest.mark.parametrize("redis_url", ["redis:7.0"], indirect=True)


def deliver(outbox, sink, *kinds):
    cutover = Cutover(outbox, sink, head_start="0s")
    for kind in kinds:
        cutover.add(1, kind)
    cutover.drain()
    return cutover


def expect(cutover, lost, **unfinished):
    """Wait for this number of lost jobs, and for each unfinished kind's error, or "unknown"."""

    def holds():
        found = json.loads(cutover("resend", *SINCE, "--dry-run", "--json"))
        jobs = {job["kind"]: job["detail" if job["state"] == "failed" else "state"] for job in found["unfinished"]}
        assert (found["lost"], jobs) == (lost, unfinished)
        return True

    wait_until(holds, timeout=60, interval=0.3)


def test_celery_workers_record_results_and_lost_tasks_are_sent_again_once(outbox, redis_url, redis_client):
    sink, kinds = {"type": "celery", "url": redis_url, "prefix": "shop:"}, ("Send", "Flaky", "Failing", "Unheard")
    cutover = deliver(outbox, {**sink, "history": "1d"}, *kinds)
    expect(cutover, 0, **dict.fromkeys(kinds, "unknown"))
    with consumer("celery", "healthy", redis_url, prefix="shop:"):
        expect(cutover, 2, Failing="KeyError", Unheard="NotRegistered")
    assert "--yes" in cutover("resend", *SINCE, code=1)
    assert [json.loads(cutover("resend", *SINCE, "--yes", "--json"))["resent"] for _ in range(2)] == [2, 0]
    cutover.drain()
    expect(cutover, 0, Failing="unknown", Unheard="unknown")
    assert redis_client.llen("shop:celery") == 2


def test_a_task_whose_retry_waits_in_the_outbox_or_in_a_worker_is_not_lost(outbox, redis_url, redis_client):
    cutover = deliver(outbox, {"type": "celery", "url": redis_url}, "Flaky")
    with consumer("celery", "healthy", redis_url, database=outbox.url):
        expect(cutover, 0, Flaky="KeyError")
        assert outbox.sql("update relay.outbox set run_at = null returning kind") == [("Flaky",)]
        cutover.drain()
        wait_until(lambda: redis_client.hlen("unacked"))
        expect(cutover, 0, Flaky="KeyError")


def test_a_result_backend_tells_about_plain_celery_workers(outbox, redis_url):
    cutover = deliver(outbox, {"type": "celery", "url": redis_url}, "Send", "Failing")
    with consumer("celery", "healthy", redis_url, records=False, backend=redis_url):
        expect(cutover, 1, Failing="KeyError")
    assert cutover("resend", *SINCE, "--yes", code=1) == Facts("history ... main ... 1")
    assert "--from" in cutover("resend", code=2)


@redis_7
@every_sidekiq
def test_sidekiq_workers_record_the_errors_that_active_job_handles(outbox, redis_url, version):
    failing = dict.fromkeys(("FailingActive", "Discarded", "RetriedLater"), "ArgumentError")
    sink = {"type": "sidekiq", "url": redis_url, "active_job": True}
    cutover = deliver(outbox, sink, "NoteActive", "RetriedOnce", *failing)
    with consumer("sidekiq", "healthy", redis_url, version):
        expect(cutover, 1, **failing)


@redis_7
@every_sidekiq
def test_sidekiq_workers_record_jobs_that_leave_no_other_trace(outbox, redis_url, version):
    cutover = deliver(outbox, {"type": "sidekiq", "url": redis_url, "retry": False}, "Send", "Failing", "Unheard")
    with consumer("sidekiq", "healthy", redis_url, version):
        expect(cutover, 2, Failing="ArgumentError", Unheard="NameError")


@redis_7
@pytest.mark.parametrize("removed", [False, True])
def test_bullmq(outbox, redis_url, removed):
    options = {"removeOnComplete": removed, "removeOnFail": removed}
    cutover = deliver(outbox, {"type": "bullmq", "url": redis_url, "job_options": options}, "Send", "Failing")
    expect(cutover, 0, Send="unknown", Failing="unknown")

    async def run(job, _):
        return {"Send": 1}[job.name]

    async def work():
        worker = Worker("default", run, {"connection": redis_url})
        try:
            await asyncio.to_thread(expect, cutover, 1, Failing="no attempt left")
        finally:
            await worker.close(force=True)

    asyncio.run(work())


def test_every_group_of_a_stream_must_acknowledge(outbox, redis_url, redis_client):
    cutover = deliver(outbox, {"type": "redis-stream", "url": redis_url, "stream": "{kind}"}, "A", "B", "C", "D")
    for stream, group in ("A", "done"), ("B", "done"), ("B", "holds"), ("C", "done"), ("C", "idle"):
        redis_client.xgroup_create(stream, group, id="0")
        if group != "idle":
            ((_, ((entry, _),)),) = redis_client.xreadgroup(group, "one", {stream: ">"})
            redis_client.xack(stream, "done", entry)
    expect(cutover, 0, B="unknown", C="unknown", D="unknown")


def test_nats(outbox, nats):
    stream = nats.new_stream()
    cutover = deliver(outbox, {"type": "nats", "url": nats.url(), "subject": stream + ".{kind}"}, "A", "B", "C")

    async def consume(client):
        for kind in "BC":
            (message,) = await (await client.jetstream().pull_subscribe(f"{stream}.{kind}", kind)).fetch(1, 30)
        await message.ack_sync(30)

    nats.run(consume)
    expect(cutover, 0, A="unknown", B="unknown")
