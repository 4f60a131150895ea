"""SNS, SQS and S3 as moto plays them, in a process of its own: importing moto changes botocore.

Each message that a topic accepts is also appended to a file, because reading thousands from moto's queues is slow.
moto's FIFO topics drop no duplicates; its FIFO queues do.
"""

from __future__ import annotations

import json
import logging
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from tests.servers.base import LOCALHOST, free_port, port_open, run_server

REGION = "eu-central-1"
KEYS = {"aws_access_key_id": "AKIASTUB", "aws_secret_access_key": "secret"}


@dataclass
class Moto:
    port: int
    file: Path
    sns: Any
    sqs: Any
    s3: Any

    def client(self, port: int | None = None) -> dict[str, Any]:
        """A sink's `client` table that leads here, or to a proxy at `port`."""
        return {**KEYS, "endpoint_url": f"http://{LOCALHOST}:{port or self.port}"}

    def new_bucket(self) -> str:
        name = str(uuid4())
        self.s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION})
        return name

    def keys(self, bucket: str) -> list[str]:
        """The key of each version of each object."""
        return [one["Key"] for one in self.s3.list_object_versions(Bucket=bucket).get("Versions", ())]

    def new_topic(self, *, fifo: bool = False) -> str:
        name, attributes = (f"{uuid4()}.fifo", {"FifoTopic": "true"}) if fifo else (str(uuid4()), {})
        return self.sns.create_topic(Name=name, Attributes=attributes)["TopicArn"]

    def subscribe(self, topic: str, **attributes: str) -> str:
        """Subscribe a new queue; its URL."""
        fifo = topic.endswith(".fifo")
        name = f"{uuid4()}.fifo" if fifo else str(uuid4())
        url = self.sqs.create_queue(QueueName=name, Attributes={"FifoQueue": "true"} if fifo else {})["QueueUrl"]
        arn = self.sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        self.sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes=attributes)
        return url

    def take(self, url: str) -> list[dict[str, Any]]:
        """Receive and delete all messages of a queue."""
        taken = []
        wanted = {"QueueUrl": url, "MaxNumberOfMessages": 10, "MessageAttributeNames": ["All"]}
        while messages := self.sqs.receive_message(**wanted).get("Messages"):
            taken += messages
            handles = [{"Id": str(at), "ReceiptHandle": one["ReceiptHandle"]} for at, one in enumerate(messages)]
            self.sqs.delete_message_batch(QueueUrl=url, Entries=handles)
        return taken

    def accepted(self, topic: str) -> list[dict[str, Any]]:
        """What a topic has accepted, in order: `message`, `message_attributes`, `group_id`, `deduplication_id`."""
        return [one for one in map(json.loads, self.file.read_text().split("\n")[:-1]) if one["topic"] == topic]


@contextmanager
def run_moto() -> Iterator[Moto]:
    import boto3

    port = free_port()
    options = {**KEYS, "region_name": REGION, "endpoint_url": f"http://{LOCALHOST}:{port}"}
    with tempfile.NamedTemporaryFile() as file:
        argv = [sys.executable, "-m", __name__, str(port), file.name]
        environment = {"AWS_EC2_METADATA_DISABLED": "true"}
        with run_server(
            argv, ready=lambda: port_open(port), name="moto", env=environment, cwd=Path(__file__).parents[2]
        ):
            session = boto3.Session()
            with ExitStack() as stack:
                clients = [stack.enter_context(closing(session.client(one, **options))) for one in ("sns", "sqs", "s3")]
                yield Moto(port, Path(file.name), *clients)


@pytest.fixture(scope="session")
def moto() -> Iterator[Moto]:
    with run_moto() as running:
        yield running


def serve(port: str, file: str) -> None:
    from moto.server import DomainDispatcherApplication, create_backend_app
    from moto.sns.models import Topic
    from werkzeug.serving import make_server

    publish, lock = Topic.publish, threading.Lock()

    def publish_and_note(topic: Topic, message: str, **parts: Any) -> str:
        with lock, Path(file).open("a") as notes:
            message_id = publish(topic, message, **parts)
            print(json.dumps({"topic": topic.arn, "message": message, **parts}), file=notes)
        return message_id

    Topic.publish = publish_and_note
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    make_server(LOCALHOST, int(port), DomainDispatcherApplication(create_backend_app), threaded=True).serve_forever()


if __name__ == "__main__":
    serve(*sys.argv[1:])
