"""Debezium 3.6 (from Maven Central) on an outbox table.

`capturing` shows what its event router and Kafka Connect's converters make. `connect` runs it as teams do, with Kafka.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import requests
from confluent_kafka import Consumer, TopicPartition

from tests.servers import kafka
from tests.servers.base import LOCALHOST, Server, autocommit, free_port, run_server, wait_until
from tests.servers.kafka import QUIET, quiet_admin
from tests.servers.packages import java_program, maven_jars

JARS = (
    "io.debezium:debezium-connector-postgres:3.6.1.Final",
    "io.debezium:debezium-embedded:3.6.1.Final",
    "org.apache.kafka:connect-runtime:4.1.0",
    "org.apache.kafka:connect-json:4.1.0",
)
ROUTER = {"transforms": "outbox", "transforms.outbox.type": "io.debezium.transforms.outbox.EventRouter"}
NEW_SENDER = "select pid from pg_stat_replication where state = 'streaming' and pid <> all(%s)"
STREAMS = "select from pg_replication_slots where slot_name = 'debezium' and active"


class Routed(NamedTuple):
    """A record as Debezium would produce it."""

    topic: str
    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]


@dataclass(frozen=True)
class Debezium:
    """A running connector."""

    server: Server
    routes: frozenset[str]
    """The names of the options."""

    def records(self, count: int, timeout: float = 30.0) -> dict[str, list[Routed]]:
        """What it made of the `count` rows that were inserted, by the name of the options, in the rows' order."""
        found: dict[str, list[Routed]] = {}

        def all_there() -> bool:
            found.clear()
            for line in self.server.log.read_text().splitlines():
                if line.startswith('{"route"'):
                    sent = json.loads(line)
                    found.setdefault(sent["route"], []).append(_routed(sent))
            return found.keys() == self.routes and all(len(records) >= count for records in found.values())

        try:
            wait_until(all_there, timeout=timeout, what=f"Debezium's {count} records")
        except TimeoutError as error:
            raise RuntimeError(f"{error}; its log ends:\n{self.server.tail(10)}") from error
        return found


def _routed(sent: Mapping[str, Any]) -> Routed:
    headers = [(name, _bytes(text)) for name, text in sent["headers"]]
    return Routed(sent["topic"], _bytes(sent["key"]), _bytes(sent["value"]), headers)


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else bytes.fromhex(text)


def connector_of(url: str) -> dict[str, str]:
    """The options with which a connector streams the changes of a database."""
    address = urlsplit(url)
    return {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "topic.prefix": "app",
        "plugin.name": "pgoutput",
        "snapshot.mode": "no_data",
        "database.hostname": str(address.hostname),
        "database.port": str(address.port),
        "database.user": str(address.username),
        "database.dbname": address.path.removeprefix("/"),
    }


@dataclass(frozen=True)
class Connect:
    """A standalone worker of Kafka Connect."""

    rest: str
    server: Server

    def start(self, name: str, url: str, options: Mapping[str, str | None]) -> None:
        """Start or restart a connector with the outbox event router, and wait until it streams. None unsets a key."""
        config = connector_of(url) | ROUTER | dict(options)
        with autocommit(url) as conn:
            before = [pid for (pid,) in conn.execute("select pid from pg_stat_replication")]
            self.call("PUT", f"{name}/config", {key: value for key, value in config.items() if value is not None})
            wait_until(lambda: self.failure(name) or conn.execute(NEW_SENDER, [before]).fetchone(), timeout=180)
        assert not self.failure(name), self.failure(name)

    def failure(self, name: str) -> str:
        """The traceback of the connector's task, if that has failed."""
        tasks = requests.get(f"{self.rest}/connectors/{name}/status", timeout=60).json().get("tasks", ())
        return "".join(task["trace"] for task in tasks if task["state"] == "FAILED")

    def states(self, name: str) -> list[str]:
        return [task["state"] for task in self.call("GET", f"{name}/status").json()["tasks"]]

    def call(self, method: str, path: str, body: object = None) -> requests.Response:
        answer = requests.request(method, f"{self.rest}/connectors/{path}", json=body, timeout=180)
        assert answer.ok, answer.text
        return answer


