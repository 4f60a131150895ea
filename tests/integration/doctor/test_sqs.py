"""What the doctor finds in SQS: moto has all attributes of a queue, ElasticMQ some, and only the stub can deny."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import boto3
import pytest
from moto.server import ThreadedMotoServer

from sinks.sqs import doctor
from tests.integration.doctor.system import System
from tests.servers.base import LOCALHOST, free_port
from tests.servers.elasticmq import ElasticMq
from tests.servers.sqs_answers import Fault
from tests.servers.sqs_stub import CLIENT, SqsStub


class Queue:
    """A healthy queue with a dead-letter queue, and a sink for it."""

    def __init__(self, system: System, client: dict[str, Any], sqs: Any) -> None:
        self.system, self.client, self.sqs = system, client, sqs
        self.name = f"q-{uuid4().hex}"
        self.dead = sqs.create_queue(QueueName=f"{self.name}-dead")["QueueUrl"]
        self.arn = sqs.get_queue_attributes(QueueUrl=self.dead, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        self.url = sqs.create_queue(QueueName=self.name, Attributes={"RedrivePolicy": self.policy(5)})["QueueUrl"]
        self.configure()

    def configure(self, **keys: Any) -> None:
        self.system.configure(**{"type": "sqs", "client": self.client, "queue": self.name, **keys})

    def policy(self, receives: int) -> str:
        return json.dumps({"deadLetterTargetArn": self.arn, "maxReceiveCount": receives})

    def set(self, **attributes: str) -> None:
        self.sqs.set_queue_attributes(QueueUrl=self.url, Attributes=attributes)

    def codes(self) -> list[str]:
        return [one["code"] for one in self.system.doctor().everything if one["sink"]]

    def cures(self, code: str, containing: str = "") -> None:
        words = shlex.split(self.system.doctor().one(code, containing)["command"])
        assert words[:3] == ["aws", "sqs", "set-queue-attributes"]
        self.sqs.set_queue_attributes(QueueUrl=words[4], Attributes=json.loads(words[6]))
        assert self.codes() == []


@pytest.fixture(scope="module")
def moto() -> Iterator[dict[str, Any]]:
    server = ThreadedMotoServer(LOCALHOST, port := free_port(), verbose=False)
    server.start()
    yield {**CLIENT, "endpoint_url": f"http://{LOCALHOST}:{port}"}
    server.stop()


@pytest.fixture
def queue(system: System, moto: dict[str, Any]) -> Queue:
    return Queue(system, moto, boto3.client("sqs", **moto))


def test_limits(system: System, queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    system.insert(size=3000, age="1 hour")
    assert queue.codes() == []
    queue.set(MaximumMessageSize="2048")
    queue.cures("sqs_size_limit", "takes 2.0 KiB; a message that waits has 2.9 KiB")
    queue.set(MessageRetentionPeriod="600")
    queue.cures("sqs_retention", "keeps messages for 10 min")
    queue.set(MaximumMessageSize="4096")
    queue.configure(size_limit="256KiB")
    queue.cures("sqs_size_limit", "size_limit is 256.0 KiB")

    monkeypatch.setattr(doctor, "MAX_IN_FLIGHT", 1)
    queue.set(VisibilityTimeout="3600")
    queue.sqs.send_message(QueueUrl=queue.url, MessageBody="x")
    assert queue.codes() == []
    queue.sqs.receive_message(QueueUrl=queue.url)
    assert queue.codes() == ["sqs_in_flight"]


def test_dead_letters(queue: Queue) -> None:
    queue.set(RedrivePolicy=queue.policy(1))
    queue.cures("sqs_dead_letter_policy", "after one receive")
    queue.sqs.delete_queue(QueueUrl=queue.dead)
    queue.system.doctor().one("sqs_dead_letter_policy", "does not exist")
    queue.set(RedrivePolicy="")
    assert queue.codes() == ["sqs_no_dead_letter_queue"]


def test_visibility_and_missing_queues(system: System, elasticmq: ElasticMq) -> None:
    queue = Queue(system, elasticmq.client, elasticmq.boto())
    assert queue.codes() == []
    queue.set(VisibilityTimeout="0")
    queue.cures("sqs_visibility")
    queue.configure(queue="{header.queue}")
    assert queue.codes() == ["not_checked"]
    for name in (queue.name, "nowhere.fifo", "$(id)"):
        system.sql("select relay.publish('a', '{}', headers => %s)", json.dumps({"queue": name}))
    assert queue.codes() == ["sqs_queue_missing"]
    assert (
        "--queue-name=nowhere.fifo --attributes FifoQueue=true" in system.doctor().one("sqs_queue_missing")["command"]
    )


@pytest.mark.parametrize(
    ("operation", "error", "code"),
    [
        ("GetQueueUrl", "AccessDenied", "sqs_denied"),
        ("GetQueueAttributes", "AccessDenied", "not_checked"),
        ("GetQueueUrl", "ExpiredToken", "broker_unreachable"),
    ],
)
def test_refusals(system: System, sqs_stub: SqsStub, operation: str, error: str, code: str) -> None:
    sqs_stub.on_question = lambda call: Fault(error) if call.operation == operation else None
    system.configure(type="sqs", client=sqs_stub.client, queue="orders")
    assert [one["code"] for one in system.doctor().everything if one["sink"]] == [code]
    assert sqs_stub.sends() == []
