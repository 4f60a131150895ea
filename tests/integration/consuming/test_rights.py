"""A consumer works with just the rights that the manual lists."""

import json
import re
from pathlib import Path

import pytest
from confluent_kafka.admin import AclOperation, ResourceType

from tests.harness.consuming import Broker, Shop
from tests.integration.consuming.members import Group, add, keep_up, numbered, produce, take
from tests.servers.redis import DEFAULT_VERSION, VERSIONS, run_redis

MANUAL = Path(__file__).parents[3] / "docs/jobs/brokers.md"
OPTIONAL = {"info", "config", "client"}
"""The commands whose refusal does no harm."""


def rights(row):
    """Return the words in the code of a row of the manual's table."""
    table = MANUAL.read_text().partition("| broker | permissions that a consumer needs |")[2]
    return " ".join(re.findall("`(.*?)`", re.search(rf"(?m)^\| {row} \|.*", table)[0])).split()


def consume_measure_and_rewind(outbox, shop):
    """Run the two messages of the broker, and rewind the group."""
    drained = outbox.run_relay("run", "--sink", "billing", "--drain")
    assert (drained.returncode, "source_unavailable" in drained.stderr, sorted(shop.numbers())) == (0, False, [0, 1])
    assert outbox.run_relay("rewind", "billing", "--to", "1h", "--yes").returncode == 0
    assert json.loads(outbox.run_relay("status", "--json").stdout)["sinks"]["billing"]["consume"]["lag"] == 2


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize(
    "version", [pytest.param(one, marks=[] if one == DEFAULT_VERSION else pytest.mark.long) for one in VERSIONS]
)
def test_redis(request, outbox, version, ordered):
    granted = rights("Redis") + (rights("Redis, for order") if ordered else [])
    with run_redis(version) as server, server.client() as client:
        client.execute_command("ACL SETUSER", "billing", "on", ">secret", "~orders", *granted)
        sink = {"type": "redis-stream", "url": server.url.replace("//", "//billing:secret@")}
        add(client, 2)
        consume_measure_and_rewind(outbox, Shop(outbox, Broker("redis", sink, None), ordered=ordered))

        # A second group gives its entries back, takes them over, renews them and waits for more.
        source = Group(request, sink, ordered=ordered).member(lease=2)
        take(source, 2)
        source.close()
        lease = take(source, 2)[0].lease
        first_end = lease.until
        keep_up(source, until=lambda: lease.until > first_end, most=1)
        source.close()

        used = {"+" + name.removeprefix("cmdstat_").partition("|")[0] for name in client.info("commandstats")}
        assert {right for right in granted if right[0] == "+"} <= used
        assert {one["object"].partition("|")[0] for one in client.acl_log()} <= OPTIONAL


@pytest.mark.one_case
@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_kafka(outbox, kafka, protocol):
    topic, client = kafka.new_topic(), kafka.client_as("relay") | {"group.protocol": protocol}
    shop = Shop(outbox, Broker("kafka", {"type": "kafka", "topic": topic, "client": client}, None))
    for right in rights("Kafka"):
        kafka.allow(topic, AclOperation[right])
        kafka.allow(shop.group, AclOperation[right], kind=ResourceType.GROUP)
    produce(kafka, topic, *numbered(2))
    consume_measure_and_rewind(outbox, shop)
