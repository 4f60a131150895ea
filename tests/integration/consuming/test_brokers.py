"""What only one broker has, and brokers that are away."""

import json
import signal
from uuid import uuid4

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AclOperation, ResourceType

from tests.harness.consuming import Broker, Shop, new_broker
from tests.servers.base import wait_until
from tests.servers.kafka import new_name
from tests.servers.proxy import FaultProxy
from tests.servers.redis import every_redis, run_redis_cluster

pytestmark = pytest.mark.long


def state_of(relay):
    return json.loads(relay.get("readyz"))["sinks"]["billing"]["state"]


def fields(**others):
    return {"message_id": str(uuid4()), "kind": "order.made", **others}


def test_a_service_that_may_only_read_is_not_ready_until_it_may(outbox, kafka):
    topic = kafka.new_topic()
    shop = Shop(outbox, Broker("kafka", {"type": "kafka", "topic": topic, "client": kafka.client_as("relay")}, None))
    kafka.wait_for_coordinator(shop.group, topic)
    kafka.allow(topic, AclOperation.DESCRIBE)
    kafka.allow(shop.group, AclOperation.READ, kind=ResourceType.GROUP)
    producer = Producer(kafka.client)
    producer.produce(topic, b'{"n": 0, "fails": 1}', headers=fields())
    producer.flush(30)
    with outbox.relay("--sink", "billing") as relay:
        wait_until(lambda: state_of(relay) == "unavailable")
        assert (relay.ready(), relay.healthy()) == (False, True)
        kafka.allow(topic, AclOperation.READ)
        shop.wait_for(1)
        wait_until(relay.ready)


def test_a_pattern_finds_a_later_topic_and_aborted_records_are_neither_run_nor_lag(outbox, kafka):
    prefix = new_name()
    sink = {"type": "kafka", "topic": f"{prefix}.{{kind}}", "client": kafka.client}
    shop = Shop(outbox, Broker("kafka", sink, None), consume={"destinations": f"{prefix}.order.*"})
    aborted = kafka.new_topic(f"{prefix}.order.aborted")
    kafka.new_topic(f"{prefix}.orderly")
    producer = Producer({**kafka.client, "transactional.id": prefix})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(aborted, b'{"n": 7}', headers=fields())
    producer.flush(30)
    producer.abort_transaction(30)
    shop.write({"n": 8}, kind="orderly")
    with outbox.relay():
        shop.wait_until_acknowledged()
        kafka.new_topic(f"{prefix}.order.made")
        shop.write({"n": 0})
        shop.wait_for(1)
    assert shop.numbers() == [0]


@pytest.mark.parametrize(("broker", "ordered"), [("redis", False), ("redis", True), ("sqs", False), ("kafka", True)])
def test_an_outage_of_the_broker_shows_in_readyz_and_loses_nothing(request, outbox, broker, ordered):
    real = new_broker(request, broker, ordered=ordered)
    if broker == "kafka":
        kafka = request.getfixturevalue("kafka")
        proxy, real.sink["client"] = kafka.brokers[0].proxy, kafka.proxied_client
        request.addfinalizer(proxy.resume)
    else:
        keys, name = (real.sink, "url") if broker == "redis" else (real.sink["client"], "endpoint_url")
        proxy = FaultProxy.before(keys[name]).__enter__()
        request.addfinalizer(proxy.__exit__)
        keys[name] = proxy.url(keys[name])
    shop = Shop(outbox, real, ordered=ordered, short_lease=True)
    shop.write({"n": 0, "until": "go"}, *({"n": n} for n in range(1, 30)), key="one")
    shop.send()
    with outbox.relay("--sink", "billing") as relay:
        wait_until(lambda: 0 in shop.numbers("begun"))
        proxy.refuse()
        proxy.cut()
        shop.touch("go")
        wait_until(lambda: state_of(relay) == "unavailable")
        assert relay.healthy()
        proxy.resume()
        wait_until(relay.ready)
        shop.wait_until_finished()
        assert relay.events("thread_failed") == []
    firsts = list(dict.fromkeys(shop.numbers()))
    assert (firsts if ordered else sorted(firsts)) == list(range(30))


@every_redis
@pytest.mark.parametrize(("ordered", "protocol"), [(False, 3), (True, 2)])
def test_every_redis_hands_a_dead_consumer_s_entries_on_and_reports_deleted_ones(
    outbox, redis_url, redis_client, ordered, protocol
):
    sink = {"type": "redis-stream", "url": redis_url, "client": {"protocol": protocol}}
    shop = Shop(outbox, Broker("redis", sink, None), ordered=ordered, lease="2s", send_timeout="1s")
    shop.write(*({"n": n, "until": "go"} for n in range(3)))
    with outbox.relay() as relay:
        shop.wait_for(3, "begun")
        relay.kill()
    redis_client.xtrim("orders", 2, approximate=False)
    shop.touch("go")
    with outbox.relay() as relay:
        wait_until(lambda: not redis_client.xpending("orders", shop.group)["pending"])
        assert len(relay.events("source_lost_messages")) == 1
        assert outbox.run_relay("rewind", "billing", "--to", "1h", "--yes").returncode == 0
        shop.wait_for(4)
        shop.wait_until_finished()
    assert sorted(shop.numbers()) == [1, 1, 2, 2]


def test_a_redis_cluster_keeps_the_order_with_child_processes(outbox):
    with run_redis_cluster() as nodes:
        sink = {"type": "redis-stream", "url": nodes[0].cluster_url}
        shop = Shop(outbox, Broker("redis", sink, None), ordered=True, executor="process", concurrency=2)
        shop.write(*({"n": n, "fails": int(n == 3)} for n in range(10)), key="one")
        with outbox.relay():
            shop.wait_for(10)
            shop.wait_until_finished()
    assert shop.numbers() == list(range(10))
    assert len({note["pid"] for note in shop.notes("begun")}) <= 2


def test_a_failure_that_the_database_cannot_store_is_dead_and_stops_no_other(request, outbox, redis_client):
    shop = Shop(outbox, new_broker(request, "redis"), ordered=True)
    failing = b'{"n": 0, "fails": 1}'
    for odd in (
        {"kind": "a\0b"},
        {"header:relay.job": "[]"},
        {"created_at": "?"},
    ):
        redis_client.xadd("orders", fields(payload=failing, **odd))
    redis_client.xadd("orders", fields(payload=b'{"n": 1, "fails": 1}'))
    with outbox.relay():
        shop.wait_until_finished()
    assert shop.numbers() == [1]
    assert outbox.sql("select kind, body from relay.dead") == [("relay.unreadable", failing)] * 3


def test_a_reload_follows_the_broker_s_sink_while_a_long_job_ends(outbox, redis_url, redis_client):
    name = outbox.folder / "stream"
    name.write_text("old")
    shop = Shop(
        outbox, Broker("redis", {"type": "redis-stream", "url": redis_url, "stream": f"${{file:{name}}}"}, None)
    )
    shop.write({"n": 0, "until": "go"})
    with outbox.relay() as relay:
        shop.wait_for(1, "begun")
        name.write_text("new")
        relay.signal(signal.SIGHUP)
        redis_client.xadd("new", fields(payload=b'{"n": 1}'))
        shop.wait_for(1)
        shop.touch("go")
        wait_until(lambda: not redis_client.xpending("old", shop.group)["pending"])
    assert shop.numbers("begun") == [0, 1]
