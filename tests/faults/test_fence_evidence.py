"""A fence works only if the next claim asks the right question: about this token, under this id, at this key.

So a send that fails after a part of it has taken effect must keep its token, and every process must find the same mark.
"""

from __future__ import annotations

import secrets
import socket
import threading
from typing import Any, NoReturn
from unittest.mock import patch

import pytest
import redis
from confluent_kafka import KafkaError, KafkaException

from relay.basics.statements import statement
from sinks.base import SinkUnavailable
from sinks.kafka.client import Deadline, KafkaClient
from sinks.kafka.session import TransactionSession
from sinks.redis.cluster import Tags, slot_of
from sinks.testing import batch, message
from tests.harness.redis_sinks import payloads, streams
from tests.harness.served import Served
from tests.servers.kafka import KafkaCluster


def test_a_slot_has_the_same_tag_however_threads_take_turns() -> None:
    tags, slot = Tags(), slot_of("0")
    other = threading.Thread(target=lambda: tags[slot])

    def preempted(tag: str) -> int:
        if tag == "0":
            other.start()
            other.join(timeout=1)
        return slot

    with patch("sinks.redis.cluster.slot_of", preempted):
        assert tags[slot] == "0"
        other.join()


def test_connection_breaks_between_the_script_and_wait(
    relay_database_url: str, redis_url: str, redis_client: redis.Redis
) -> None:
    sendall = socket.socket.sendall

    def up_to_wait(connection: socket.socket, data: bytes) -> None:
        before, wait, _ = bytes(data).partition(b"*3\r\n$4\r\nWAIT")
        sendall(connection, before)
        if wait:
            raise ConnectionResetError(104, "reset")

    with streams(redis_url, wait_replicas=0) as other:
        other.send(batch([message(1)]))  # This loads the script.
    sink = {"type": "redis-stream", "url": redis_url, "lease": "2s", "send_timeout": "1s"}
    with Served(relay_database_url, {"main": {**sink, "wait_replicas": 1}}) as here:
        ids = [here.write("made", "a", 1)]
        with patch.object(socket.socket, "sendall", up_to_wait):
            here.round()
    assert payloads(redis_client, "main") == [b"1"]
    with Served(relay_database_url, {"main": sink}) as here:
        here.work(ids)
    assert payloads(redis_client, "main") == [b"1"]


def test_a_mark_does_not_speak_of_a_dead_message_with_a_new_id(
    relay_database_url: str, redis_url: str, redis_client: redis.Redis
) -> None:
    # An ordered sink would look below its watermark for the reused id only after a minute.
    sinks = {"main": {"type": "redis-stream", "url": redis_url, "max_attempts": 1, "order": "none"}}
    redis_client.set("main", "no stream")
    with Served(relay_database_url, sinks) as here:
        here.sql("insert into relay.outbox (kind, payload, created_at) values ('made', '0', 'infinity')")
        here.work([1])
        here.sql("select setval('relay.outbox_id_seq', 1, false)")
        here.write("made", "a", 1)
        here.send_and_lose_the_claim()
    redis_client.delete("main")
    with Served(relay_database_url, sinks) as here:
        here.work([1])
        assert here.dead().keys() == {1, 2}
        here.database.query(statement("admin/dead/requeue"), {"ids": [2], "again": False, "keep_expiry": False})
        here.work([2])
    assert payloads(redis_client, "main") == [b"1"]


def exactly_once(kafka: KafkaCluster, topic: str) -> dict[str, Any]:
    return {"main": {"type": "kafka", "client": dict(kafka.client), "topic": topic, "exactly_once": True}}


def test_kafka_is_asked_about_a_message_whose_topic_is_not_known(relay_database_url: str, kafka: KafkaCluster) -> None:
    """After two deaths and without attempts it is given up unread, so it has no headers."""
    topic = kafka.new_topic()
    with Served(relay_database_url, exactly_once(kafka, "{header.to}")) as here:
        ids = [here.write("made", "a", 1)]
        here.sql("update relay.outbox set headers = jsonb_build_object('to', %s::text)", topic)
        for _ in range(2):
            here.send_and_lose_the_claim()
        assert here.sql("select deaths from relay.outbox") == [(2,)]
        here.work(ids)
        assert here.dead() == {}
    assert len(kafka.read(topic)) == 1


def test_kafka_goes_away_between_two_transactions_of_a_batch(
    relay_database_url: str, kafka: KafkaCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A topic refuses its messages together, so they are committed before the others."""
    small, other = kafka.new_topic(partitions=1, max_message_bytes=20_000), kafka.new_topic()
    commit = TransactionSession.commit

    def down_once(*_: object) -> NoReturn:
        monkeypatch.undo()
        raise SinkUnavailable("no broker answers", unknown=False)

    def commit_and_go_down(session: TransactionSession, deadline: Deadline) -> None:
        commit(session, deadline)
        monkeypatch.setattr(KafkaClient, "connect", down_once)

    with Served(relay_database_url, exactly_once(kafka, "{kind}")) as here:
        here.work([here.write(other, "a", 0) for _ in range(30)])
        insert = "insert into relay.outbox (kind, body) values (%s, %s) returning id"
        ids = [here.sql(insert, kind, secrets.token_bytes(9000))[0][0] for kind in [*[small] * 4, other]]
        monkeypatch.setattr(TransactionSession, "commit", commit_and_go_down)
        here.work(ids, timeout=90)
    assert len(kafka.read(small)) == 4


def test_kafka_gives_no_outcomes_before_it_has_read_its_own_record(
    relay_database_url: str, kafka: KafkaCluster
) -> None:
    """The settle would drop the token, under which an earlier call has sent a message."""
    claim = batch([message(1, headers={"to": kafka.new_topic()}), message(2)])
    refusal = KafkaException(KafkaError(KafkaError.COORDINATOR_NOT_AVAILABLE))
    with Served(relay_database_url, exactly_once(kafka, "{header.to}")) as here:
        sink = here.engines[0]._sender.sink
        sink.open()
        sink.send(claim)
        sink.close()
        with patch.object(TransactionSession, "__init__", side_effect=refusal), pytest.raises(SinkUnavailable):
            sink.send(claim)
