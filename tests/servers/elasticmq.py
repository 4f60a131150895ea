"""ElasticMQ: a server that speaks SQS's protocol, with its limits as far as it knows them."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import boto3
import pytest

from tests.servers.base import LOCALHOST, free_port, port_open, run_server
from tests.servers.containers import container
from tests.servers.packages import CHEAP_JAVA, java_program, maven_jars

VERSION = "1.6.11"
JARS = f"org.elasticmq:elasticmq-server_2.13:{VERSION}"
IMAGE = f"softwaremill/elasticmq-native:{VERSION}"

_CONFIG = """
include classpath("application.conf")
node-address {{ protocol = http, host = {host}, port = {port}, context-path = "" }}
rest-sqs {{ enabled = true, bind-hostname = {host}, bind-port = {port}, sqs-limits = strict }}
rest-stats {{ enabled = false }}
queues-storage {{ enabled = false }}
messages-storage {{ enabled = false }}
# The default tick of 10 ms is most of the work of an idle server.
pekko.scheduler.tick-duration = 50ms
"""


@dataclass(frozen=True)
class ElasticMq:
    """A running server."""

    port: int
    host: str = LOCALHOST

    @property
    def url(self) -> str:
        return f"http://{self.host}:{self.port}"

    @property
    def client(self) -> dict[str, Any]:
        """boto3 options that lead here."""
        return self.client_by(self.port)

    def client_by(self, port: int) -> dict[str, Any]:
        """boto3 options that lead here by a proxy on this port."""
        return {
            "endpoint_url": f"http://{LOCALHOST}:{port}",
            "region_name": "elasticmq",
            "aws_access_key_id": "x",
            "aws_secret_access_key": "x",
        }

    def boto(self) -> Any:
        return boto3.client("sqs", **self.client)

    def new_queue(self, *, fifo: bool = False, **attributes: str) -> str:
        """Create a queue of a fresh name; return its URL."""
        name = f"q-{uuid4().hex[:12]}"
        if fifo:
            name += ".fifo"
            attributes["FifoQueue"] = "true"
        return str(self.boto().create_queue(QueueName=name, Attributes=attributes)["QueueUrl"])

    def take(self, queue_url: str) -> list[Mapping[str, Any]]:
        """Every message that can be received now, removed from the queue; those of a group in order."""
        client = self.boto()
        taken: list[Mapping[str, Any]] = []
        while messages := client.receive_message(
            QueueUrl=queue_url, MaxNumberOfMessages=10, MessageAttributeNames=["All"], AttributeNames=["All"]
        ).get("Messages"):
            taken += messages
            entries = [{"Id": str(n), "ReceiptHandle": each["ReceiptHandle"]} for n, each in enumerate(messages)]
            client.delete_message_batch(QueueUrl=queue_url, Entries=entries)
        return taken


@contextmanager
def run_elasticmq() -> Iterator[ElasticMq]:
    """A running server of one's own.

    Raises:
        ServerUnavailable: ElasticMQ or Java cannot be had here.
    """
    jars = maven_jars(JARS)
    with tempfile.TemporaryDirectory(prefix="relay-test-elasticmq-") as folder:
        port = free_port()
        config = Path(folder) / "elasticmq.conf"
        config.write_text(_CONFIG.format(host=LOCALHOST, port=port))
        options = ["-Xmx256m", *CHEAP_JAVA, f"-Dconfig.file={config}"]
        argv = [java_program(), *options, "-cp", f"{jars}/*", "org.elasticmq.server.Main"]
        with run_server(argv, ready=lambda: port_open(port), name="elasticmq", timeout=60):
            yield ElasticMq(port)


@contextmanager
def _in_container() -> Iterator[ElasticMq | None]:
    # The address in a queue's URL is the one that the client asked at.
    options = ["-Dnode-address.host=*", "-Drest-sqs.sqs-limits=strict"]

    def ready(host: str, port: int) -> bool:
        return bool(ElasticMq(port, host).boto().list_queues())

    with container(IMAGE, 9324, ready=ready, command=options) as place:
        yield place and ElasticMq(place[1], place[0])


@pytest.fixture(scope="session")
def elasticmq() -> Iterator[ElasticMq]:
    """The server that tests share, in a container where that can be had: use queues of your own."""
    with ExitStack() as stack:
        yield stack.enter_context(_in_container()) or stack.enter_context(run_elasticmq())
