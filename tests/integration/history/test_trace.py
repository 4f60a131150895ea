"""`relay trace`."""

from __future__ import annotations

from contextlib import closing
from typing import Any
from uuid import uuid4

import psycopg
import pytest
from confluent_kafka import Consumer, TopicPartition

from relay.cli import main
from tests.harness.facts import Facts
from tests.integration.history.conftest import Site
from tests.servers.base import wait_until
from tests.servers.kafka import KafkaCluster


def states(trace: dict[str, Any]) -> dict[str, str]:
    return {one["group"]: one["state"] for one in trace["consumers"]}


def test_from_the_transaction_to_the_consumers_of_a_stream(site: Site) -> None:
    site.configure(routes=[{"kind": "*", "sink": "old"}, {"kind": "*", "sink": "new"}])
    with psycopg.connect(site.outbox.url) as conn:
        write = "select relay.publish('made', '\"secret\"', 'k')::text, pg_current_xact_id()::xid::text::bigint"
        ((message_id, transaction),) = conn.execute(write).fetchall()
    site.deliver()
    client: Any = site.client
    ((position, _),) = client.xrange("old")
    for group in ("done", "busy", "idle"):
        client.xgroup_create("old", group, "0")
    for group in ("done", "busy"):
        client.xreadgroup(group, "worker-1", {"old": ">"})
    client.xack("old", "done", position)
    site.run("pause", "new", "--reason", "moving")

    document = site.json("trace", message_id)
    by_sink = {one["sink"]: one for one in document["messages"]}
    sent, waiting = by_sink["old"], by_sink["new"]
    assert (sent["state"], sent["destination"], sent["position"]) == ("delivered", "old", position.decode())
    assert sent["transaction"] == waiting["transaction"] == transaction
    assert sent["written_at"] <= sent["claimed_at"] <= sent["at"]
    assert states(sent) == {"done": "consumed", "busy": "pending", "idle": "unread"}
    assert (waiting["state"], waiting["reason"]) == ("ready", "its sink is paused: moving")
    assert document["sinks_without_history"] == ["new"]
    text = site.run("trace", "--key", "k")
    assert "group busy: delivery 1 to worker-1" in text
    assert "secret" not in text + str(document)

    site.run("replay", "--sink", "old", "--yes")
    assert [one["replay"] for one in site.json("trace", message_id, "--sink", "old")["messages"]] == [None, 1]
    site.configure(old={"history": "7d", "url": "redis://127.0.0.1:1"}, applied=False)
    assert site.json("trace", message_id, "--sink", "old")["messages"][0]["consumers_unknown"]


def test_messages_that_failed_wait_or_are_dead(site: Site) -> None:
    site.configure(old={"history": "7d", "after_dead": "block", "message_bytes": 100})
    site.outbox.insert(key="k", attempts=2, last_error="throttled", past_errors=["up to attempt 1: refused"])
    site.outbox.insert(key="k", payload=f'"{"x" * 200}"')
    site.outbox.insert(key="k")
    site.deliver()
    site.deliver()
    site.outbox.insert(key="k", run_at="2999-01-01Z")
    site.outbox.insert(key="k", sink="new")
    with site.engine("new") as engine:
        engine.queue.claim(1)
    sent, dead, waiting, scheduled, claimed = traces = site.json("trace", "--key", "k")["messages"]
    assert [one["state"] for one in traces] == ["delivered", "dead", "waiting", "scheduled", "claimed"]
    assert (sent["failed_attempts"], sent["errors"]) == (2, ["up to attempt 1: refused", "throttled"])
    assert sent["transaction"] is None
    assert dead["reason"].startswith("too large")
    assert waiting["reason"].startswith("its key is blocked: too large")
    assert (scheduled["at"], claimed["worker"]) == ("2999-01-01T00:00:00.000Z", "test")
    assert site.json("trace", "--key", "k", "--limit", "2")["messages"] == traces[-2:]
    assert "throttled" in site.run("trace", sent["message_id"])


def test_messages_that_are_on_hold_or_expired(site: Site) -> None:
    site.configure(old={"history": "7d"})
    site.outbox.insert(key="k", expires_at="2000-01-01Z")
    site.deliver()
    site.outbox.insert(key="k", kind="held")
    site.run("hold", "--kind", "held", "--reason", "a test")
    expired, held = site.json("trace", "--key", "k")["messages"]
    assert (expired["state"], held["state"], "on hold 1" in held["reason"]) == ("expired", "waiting", True)


def test_without_a_history_it_says_what_is_known(site: Site) -> None:
    message_id = uuid4()
    site.outbox.insert(sink="new", message_id=message_id)
    site.deliver("new")
    text = site.run("trace", str(message_id))
    assert "no such message" in text
    assert text == Facts("not shown ... history ... new")
    site.outbox.sql("insert into relay.arrived (id, sink, message_id) values (1, 'new', %s)", message_id)
    assert [one["state"] for one in site.json("trace", str(message_id))["messages"]] == ["delivered"]
    assert "either an ID, a MESSAGE_ID or --key" in site.run("trace", code=2)
    with pytest.raises(SystemExit, match="0"):
        main(["trace", "--key", "k", "--sink", "olt"])
    assert '(the nearest is "old"), got "olt"' in site.capture.readouterr().err


def test_committed_offsets_of_kafka(site: Site, kafka: KafkaCluster) -> None:
    topic = kafka.new_topic(partitions=1)
    site.configure(old={"type": "kafka", "topic": topic, "client": kafka.client, "history": "1d"})
    site.outbox.insert(2, key="k")
    site.deliver()
    with closing(Consumer({**kafka.client, "group.id": topic})) as consumer:
        # A new cluster's coordinator refuses until it has loaded.
        wait_until(lambda: consumer.commit(offsets=[TopicPartition(topic, 0, 1)], asynchronous=False), timeout=90)
    wait_until(lambda: all(one["consumers"] for one in site.json("trace", "--key", "k")["messages"]), interval=0.5)
    traces = site.json("trace", "--key", "k")["messages"]
    assert [(one["position"], states(one)) for one in traces] == [
        ("0:0", {topic: "consumed"}),
        ("0:1", {topic: "unread"}),
    ]
