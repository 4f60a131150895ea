"""A lease lasts only as long as the broker has promised, and a short fault does not end it."""

import time

import pytest

from tests.harness.consuming import new_broker
from tests.integration.consuming.members import Group, add, fetch, keep_up, numbered, numbers, produce, send, take
from tests.servers.base import wait_until
from tests.servers.kafka import new_cluster
from tests.servers.proxy import Direction, FaultProxy
from tests.servers.redis import every_redis

protocols = pytest.mark.parametrize("protocol", ["consumer", "classic"])


def wait_for_renewal(source, lease):
    before = lease.until
    keep_up(source, until=lambda: lease.until > before or lease.is_lost())
    assert not lease.is_lost()


@pytest.fixture
def kafka_proxy(kafka):
    yield kafka.brokers[0].proxy
    kafka.brokers[0].proxy.resume()


def behind_proxy(request, kafka, protocol, lease):
    """Return a member that Kafka's proxy can cut off, and the lease of its one record."""
    sink = new_broker(request, "kafka", partitions=1).sink
    produce(kafka, sink["topic"], *numbered(1))
    source = Group(request, sink).member(lease=lease, client=kafka.proxied_client | {"group.protocol": protocol})
    return source, take(source, 1)[0].lease


@pytest.mark.one_case
@protocols
def test_kafka_renews_nothing_in_a_fault_and_again_after_a_short_one(request, kafka, kafka_proxy, protocol):
    source, lease = behind_proxy(request, kafka, protocol, 12)
    kafka_proxy.stall()
    promised = time.monotonic() + 12
    keep_up(source, seconds=2, most=1)
    assert lease.until < promised
    kafka_proxy.cut()
    kafka_proxy.resume()
    wait_for_renewal(source, lease)


@pytest.mark.long
@protocols
@pytest.mark.parametrize("fault", ["stall", "refuse"])
def test_a_member_that_is_cut_off_from_kafka_loses_its_lease_and_comes_back(
    request, kafka, kafka_proxy, protocol, fault
):
    source, lease = behind_proxy(request, kafka, protocol, 6)
    getattr(kafka_proxy, fault)()
    kafka_proxy.cut()
    keep_up(source, until=lease.is_lost, most=1)
    keep_up(source, seconds=1, most=1)
    kafka_proxy.resume()
    assert take(source, 1)[0].may_be_repeated


@pytest.mark.long
@protocols
def test_a_paused_partition_keeps_its_lease(request, kafka, protocol):
    source, lease = behind_proxy(request, kafka, protocol, 6)
    keep_up(source, seconds=8)
    assert not lease.is_lost()


@pytest.mark.long
def test_a_rebalance_that_waits_for_a_dead_member_ends_no_lease(request, kafka, kafka_proxy):
    sink = new_broker(request, "kafka", partitions=3).sink
    group = Group(request, sink)
    first, dead, new = group.member(lease=6), group.member(lease=15, client=kafka.proxied_client), group.member()
    admin = kafka.admin()

    def shares():
        found = admin.describe_consumer_groups([group.name])[group.name].result()
        return sorted(len(member.assignment.topic_partitions) for member in found.members)

    produce(kafka, sink["topic"], *(record for n in range(3) for record in numbered(1, partition=n)))
    leases = [record.lease for record in take(first, 3)]
    keep_up(first, dead, until=lambda: shares() == [1, 2])
    kept = [lease for lease in leases if not lease.is_lost()]
    kafka_proxy.stall()
    got = []
    wait_until(lambda: fetch(first, 0) or got.extend(fetch(new)) or got, timeout=60)
    keep_up(first, new, seconds=2)
    kafka_proxy.resume()
    assert [lease.is_lost() for lease in kept] == [False, False]


@pytest.mark.long
@pytest.mark.timeout(300)
def test_a_move_of_the_coordinator_ends_no_lease(request):
    with new_cluster(3) as cluster:
        topic = cluster.new_topic(replicas=3)
        group = Group(request, {"type": "kafka", "topic": topic})
        cluster.wait_for_coordinator(group.name, topic)
        produce(cluster, topic, *numbered(1))
        source = group.member(client=cluster.client)
        lease, admin = take(source, 1)[0].lease, cluster.admin()
        node = admin.describe_consumer_groups([group.name])[group.name].result().coordinator.id
        cluster.brokers[node - 1].kill()
        promised = time.monotonic() + 30
        keep_up(source, until=lambda: lease.until > promised or lease.is_lost())
        assert not lease.is_lost()
        source.close()


@pytest.fixture
def redis_proxy(redis_url):
    with FaultProxy.before(redis_url) as proxy:
        yield proxy


