"""How long connections are used, and what a tracer of aiohttp sees."""

import json
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from standardwebhooks import Webhook

from sinks.base import DELIVERED
from sinks.http import client, exchange
from sinks.testing import message
from tests.harness.downloads import AIOHTTP_TRACER
from tests.harness.http_sinks import opened, send
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.certificates import certificate
from tests.servers.fast_receiver import SECRET
from tests.servers.pythons import python_with
from tests.servers.serving import serving
from tests.servers.webhooks import run_receiver

TRACED = """
import json, sys
from opentelemetry.instrumentation.aiohttp_client import AioHttpClientInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sinks.testing import message
from tests.harness.http_sinks import opened, send

provider, exporter = TracerProvider(), InMemorySpanExporter()
provider.add_span_processor(SimpleSpanProcessor(exporter))
AioHttpClientInstrumentor().instrument(tracer_provider=provider)
with opened(sys.argv[1], signing_secrets=sys.argv[2]) as sink:
    for headers in ({}, json.loads(sys.argv[3])):
        send(sink, message(1, headers=headers))
print(json.dumps([json.loads(span.to_json()) for span in exporter.get_finished_spans()]))
"""


def test_a_busy_sink_follows_a_change_of_dns_and_cuts_no_request(monkeypatch):
    monkeypatch.setattr(exchange, "MAX_AGE_S", 0.2)
    monkeypatch.setattr(client, "DNS_CACHE_S", 0.1)
    monkeypatch.setattr(client, "IDLE_S", 3600)
    moved = threading.Event()
    with run_receiver() as old, run_receiver() as new, ThreadPoolExecutor(1) as pool:
        # The name's address is a port of this host, which each look-up takes from `current`.
        current, look_up = [old], socket.getaddrinfo
        monkeypatch.setattr(socket, "getaddrinfo", lambda host, port, *rest: look_up(LOCALHOST, current[0].port, *rest))
        old.answer = lambda request: 204 if not request.body.startswith(b"[0,") or moved.wait() else 500
        with opened(f"http://localhost:{old.port}", send_timeout=3600) as sink:
            slow = pool.submit(send, sink, message(0))
            try:
                wait_until(lambda: old.requests)
                assert send(sink, message(1)) == [DELIVERED]
                current[0] = new
                wait_until(lambda: send(sink, message(2)) == [DELIVERED] and new.accepted)
            finally:
                moved.set()
            assert slow.result() == [DELIVERED]
    assert sum(request.body.startswith(b"[0,") for request in old.requests + new.requests) == 1


@pytest.mark.parametrize("status", [200, 204, 500])
def test_a_young_connection_is_used_again(receiver, monkeypatch, status):
    monkeypatch.setattr(exchange, "MAX_AGE_S", 3600)
    monkeypatch.setattr(client, "IDLE_S", 3600)
    threads = set()
    receiver.answer = lambda request: threads.add(threading.current_thread()) or status
    with opened(receiver.url) as sink:
        for number in range(5):
            send(sink, message(number))
    assert (len(receiver.requests), len(threads)) == (5, 1)


def test_a_tls_server_that_accepts_before_it_reads_gets_the_whole_body(tmp_path):
    files, size, read = certificate(tmp_path), 20 * 2**20, []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            read.append(len(self.rfile.read(size)))

    with (
        serving(ThreadingHTTPServer((LOCALHOST, 0), Handler), "early answers", files) as port,
        opened(f"https://{LOCALHOST}:{port}", ca_file=str(files[0])) as sink,
    ):
        assert send(sink, message(1, payload=None, body=bytes(size))) == [DELIVERED]
        wait_until(lambda: read)
    assert read == [size]


@pytest.mark.system
def test_a_tracer_sees_a_webhook_and_changes_neither_its_signature_nor_its_own_trace(receiver):
    own = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "shop=1"}
    argv = [python_with(None, *AIOHTTP_TRACER), "-c", TRACED, f"{receiver.url}/hook", SECRET, json.dumps(own)]
    done = subprocess.run(argv, cwd=Path(__file__).parents[3], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    spans = json.loads(done.stdout)
    seen = [(span["attributes"]["http.url"], span["attributes"]["http.status_code"]) for span in spans]
    assert seen == [(f"{receiver.url}/hook", 204)] * 2
    plain, traced = receiver.accepted
    assert spans[0]["context"]["trace_id"].removeprefix("0x") in plain.headers["traceparent"]
    assert {name: ", ".join(traced.headers.get_all(name)) for name in own} == own
    for request in (plain, traced):
        assert Webhook(SECRET).verify(request.body, dict(request.headers)) == [1, "payload"]