def worker_command(folder: Path, bootstrap: str, rest: str, *jvm: str, more: Mapping[str, str]) -> list[str]:
    """The command line of a standalone worker that listens at the URL `rest`. Its files are in `folder`."""
    worker = {
        "bootstrap.servers": bootstrap,
        "listeners": rest,
        "offset.storage.file.filename": folder / "connect.offsets",
        # The cheapest converters: they pass the payload's text on, as the relay does.
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "plugin.discovery": "service_load",
        # Connect turns both off by default. With them, it keeps the order with several requests in flight.
        "producer.enable.idempotence": "true",
        "producer.max.in.flight.requests.per.connection": "5",
        **more,
    }
    file = folder / "connect.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in worker.items()))
    (logger,) = maven_jars(*kafka.JARS).glob("slf4j-simple-*.jar")
    return [
        java_program(), *jvm, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{maven_jars(*JARS)}/*:{logger}",
        "org.apache.kafka.connect.cli.ConnectStandalone", str(file),
    ]  # fmt: skip


@contextmanager
def connect(folder: Path, bootstrap: str) -> Iterator[Connect]:
    rest = f"http://{LOCALHOST}:{free_port()}"
    jvm = ("-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
    argv = worker_command(folder, bootstrap, rest, *jvm, more={"offset.flush.interval.ms": "1000"})
    with run_server(
        argv, ready=lambda: requests.get(f"{rest}/connectors", timeout=5).ok, name="connect", timeout=240, stop_signal=9
    ) as server:
        yield Connect(rest, server)


@contextmanager
def capturing(url: str, table: str, options: Mapping[str, Mapping[str, str]]) -> Iterator[Debezium]:
    """Run the connector on a table: it sees every row that is inserted from now on.

    Args:
        url: of a database whose server has `wal_level = logical`.
        options: name → `transforms.outbox.…`, `key.converter…` and `value.converter…` of a connector.

    Raises:
        ServerUnavailable: Java, its compiler or the jars cannot be had here.
    """
    connector = connector_of(url) | {
        "name": "outbox",
        "offset.storage": "org.apache.kafka.connect.storage.MemoryOffsetBackingStore",
        "publication.autocreate.mode": "filtered",
        # Four headers about the connector itself, which say nothing of the message.
        "extended.headers.enabled": "false",
        "table.include.list": table,
    }
    argv = _java(Path(__file__).with_name("DebeziumOutbox.java"), json.dumps(connector), json.dumps(options))

    def streams() -> bool:
        with psycopg.connect(url) as conn:
            return conn.execute(STREAMS).fetchone() is not None

    with run_server(argv, ready=streams, name="debezium", timeout=60) as server:
        yield Debezium(server, frozenset(options))


def consumed(bootstrap: str, count: int) -> list[Routed]:
    """What a consumer finds in all topics; it must be so many records."""
    client = {"bootstrap.servers": bootstrap}
    topics = quiet_admin(client).list_topics(timeout=10).topics
    consumer = Consumer({**client, **QUIET, "group.id": uuid4().hex})
    consumer.assign([TopicPartition(name, number, 0) for name, topic in topics.items() for number in topic.partitions])
    found: list[Routed] = []
    deadline = time.monotonic() + 20
    while len(found) < count and time.monotonic() < deadline:
        for record in consumer.consume(count, timeout=0.2):
            assert record.error() is None, record.error()
            headers: Any = record.headers()
            found.append(Routed(str(record.topic()), record.key(), record.value(), headers))
    consumer.close()
    assert len(found) == count
    return found


def _java(source: Path, *arguments: str) -> Sequence[str]:
    jars = maven_jars(*JARS)
    return [java_program(), "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*", str(source), *arguments]
