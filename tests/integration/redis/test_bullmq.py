"""The BullMQ sink against Redis, BullMQ's Python client, and a worker in Node."""

import asyncio
import json

import pytest
from bullmq import Queue

from sinks.base import DELIVERED, Defer, Number, Reject, SinkUnavailable
from sinks.doctor import Backlog
from sinks.key_order import AFTER_FAILURE
from sinks.testing import message
from sinks.testing.messages import CLAIMED_US
from sinks.window import Wanted
from tests.harness.bullmq_sinks import COMMANDS, opened, send
from tests.harness.redis_sinks import bullmq_jobs
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.bullmq_worker import run_worker
from tests.servers.redis import DEFAULT_VERSION, run_redis, run_redis_sentinel


def with_queue(url, work, name="default"):
    async def run():
        queue = Queue(name, {"connection": url})
        try:
            await work(queue)
        finally:
            await queue.close()

    asyncio.run(run())


def test_a_node_worker_runs_each_job_once_unless_it_was_removed_or_is_replayed(redis_url, redis_client):
    kept = message(1, key="k", payload='{"a": "zoë 😀"}'.encode(), headers={"n": [], "relay.shadow": "marked"})
    removed = message(2, headers={"bullmq": {"removeOnComplete": True}})
    retried = message(3, kind="fails once", headers={"bullmq": {"priority": 5}})
    replay = kept._replace(headers={"relay.replay": 7})
    defaults = {"attempts": 2, "backoff": {"type": "stepped", "step": 1}, "removeOnFail": {"age": 60, "limit": 5}}
    with (
        opened(redis_url, prefix="shop", job_options=defaults) as sink,
        run_worker(redis_url, "default", "shop") as ran,
    ):
        assert send(sink, retried, kept, removed) == [DELIVERED] * 3
        wait_until(lambda: redis_client.zcard("shop:default:completed") == 2 and len(ran()) == 4)
        assert [outcome.before for outcome in send(sink, kept, removed, replay)] == [True, False, False]
        wait_until(lambda: len(ran()) == 6)
        jobs = ran()
    ids = [str(one.message_id) for one in (kept, removed, retried, retried, removed)]
    assert [job["id"] for job in jobs] == [*ids, f"{kept.message_id}_7"]
    assert (jobs[0]["name"], jobs[0]["data"], jobs[0]["opts"]["outboxKey"]) == (kept.kind, {"a": "zoë 😀"}, "k")
    assert json.loads(jobs[0]["opts"]["outboxHeaders"]) == kept.headers


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"priority": 3, "backoff": 10, "keepLogs": 1, "removeOnFail": {"age": 5}},
        {"backoff": {"type": "linear", "delay": Number("1.5"), "most": 9}, "removeOnComplete": {"age": 5, "limit": 2}},
        {"attempts": 2**53 - 1, "lifo": True, "sizeLimit": 7, "removeOnFail": {"age": Number("86400.000000")}},
    ],
)
def test_redis_has_what_the_client_s_own_add_leaves(redis_url, redis_client, options):
    one = message(1, payload=b'{"a":1}', headers={"bullmq": options})

    def everything():
        job = redis_client.hgetall(f"bull:default:{one.message_id}")
        job[b"opts"] = {name: value for name, value in json.loads(job[b"opts"]).items() if name != "timestamp"}
        found = job, sorted(redis_client.keys()), [fields for _, fields in redis_client.xrange("bull:default:events")]
        redis_client.flushdb()
        return found

    theirs = {**options, "jobId": str(one.message_id), "timestamp": CLAIMED_US // 1000}
    with_queue(redis_url, lambda queue: queue.add(one.kind, {"a": 1}, theirs))
    expected = everything()
    with opened(redis_url) as sink:
        send(sink, one)
    assert everything() == expected


def test_a_writer_cannot_choose_an_id_a_key_or_another_job(redis_url, redis_client):
    options = [{"jobId": "1"}, {"parent": {"id": "1"}}, {"lifo": True}, {"attempts": "3"}, {"priority": 1}, "text"]
    options += [{"sizeLimit": 1}, {"attempts": 1.5}, {"backoff": {"type": "own", "step": 2**64}}]
    options += [{"backoff": {"type": "own", "step": "\ud800"}}, {"backoff": {"type": "\ud800"}}]
    headers = [*({"bullmq": one} for one in options), {"queue": "a:wait"}, {"queue": "a\n"}]
    with opened(redis_url, ordered=True) as sink:
        outcomes = send(sink, *(message(at, key=str(at), headers=one) for at, one in enumerate(headers)))
    assert {type(outcome) for outcome in outcomes} == {Reject}
    assert redis_client.keys() == []


def test_a_broken_queue_waits_alone_keeps_the_order_and_loses_nothing(redis_url, redis_client):
    redis_client.set("bull:broken:wait", "no list")
    messages = [message(1, key="a", headers={"queue": "broken"}), message(2, key="a"), message(3, key="b")]
    with opened(redis_url, ordered=True) as sink:
        first, *others = send(sink, *messages)
        assert (type(first), first.destination, others) == (Defer, "broken", [AFTER_FAILURE, DELIVERED])
        redis_client.delete("bull:broken:wait")
        assert [outcome.before for outcome in send(sink, *messages)] == [False, False, True]
    assert len(bullmq_jobs(redis_client, "broken")) == 1


@pytest.mark.one_case
@pytest.mark.parametrize("version", ["redis:6.2", "redis:7.0", "redis:8.0"])
def test_the_documented_permissions_suffice_and_refusals_count_no_attempt(version):
    with run_redis(version) as server, server.client() as client:
        rights = [f"+{command}" for command in COMMANDS.split()]
        client.execute_command("ACL SETUSER relay on >pw ~bull:default:*", *rights)
        with opened(server.url.replace("//", "//relay:pw@")) as sink:
            client.hset("bull:default:meta", "concurrency", 5)
            prioritized, denied = message(2, headers={"bullmq": {"priority": 1}}), message(3, headers={"queue": "b"})
            *outcomes, refused = send(sink, message(1), prioritized, denied)
            assert (outcomes, refused.destination) == ([DELIVERED] * 2, "b")
            assert send(sink, prioritized)[0].before
            waiting = [message(4), message(5)]
            for refuse, allow in [
                ("ACL SETUSER relay -lpush", "ACL SETUSER relay +lpush"),
                ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
                (f"REPLICAOF {LOCALHOST} {free_port()}", "REPLICAOF NO ONE"),
            ]:
                client.execute_command(*refuse.split())
                assert [type(outcome) for outcome in send(sink, *waiting)] == [Defer] * 2, refuse
                client.execute_command(*allow.split())
            assert send(sink, *waiting) == [DELIVERED] * 2
        assert len(bullmq_jobs(client)) == 3


def test_a_job_is_delivered_only_once_the_replicas_have_it(redis_url):
    with opened(redis_url, wait_replicas=1, send_timeout=0.5) as sink, pytest.raises(SinkUnavailable) as caught:
        send(sink, message(1))
    assert caught.value.unknown


@pytest.mark.long
def test_it_follows_a_sentinel_s_fail_over():
    with run_redis_sentinel() as sentinel, opened(sentinel.url) as sink:
        first, second = message(1), message(2)
        wait_until(lambda: send(sink, first) == [DELIVERED])
        sentinel.fail_over()
        wait_until(lambda: send(sink, first, second) == [DELIVERED] * 2, timeout=90, interval=0.2)
        with sentinel.current().client() as client:
            assert [job_id for job_id, _ in bullmq_jobs(client)] == [str(first.message_id), str(second.message_id)]


def test_a_window_counts_every_job_that_a_worker_would_take(redis_url, redis_client):
    async def prepare(queue):
        await queue.add("due", {}, {"delay": 1})
        await queue.add("next year", {}, {"delay": 365 * 86_400_000})
        await queue.pause()

    with_queue(redis_url, prepare)
    redis_client.hset("bull:default:meta", "version", "bullmq:6.9.0")  # As Node's client does.
    headers = [{}, {"bullmq": {"priority": 1}}, {"queue": "other"}, {"relay.shadow": "apart"}]
    with opened(redis_url) as sink:
        send(sink, *(message(1, headers=one) for one in headers))
        wait_until(lambda: sink.load(Wanted(depth=10, queues=("default",))).depth == 3)
        load = sink.load(Wanted(depth=10, memory=True, queues=("default", "other")))
    assert load.depth == 4
    assert 0 < load.memory < 1
    assert len(bullmq_jobs(redis_client, "default-shadow")) == 1


def test_the_doctor_checks_the_server(redis_url):
    with opened(redis_url) as sink:
        findings = list(sink.examine(Backlog(destinations=("default",)), 20))
    assert [finding.kind.code for finding in findings] == ["redis_persistence"]


@pytest.mark.parametrize("version", [{"version": "bullmq:5.58.0"}, {}], ids=["5.58", "unrecorded"])
def test_jobs_wait_while_bullmq_5_has_paused_their_queue(redis_url, redis_client, version):
    """The commands are those by which BullMQ 5 pauses and resumes."""
    first, second, other = message(1), message(2), message(3, headers={"queue": "other"})
    with opened(redis_url) as sink, opened(redis_url, allow_loss=True) as careless:
        send(sink, first)
        redis_client.rename("bull:default:wait", "bull:default:paused")
        redis_client.hset("bull:default:meta", mapping={"paused": 1, **version})
        repeated, waiting, elsewhere = send(sink, first, second, other)
        assert (repeated.before, waiting.destination, elsewhere) == (True, "default", DELIVERED)
        assert send(careless, message(4)) == [DELIVERED]
        redis_client.rename("bull:default:paused", "bull:default:wait")
        redis_client.hdel("bull:default:meta", "paused")
        assert send(sink, second) == [DELIVERED]
    assert [job_id for job_id, _ in bullmq_jobs(redis_client)] == [str(first.message_id), str(second.message_id)]


@pytest.mark.parametrize(("major", "has_list", "takes"), [(6, False, True), (6, True, False), (5, False, False)])
def test_a_paused_queue_takes_jobs_only_if_it_shows_no_trace_of_bullmq_5(
    redis_url, redis_client, major, has_list, takes
):
    redis_client.hset("bull:default:meta", mapping={"paused": 1, "version": f"bullmq:{major}.9.0"})
    if has_list:
        redis_client.lpush("bull:default:paused", "1")
    with opened(redis_url) as sink:
        assert (send(sink, message(1)) == [DELIVERED]) == takes


@pytest.mark.parametrize("options", [{}, {"priority": 1}, {"lifo": True}])
def test_a_job_that_is_queued_stays_whole_if_a_later_command_fails(redis_url, redis_client, options):
    redis_client.set("bull:default:marker", "no sorted set")
    one = message(1, headers={"bullmq": options})
    with opened(redis_url) as sink:
        outcomes = send(sink, one) + send(sink, one)
    assert redis_client.llen("bull:default:wait") + redis_client.zcard("bull:default:prioritized") == 1
    assert redis_client.hget(f"bull:default:{one.message_id}", "data") == one.payload
    assert [outcome.before for outcome in outcomes] == [False, True]


@pytest.mark.long
def test_a_node_worker_gets_the_data_although_the_relay_may_not_wake_it():
    with run_redis(DEFAULT_VERSION) as server, server.client() as client:
        client.execute_command("ACL SETUSER relay on >pw ~* +@all -zadd")
        with opened(server.url.replace("//", "//relay:pw@")) as sink, run_worker(server.url, "default") as ran:
            wait_until(lambda: client.info("clients")["blocked_clients"])
            send(sink, message(1, payload=b'{"order": 42}'))
            wait_until(ran, timeout=30)
            assert [job.get("data") for job in ran()] == [{"order": 42}]


def test_a_node_worker_gets_the_names_that_the_sink_gives(redis_url):
    with (
        opened(redis_url, naming="kebab-case", names={"mail": "Mailer"}) as sink,
        run_worker(redis_url, "default") as ran,
    ):
        assert send(sink, message(1, kind="SendReceipt"), message(2, kind="mail")) == [DELIVERED] * 2
        wait_until(lambda: len(ran()) == 2)
        assert [job["name"] for job in ran()] == ["send-receipt", "Mailer"]
