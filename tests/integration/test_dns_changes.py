"""Busy clients of AWS and of a schema registry follow a change of DNS. `http/test_connections.py` has the webhooks."""

import json
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from uuid import uuid4

import pytest
from urllib3.connectionpool import HTTPConnectionPool

from sinks.base import DELIVERED, SinkConfig
from sinks.contract.sources import Owner, Subscription
from sinks.kafka.client import Deadline
from sinks.kafka.schema_registry import registry
from sinks.kafka.schema_registry.options import RegistryOptions
from sinks.large_payloads.options import LargePayloads
from sinks.large_payloads.storage import Storage
from sinks.shared.aws import connections
from sinks.sns.options import SnsOptions
from sinks.sns.sink import SnsSink
from sinks.sqs.options import SqsOptions
from sinks.sqs.sink import SqsSink
from sinks.sqs.source import SqsSource
from sinks.testing import batch, message
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.serving import serving
from tests.servers.sqs_stub import CLIENT

SNS_ANSWER = b"<R><PublishBatchResult><Successful><member><Id>0</Id></member></Successful></PublishBatchResult></R>"
JSON_ANSWER = json.dumps(
    {"QueueUrl": "http://localhost/1/orders", "Attributes": {}, "Successful": [{"Id": "0"}]}
    | {"subject": "orders", "id": 1, "version": 1, "schema": '"string"'}
).encode()
"""It fits each call of SQS and of the registry."""


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append((self.client_address, body))
        if b"slow" in body:
            self.server.may_answer.wait()
        answer = {"GET": JSON_ANSWER, "POST": SNS_ANSWER if b"Action=" in body else JSON_ANSWER}.get(self.command, b"")
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_HEAD = do_PUT = do_POST

    def log_message(self, *_):
        pass


@contextmanager
def host():
    """A server that never closes a connection. moto closes each, and so would hide the fault."""
    server = ThreadingHTTPServer((LOCALHOST, 0), Handler)
    server.requests, server.may_answer = [], threading.Event()
    with serving(server, "a host"):
        try:
            yield server
        finally:
            server.may_answer.set()


class Name:
    """A name whose address is a port of this machine, which each look-up takes from `current`."""

    def __init__(self, old, new):
        self.current, self.old, self.new = old, old, new
        self.url = f"http://localhost:{old.server_port}"
        self.client = {**CLIENT, "endpoint_url": self.url}


@pytest.fixture
def name(monkeypatch):
    for variable in [one for one in os.environ if one.lower().endswith("_proxy")]:
        monkeypatch.delenv(variable)
    monkeypatch.setattr("sinks.shared.aws.client.IDLE_S", 3600)
    monkeypatch.setattr(registry, "IDLE_S", 3600)
    with host() as old, host() as new:
        name, look_up = Name(old, new), socket.getaddrinfo

        def resolve(_host, _port, *rest, **named):
            return look_up(LOCALHOST, name.current.server_port, *rest, **named)

        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        yield name


def set_max_age(monkeypatch, seconds):
    for module in (connections, registry):
        monkeypatch.setattr(module, "MAX_AGE_S", seconds)


def send(sink, payload):
    assert list(sink.send(batch([message(1, payload=payload)]))) == [DELIVERED]


@contextmanager
def sqs(name):
    with closing(SqsSink(SinkConfig("a", SqsOptions(queue="orders"), 3600.0, False, name.client))) as sink:
        yield partial(send, sink)


@contextmanager
def sns(name):
    options = SnsOptions(topic="arn:aws:sns:eu-central-1:123456789012:orders", size_limit=4096, allow_loss=True)
    with closing(SnsSink(SinkConfig("a", options, 3600.0, False, name.client))) as sink:
        yield partial(send, sink)


@contextmanager
def s3(name):
    with closing(Storage(LargePayloads(bucket="payloads", client=name.client), "a", 3600)) as storage:
        yield partial(storage.put, uuid4())


@contextmanager
def sqs_consumer(name):
    config = SinkConfig("a", SqsOptions(queue="orders"), 60.0, False, name.client)
    with closing(SqsSource(config, Subscription("shop", (), ("*",), False, 60), Owner())) as source:
        yield lambda _: source.fetch(1, 0.01)


@contextmanager
def schema_registry(name):
    with closing(registry.Registry(RegistryOptions(url=name.url), 60)) as client:
        yield lambda _: client.fetch("orders", None, Deadline(60, lambda: False))


def use_until(use, condition):
    """Unlike `wait_until` alone, this lets no failed request pass."""
    with ThreadPoolExecutor(1) as pool:
        uses = []
        wait_until(lambda: uses.append(pool.submit(use, b'"quick"').exception()) or condition())
    assert not any(uses)


@pytest.mark.parametrize("client", [sqs, sns, s3, sqs_consumer, schema_registry])
def test_a_busy_client_keeps_young_connections_and_follows_a_change(name, monkeypatch, client):
    set_max_age(monkeypatch, 3600)
    with client(name) as use:
        use_until(use, lambda: len(name.old.requests) >= 8)
        assert len({connection for connection, _ in name.old.requests}) <= 2, "one for look-ups, and one for sends"
        name.current = name.new
        set_max_age(monkeypatch, 0.1)
        use_until(use, lambda: name.new.requests)


@pytest.mark.parametrize("client", [sqs, sns, s3])
def test_a_running_request_ends_on_its_old_connection(name, monkeypatch, client):
    def slow_requests():
        return sum(b"slow" in body for _, body in name.old.requests + name.new.requests)

    set_max_age(monkeypatch, 0.1)
    with client(name) as use, ThreadPoolExecutor(1) as pool:
        slow = pool.submit(use, b'"slow"')
        try:
            wait_until(slow_requests)
            use(b'"quick"')
            name.current = name.new
            use_until(use, lambda: name.new.requests)
        finally:
            name.old.may_answer.set()
        slow.result()
    assert slow_requests() == 1


@pytest.mark.parametrize("client", [sqs, s3])
def test_a_request_whose_pool_has_just_been_closed_is_sent_once(name, monkeypatch, client):
    urlopen = HTTPConnectionPool.urlopen

    def after_another_thread_s_renewal(pool, *arguments, **options):
        monkeypatch.setattr(HTTPConnectionPool, "urlopen", urlopen)
        pool.close()
        return urlopen(pool, *arguments, **options)

    set_max_age(monkeypatch, 0)
    with client(name) as use:
        use(b'"quick"')
        monkeypatch.setattr(HTTPConnectionPool, "urlopen", after_another_thread_s_renewal)
        use(b'"late"')
    assert sum(b"late" in body for _, body in name.old.requests) == 1


def test_a_registry_that_is_seldom_asked_keeps_its_client_and_so_its_token(name, monkeypatch):
    made, make = [], registry.SchemaRegistryClient
    monkeypatch.setattr(registry, "SchemaRegistryClient", lambda options: made.append(options) or make(options))
    monkeypatch.setattr(registry, "IDLE_S", 0)
    set_max_age(monkeypatch, 0)
    with schema_registry(name) as use:
        use_until(use, lambda: len(name.old.requests) >= 3)
    assert len(made) == 1
