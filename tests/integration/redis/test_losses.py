"""No message counts as delivered while Redis is seen to be able to lose it: by eviction, a fail-over or trimming."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest

from sinks.base import DELIVERED, Defer, SinkConfig, SinkUnavailable
from sinks.redis.celery import CeleryOptions, CelerySink
from sinks.testing import batch, message
from tests.harness import bullmq_sinks
from tests.harness.redis_clusters import run_cluster
from tests.harness.redis_sinks import jobs, names, payloads, sidekiq, streams
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.proxy import FaultProxy
from tests.servers.redis import DEFAULT_VERSION, VERSIONS, every_redis, run_redis, run_redis_sentinel

every_version = pytest.mark.parametrize(
    "version", [pytest.param(one, marks=[] if one == DEFAULT_VERSION else pytest.mark.long) for one in VERSIONS]
)


def celery(url, **options):
    return closing(CelerySink(SinkConfig("tasks", CeleryOptions(url=url, **options))))


def send(sink, count=1, **fields):
    return list(sink.send(batch([message(number, payload=b"[]", **fields) for number in range(count)])))


def limit_memory(client, policy="allkeys-lru", size="1gb"):
    client.config_set("maxmemory", size)
    client.config_set("maxmemory-policy", policy)


def calls(client, command):
    return client.info("commandstats").get(f"cmdstat_{command}", {}).get("calls", 0)


def test_jobs_wait_while_redis_may_evict_them(outbox):
    with run_redis() as server, server.client() as client:
        outbox.configure({"main": {"type": "sidekiq", "url": server.url, "max_attempts": 1}})
        with outbox.relay() as relay:
            outbox.insert(10)
            outbox.wait_until_empty()
            limit_memory(client)
            outbox.insert(10)
            wait_until(lambda: relay.events("sink_unavailable"))
            wait_until(lambda: "allkeys-lru" in outbox.run_relay("status").stdout, timeout=60)
            assert (len(jobs(client)), outbox.count()) == (10, 10)
            limit_memory(client, "volatile-lru")
            outbox.wait_until_empty()
        assert len(jobs(client)) == 20


@every_version
def test_every_type_of_sink_refuses_only_a_server_that_is_seen_to_evict(version):
    with run_redis(version) as server, server.client() as client:
        client.execute_command("ACL SETUSER managed on >pw ~* +@all -info -config")
        for opened in (streams, sidekiq, celery, bullmq_sinks.opened):
            client.flushall()
            limit_memory(client)
            with opened(server.url) as sink:
                with pytest.raises(SinkUnavailable, match="allkeys-lru") as caught:
                    send(sink)
                assert (caught.value.unknown, client.keys()) == (False, [])
                with opened(server.url, allow_loss=True) as careless:
                    assert send(careless) == [DELIVERED]
                with opened(server.url.replace("//", "//managed:pw@")) as blind:
                    assert send(blind) == [DELIVERED]
                for policy, size in (("allkeys-lru", 0), ("volatile-lru", "1gb")):
                    limit_memory(client, policy, size)
                    assert send(sink) == [DELIVERED]


def test_the_check_lets_a_server_that_replicates_whole_scripts_write():
    with run_redis(DEFAULT_VERSION, "--lua-replicate-commands", "no") as server, sidekiq(server.url) as sink:
        assert send(sink) == [DELIVERED]


def test_only_the_streams_of_a_cluster_s_evicting_node_wait():
    with run_cluster() as cluster, streams(cluster.url) as sink, cluster.nodes[1].client() as client:
        limit_memory(client)
        messages = [message(node, headers={"to": cluster.stream(node)}) for node in (0, 1)]
        assert names(sink.send(batch(messages))) == ["Delivered", "Defer"]


@pytest.mark.long
def test_the_primary_of_sentinels_is_checked_for_eviction():
    with run_redis_sentinel() as group, streams(group.url) as sink, group.primary.client() as client:
        limit_memory(client)
        with pytest.raises(SinkUnavailable, match="allkeys-lru"):
            send(sink)


@contextmanager
def run_replica(primary, version=DEFAULT_VERSION):
    """A replica that is online, and the proxy that carries its link."""
    with FaultProxy.before(primary.url) as link, primary.client() as client:
        client.config_set("repl-diskless-sync-delay", 0)
        with run_redis(version, "--replicaof", LOCALHOST, str(link.port)) as replica:
            wait_until(lambda: client.set("a", 1) and client.wait(1, 100), timeout=30)
            yield replica, link


def test_a_replica_that_is_promoted_after_its_link_has_stalled_lacks_no_job(outbox):
    with run_redis() as primary, run_replica(primary) as (replica, link), FaultProxy.before(primary.url) as address:
        outbox.configure({"main": {"type": "sidekiq", "url": address.url(primary.url), "max_attempts": 1}})
        with outbox.relay(), primary.client() as old, replica.client() as new:
            outbox.insert(10)
            outbox.wait_until_empty()
            link.stall()
            outbox.insert(10)
            wait_until(lambda: len(jobs(old)) == 20)
            new.execute_command("REPLICAOF NO ONE")
            address.move(LOCALHOST, replica.port)
            primary.server.kill()
            outbox.wait_until_empty()
            assert len(jobs(new)) == 20


@every_version
def test_a_sink_waits_for_the_replicas_that_are_online_now(version):
    with run_redis(version) as primary, primary.client() as client:
        with streams(primary.url, timeout=2) as sink, bullmq_sinks.opened(primary.url, send_timeout=2) as queue:
            assert (send(sink), send(queue), calls(client, "wait")) == ([DELIVERED], [DELIVERED], 0)
            with run_replica(primary, version) as (_, link):
                wait_until(lambda: send(sink) == [DELIVERED])
                link.stall()
                for waiting in (sink, queue):
                    with pytest.raises(SinkUnavailable) as caught:
                        send(waiting)
                    assert caught.value.unknown
                for options in ({"allow_loss": True}, {"wait_replicas": 0}):
                    with streams(primary.url, **options) as careless:
                        assert send(careless) == [DELIVERED]
                for command in ("wait", "info"):
                    client.execute_command(f"ACL SETUSER {command} on >pw ~* +@all -{command}")
                    with streams(primary.url.replace("//", f"//{command}:pw@")) as limited:
                        assert send(limited) == send(limited) == [DELIVERED]
                with streams(primary.url, timeout=0.5, allow_loss=True, wait_replicas=1) as stated:
                    with pytest.raises(SinkUnavailable):
                        send(stated)
            wait_until(lambda: not client.info("replication")["connected_slaves"])
            assert send(sink) == send(queue) == [DELIVERED]


def test_a_primary_that_is_demoted_during_the_wait_has_not_denied_it():
    with run_redis() as primary, run_replica(primary) as (_, link), primary.client() as client:
        with streams(primary.url) as sink, ThreadPoolExecutor() as pool:
            link.stall()
            sending = pool.submit(send, sink)
            wait_until(lambda: client.info("clients")["blocked_clients"])
            client.execute_command("REPLICAOF", LOCALHOST, free_port())
            assert sending.exception().unknown


def test_a_replica_that_waits_for_its_first_copy_holds_nothing_back():
    with run_redis(DEFAULT_VERSION, "--repl-diskless-sync", "yes", "--repl-diskless-sync-delay", "600") as primary:
        with run_redis(DEFAULT_VERSION, "--replicaof", LOCALHOST, str(primary.port)), primary.client() as client:
            wait_until(lambda: client.info("replication")["connected_slaves"])
            with streams(primary.url) as sink:
                assert (send(sink), calls(client, "wait")) == ([DELIVERED], 0)


def test_a_tool_that_follows_the_replication_stream_is_no_replica():
    with run_redis() as server, server.client() as client, socket.create_connection((LOCALHOST, server.port)) as tool:
        tool.sendall(b"SYNC\r\n")
        wait_until(lambda: client.info("replication")["slave0"]["state"] == "online")
        with streams(server.url) as sink:
            assert send(sink) == [DELIVERED]


def read(client, group, count, *, acknowledges=True):
    """Let a group read entries; their ids."""
    ids = [one for _, found in client.xreadgroup(group, "c", {"orders": ">"}, count) for one, _ in found]
    if ids and acknowledges:
        client.xack("orders", group, *ids)
    return ids


@every_redis
@pytest.mark.parametrize("maxlen", [10, 300])
def test_maxlen_trims_nothing_that_a_group_needs(redis_url, redis_client, maxlen):
    for group in ("fast", "slow"):
        redis_client.xgroup_create("orders", group, mkstream=True)
    with streams(redis_url, maxlen=maxlen) as sink:
        assert send(sink, 1000) == [DELIVERED] * 1000
        assert len(read(redis_client, "fast", 2000)) == 1000
        full, other = sink.send(batch([message(1), message(2, headers={"to": "other"})]))
        assert (type(full), full.destination, "slow" in full.reason, other) == (Defer, "orders", True, DELIVERED)
        assert len(read(redis_client, "slow", 1000 - maxlen)) == 1000 - maxlen
        pending = read(redis_client, "slow", 2000, acknowledges=False)
        assert (len(pending), names(send(sink))) == (maxlen, ["Defer"])
        assert len(redis_client.xrange("orders", pending[0])) == maxlen
        redis_client.xack("orders", "slow", pending[0])
        assert names(send(sink) + send(sink)) == ["Delivered", "Defer"]
        redis_client.xgroup_destroy("orders", "slow")
        for _ in range(20):
            read(redis_client, "fast", 2000)
            assert send(sink, 50) == [DELIVERED] * 50
        assert maxlen <= redis_client.xlen("orders") < maxlen + 200


def test_the_slowest_group_is_found_among_ids_of_different_lengths(redis_url, redis_client):
    for sequence in range(1, 301):
        redis_client.xadd("orders", {"n": sequence}, id=f"1-{sequence}")
    for group, last_read in (("slow", "1-8"), ("fast", "1-250")):
        redis_client.xgroup_create("orders", group, last_read)
    with streams(redis_url, maxlen=100) as sink:
        assert (names(send(sink)), redis_client.xlen("orders")) == (["Defer"], 300)


@every_redis
def test_a_pending_entry_that_is_gone_holds_nothing_back(redis_url, redis_client):
    redis_client.xgroup_create("orders", "billing", mkstream=True)
    with streams(redis_url, maxlen=10) as sink:
        send(sink, 30)
        redis_client.xdel("orders", *read(redis_client, "billing", 1, acknowledges=False))
        read(redis_client, "billing", 100)
        assert send(sink) == [DELIVERED]


def test_maxlen_trims_unread_entries_if_loss_is_allowed_or_the_groups_are_hidden():
    with run_redis() as server, server.client() as client:
        client.execute_command("ACL SETUSER blind on >pw ~* +@all -xinfo")
        client.xgroup_create("orders", "billing", mkstream=True)
        for url, options in ((server.url, {"allow_loss": True}), (server.url.replace("//", "//blind:pw@"), {})):
            with streams(url, maxlen=10, **options) as sink:
                assert send(sink, 500) + send(sink, 500) == [DELIVERED] * 1000
            assert len(payloads(client)) < 200