@pytest.mark.parametrize("ordered", [False, True])
def test_redis_renews_nothing_in_a_fault_and_again_after_a_short_one(request, redis_client, redis_proxy, ordered):
    sink = new_broker(request, "redis").sink
    add(redis_client, 1)
    source = Group(request, sink, ordered=ordered).member(lease=4, url=redis_proxy.url(sink["url"]))
    lease = take(source, 1)[0].lease
    redis_proxy.refuse()
    redis_proxy.cut()
    promised = lease.until
    keep_up(source, seconds=1.5, most=1)
    assert lease.until == promised
    redis_proxy.resume()
    wait_for_renewal(source, lease)


def test_entries_of_a_lost_reply_come_before_later_ones(request, redis_client, redis_proxy):
    sink = new_broker(request, "redis").sink
    add(redis_client, 6)
    source = Group(request, sink, ordered=True).member(url=redis_proxy.url(sink["url"]))
    (first,) = take(source, 1)
    redis_proxy.cut_after(1, Direction.TO_CLIENT)
    assert fetch(source, 2) == []
    assert (numbers(take(source, 5)), first.lease.is_lost()) == ([1, 2, 3, 4, 5], False)


def test_a_read_that_arrives_after_its_time_out_takes_no_entry(request, redis_client, redis_url):
    add(redis_client, 3)
    with FaultProxy.before(redis_url) as slow, FaultProxy.before(slow.url(redis_url)) as proxy:
        group = Group(request, new_broker(request, "redis").sink, ordered=True)
        source = group.member(url=proxy.url(redis_url), send_timeout=1)
        take(source, 1)
        slow.stall(Direction.TO_SERVER)
        proxy.move(*slow.upstream)
        assert (fetch(source, 1), numbers(take(source, 1))) == ([], [1])
        slow.resume()
        wait_until(lambda: not slow.connections)
        assert numbers(take(source, 1)) == [2]
        source.close()


@pytest.mark.parametrize("has_ended", [False, True])
def test_an_entry_that_another_member_has_taken_is_not_renewed(request, redis_client, has_ended):
    group = Group(request, new_broker(request, "redis").sink)
    add(redis_client, 2)
    slow, quick = group.member(lease=3), group.member(lease=0.2)
    lease = take(slow, 2)[0].lease
    promised, taken = lease.until, take(quick, 1)
    if has_ended:
        quick.acknowledge(taken)
        fetch(quick, 0)
    keep_up(slow, until=lambda: lease.until != promised or lease.is_lost())
    assert lease.is_lost()


def test_a_stop_does_not_give_back_what_another_member_has_taken(request, redis_client):
    group = Group(request, new_broker(request, "redis").sink)
    add(redis_client, 1)
    slow = group.member()
    take(slow, 1)
    take(group.member(lease=0.2), 1)
    slow.close()
    assert redis_client.xpending_range("orders", group.name, "-", "+", 1, idle=3_600_000) == []


@every_redis
def test_an_entry_that_is_trimmed_while_it_runs_keeps_its_lease(request, redis_client):
    add(redis_client, 1)
    source = Group(request, new_broker(request, "redis").sink).member(lease=2)
    lease = take(source, 1)[0].lease
    redis_client.xtrim("orders", 0, approximate=False)
    for _ in range(2):
        wait_for_renewal(source, lease)


def test_sqs_renews_a_lease_only_if_it_has_renewed_each_message_that_has_not_ended(request, elasticmq):
    sink, sqs = new_broker(request, "sqs").sink, elasticmq.boto()
    send(sqs, sink["queue"], 3)
    source = Group(request, sink).member(lease=4)
    ended, taken, kept = take(source, 3)
    source.acknowledge([ended])
    wait_for_renewal(source, kept.lease)
    sqs.delete_message(QueueUrl=sink["queue"], ReceiptHandle=taken.position)
    promised = time.monotonic() + 4
    keep_up(source, seconds=2)
    assert taken.lease.until < promised


@pytest.mark.long
def test_a_lease_of_sqs_counts_from_the_request(request, elasticmq):
    sink = new_broker(request, "sqs").sink
    send(elasticmq.boto(), sink["queue"], 1)
    with FaultProxy.before(elasticmq.url) as proxy:
        source = Group(request, sink).member(lease=10, client=elasticmq.client_by(proxy.port))
        fetch(source, 0)
        proxy.stall(Direction.TO_CLIENT)
        fetch(source, 1)
        promised = time.monotonic() + 10
        time.sleep(2)
        proxy.resume()
        assert take(source, 1)[0].lease.until < promised
        source.close()
