"""The BullMQ sink on a Redis Cluster of three nodes."""

from contextlib import suppress

import pytest

from sinks.base import DELIVERED, Defer, SinkUnavailable
from sinks.doctor import Backlog
from sinks.key_order import AFTER_FAILURE
from sinks.receipts import Receipts
from sinks.redis.cluster import slot_of
from sinks.testing import batch, message
from sinks.window import Wanted
from tests.harness.bullmq_sinks import COMMANDS, opened, send
from tests.harness.facts import Facts
from tests.harness.redis_clusters import cluster, running
from tests.harness.redis_sinks import bullmq_jobs
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.bullmq_worker import run_worker
from tests.servers.redis import run_redis_cluster

__all__ = ["cluster", "running"]  # fixtures


def queue(cluster, node, number=0):
    return f"{{{cluster.stream(node, number)}}}"


def job(number, queue, key=None):
    return message(number, key=key, headers={"queue": queue})


def waits(outcome):
    """The destination for which a message waits."""
    assert isinstance(outcome, Defer), outcome
    return outcome.destination


def test_a_node_worker_runs_the_jobs_of_a_tagged_prefix(cluster):
    messages = [job(1, "mail", "a"), job(2, "other", "a"), job(3, "mail", "a")]
    with opened(cluster.url, prefix="{shop}", ordered=True) as sink, run_worker(cluster.url, "mail", "{shop}") as ran:
        assert send(sink, *messages) == [DELIVERED] * 3
        assert [outcome.before for outcome in send(sink, *messages)] == [True] * 3
        wait_until(lambda: len(ran()) == 2)
        assert [one["id"] for one in ran()] == [str(one.message_id) for one in messages[::2]]


def test_a_silent_node_stops_only_its_queues_and_their_keys(cluster):
    well, silent, beside = queue(cluster, 0), queue(cluster, 1), queue(cluster, 1, 1)
    messages = [job(1, well, "a"), job(2, silent, "a"), job(3, well, "a"), job(4, well, "b"), job(5, beside)]
    with opened(cluster.url, ordered=True, send_timeout=2) as sink:
        assert send(sink, job(0, silent)) == [DELIVERED]
        cluster.proxies[1].stall()
        receipts = Receipts(None)
        first, second, third, fourth, fifth = sink.send(batch(messages, receipts=receipts))
        assert [first, waits(second), third, fourth, waits(fifth)] == [
            DELIVERED,
            silent,
            AFTER_FAILURE,
            DELIVERED,
            beside,
        ]
        assert receipts.in_doubt == {5}  # After that call, the node got no other.
        cluster.proxies[1].resume()
        assert send(sink, *messages) == [DELIVERED] * 5
    assert [len(bullmq_jobs(cluster.clients[node], name)) for node, name in ((0, well), (1, silent))] == [3, 2]


def test_a_full_node_a_denied_queue_and_a_queue_without_a_tag_wait_alone(cluster):
    names = [queue(cluster, 0, 1), queue(cluster, 1), "untagged", queue(cluster, 0)]
    rights = [f"+{command}" for command in [*COMMANDS.split(), "cluster"]] + [f"~bull:{name}:*" for name in names[1:]]
    for client in cluster.clients:
        client.execute_command("ACL SETUSER relay on >pw", *rights)
    cluster.clients[1].config_set("maxmemory", 1)
    try:
        with opened(cluster.url.replace("//", "//relay:pw@")) as sink:
            *waiting, delivered = send(sink, *(job(at, name) for at, name in enumerate(names)))
    finally:
        cluster.clients[1].config_set("maxmemory", 0)
    assert ([waits(one) for one in waiting], delivered) == (names[:3], DELIVERED)
    assert waiting[2].reason == Facts("hash tag")


def test_the_sink_is_unavailable_if_its_only_queue_is(cluster):
    with opened(cluster.url, prefix=queue(cluster, 2), queue="mail") as sink:
        cluster.proxies[2].refuse()
        with pytest.raises(SinkUnavailable):
            send(sink, message(1))


def test_jobs_wait_while_their_slot_moves_and_then_follow_it(cluster):
    name = queue(cluster, 0, 2)
    slot, messages = slot_of(name), [job(1, name), job(2, name)]
    with opened(cluster.url) as sink:
        assert send(sink, messages[0]) == [DELIVERED]
        cluster.begin_to_move(slot, 0, 1)
        keys = sorted(cluster.clients[0].keys())
        assert waits(send(sink, messages[1])[0]) == name
        assert sorted(cluster.clients[0].keys()) == keys
        cluster.end_to_move(slot, 0, 1)
        assert [outcome.before for outcome in send(sink, *messages)] == [True, False]
    assert [job_id for job_id, _ in bullmq_jobs(cluster.clients[1], name)] == [str(one.message_id) for one in messages]


def test_a_window_and_the_doctor_ask_each_queue_s_node(cluster):
    names = (queue(cluster, 0), queue(cluster, 2))
    with opened(cluster.url) as sink:
        send(sink, *(job(at, name) for at, name in enumerate(names)))
        load = sink.load(Wanted(depth=10, memory=True, queues=names))
        codes = [finding.kind.code for finding in sink.examine(Backlog(destinations=names), 20)]
    assert (load.depth, 0 < load.memory < 1) == (2, True)
    assert codes == ["redis_persistence"] * 3


@pytest.mark.long
def test_delivered_jobs_outlive_their_primary():
    name = next(one for one in map("{{{}}}".format, range(100)) if slot_of(one) < 5000)
    messages = [job(number, name) for number in range(3)]

    def delivered(*these):
        with suppress(SinkUnavailable):
            return send(sink, *these) == [DELIVERED] * len(these)

    with run_redis_cluster(replicas=1) as servers, servers[3].client() as replica:
        with opened(f"redis+cluster://{LOCALHOST}:{servers[1].port}", send_timeout=4) as sink:
            wait_until(lambda: delivered(*messages[:2]), timeout=60, interval=0.2)
            servers[0].server.kill()
            wait_until(lambda: delivered(messages[2]), timeout=90, interval=0.2)
        assert [job_id for job_id, _ in bullmq_jobs(replica, name)] == [str(one.message_id) for one in messages]
