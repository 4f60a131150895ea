"""Kafka's everyday changes to a topic are safe, or get a warning first."""

import json
import time

import pytest
from confluent_kafka import murmur2
from confluent_kafka.admin import NewPartitions

from sinks.base import DELIVERED
from sinks.kafka import topics
from sinks.testing import batch, message
from tests.harness.kafka_sinks import deliver_all, opened
from tests.servers.base import wait_until


def grow(kafka, topic, partitions):
    admin = kafka.admin()
    admin.create_partitions([NewPartitions(topic, partitions)])[topic].result(timeout=60)
    wait_until(lambda: len(admin.list_topics(topic, timeout=10).topics[topic].partitions) == partitions)


@pytest.mark.parametrize("exactly_once", [False, True])
def test_after_a_pause_an_old_sink_partitions_like_a_new_one(kafka, caplog, exactly_once):
    topic = kafka.new_topic(partitions=3)
    with opened(kafka.client, topic, ordered=True, exactly_once=exactly_once) as sink:
        assert sink.send(batch([message(0, key="before")], token=sink.new_token())) == [DELIVERED]
        grow(kafka, topic, 6)
        time.sleep(topics.RECOUNT_AFTER_IDLE_S)  # the shortest pause
        deliver_all(sink, [message(number, key=str(number)) for number in range(1, 61)])
    records = [record for record in kafka.read(topic) if record.key != b"before"]
    assert [record.partition for record in records] == [murmur2(record.key, 6) for record in records]
    assert (len(records), "from 3 to 6 partitions" in caplog.text) == (60, True)


def test_a_busy_sink_learns_of_new_partitions_and_never_goes_back(kafka, monkeypatch):
    monkeypatch.setattr(topics, "RECOUNT_AFTER_IDLE_S", 3600)
    monkeypatch.setattr(topics, "RECOUNT_INTERVAL_S", 0.5)
    topic = kafka.new_topic(partitions=1)
    key = next(str(one) for one in range(100) if murmur2(str(one).encode(), 2) == 1)
    with opened(kafka.client, topic, ordered=True) as sink:
        deliver_all(sink, [message(0, key=key)])
        grow(kafka, topic, 2)
        until = time.monotonic() + topics.RECOUNT_INTERVAL_S
        for number in range(1, 1_000_000):
            is_last = time.monotonic() > until
            deliver_all(sink, [message(number, key=key, payload=b"%d" % number)])
            if is_last:
                break
    records = kafka.read(topic)
    later = [int(record.value) for record in records if record.partition == 1]
    assert later == list(range(number - len(later) + 1, number + 1)) != []


def configure(outbox, kafka, **keys):
    sink = {"type": "kafka", "client": kafka.client, "order": "key", **keys}
    outbox.configure({"main": sink}, send_timeout="15s")


def test_a_replay_into_a_compacted_topic_gets_a_warning(outbox, kafka):
    plain, compacted = kafka.new_topic(), kafka.new_topic(cleanup_policy="compact,delete")
    configure(outbox, kafka, history="1d")
    for topic in (plain, compacted):
        outbox.insert(kind=topic, key="a")
    with outbox.relay() as relay:
        outbox.wait_until_empty()

        def warning(*arguments, **environment):
            done = outbox.run_relay("replay", "--sink", "main", "--json", *arguments, **environment)
            text = json.loads(done.stdout).get("warning", "")
            assert (done.returncode, text in done.stderr) == (0, True)
            return text

        assert warning("--dry-run", "--kind", plain) == ""
        assert f"topic {compacted} is compacted" in warning("--dry-run")
        wait_until(relay.ready)
        assert "not checked" in warning("--dry-run", RELAY_SINKS="{}", RELAY_ROUTES="[]")
        assert f"topic {compacted} is compacted" in warning("--yes")


def test_a_missing_topic_holds_only_the_keys_that_have_a_message_for_it(outbox, kafka):
    """A key's order spans topics, as the manual says."""
    there, missing = kafka.new_topic(), f"missing-{time.monotonic_ns()}"
    configure(outbox, kafka)
    for topic, key in ((missing, "a"), (there, "a"), (there, "b")):
        outbox.insert(kind=topic, key=key)
    with outbox.relay():
        wait_until(lambda: outbox.count() == 2 and outbox.count(table="stuck_keys"))
        assert [record.key for record in kafka.read(there)] == [b"b"]
        assert missing in outbox.run_relay("status").stdout
        kafka.new_topic(missing)
        outbox.wait_until_empty(timeout=90)
