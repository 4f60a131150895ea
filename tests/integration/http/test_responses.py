"""The outcome of each response, and of servers that misbehave."""

import gzip
import itertools
import os
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psutil
import pytest

from sinks.base import DELIVERED, Defer, Reject, Retry
from sinks.http import endpoint_state
from sinks.key_order import AFTER_FAILURE
from sinks.receipts import Receipts
from sinks.testing import message
from tests.harness.clock import replace_clock
from tests.harness.http_sinks import opened, send
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.certificates import certificate
from tests.servers.serving import serving
from tests.servers.webhooks import Raw

OK = b"HTTP/1.1 200 OK\r\n"


@pytest.fixture
def awaits_other_calls(monkeypatch):
    """Classify an ambiguous failure only after a concurrent call has ended, however late its response is."""
    monkeypatch.setattr("sinks.runtime.scheduling.scheduler.RECENT_S", 3600)


def result(outcome):
    return ("counted" if outcome.counted else "uncounted") if isinstance(outcome, Retry) else type(outcome).__name__


def drip(receiver, first, chunk):
    yield first
    while not receiver.ended.wait(0.02):
        yield chunk


@pytest.mark.parametrize(
    ("statuses", "fixed_path", "varying_path"),
    [
        ((200, 201, 202, 204, 299), "Delivered", "Delivered"),
        ((413, 414, 431), "Reject", "Reject"),
        ((401, 407, 429, 503, 408, 501, 502, 504, 522), "Defer", "Defer"),
        ((301, 302, 307, 308, 403, 404, 405, 410), "Defer", "uncounted"),
        ((400, 409, 415, 422, 500), "uncounted", "uncounted"),
    ],
)
def test_outcomes_while_every_request_gets_one_status(receiver, statuses, fixed_path, varying_path):
    for status in statuses:
        receiver.answer = lambda request, status=status: (status, {"Location": "/elsewhere"})
        for path, expected in (("/hook", fixed_path), ("/{kind}", varying_path)):
            one = message(1)
            with opened(receiver.url + path) as sink:
                assert [result(send(sink, one)[0]) for _ in range(3)] == [expected] * 3, status
    assert {request.target for request in receiver.requests} == {"/hook", "/SendReceipt"}


@pytest.mark.parametrize(("status", "later"), [(400, "counted"), (500, "counted"), (403, "uncounted")])
@pytest.mark.usefixtures("awaits_other_calls")
def test_an_attempt_counts_once_the_endpoint_has_accepted_others_in_between(receiver, status, later):
    receiver.answer = lambda request: status if request.body.startswith(b"[1,") else 204
    bad = message(1)
    with opened(receiver.url, in_flight=2) as sink:
        assert list(map(result, send(sink, bad, message(2)))) == ["uncounted", "Delivered"]
        send(sink, message(3))
        assert result(send(sink, bad)[0]) == later


def test_dead_statuses(receiver):
    receiver.answer = lambda request: int(request.target[1:])
    with opened(receiver.url + "/{kind}", dead_statuses=[422]) as sink:
        outcomes = send(sink, message(1, kind="422"), message(2, kind="413"))
    assert list(map(type, outcomes)) == [Reject, Retry]


@pytest.mark.parametrize("ordered", [False, True])
def test_an_outage_is_reported_by_every_probe(receiver, ordered):
    receiver.answer = lambda request: 502
    messages = [message(number, key="a") for number in range(3)]
    with opened(receiver.url, ordered=ordered) as sink:
        assert [result(send(sink, *messages)[0]) for _ in range(3)] == ["Defer"] * 3


@pytest.mark.parametrize("status", [401, 429, 502, 503])
def test_an_outage_costs_one_round(receiver, status):
    receiver.answer = lambda request: status
    with opened(receiver.url, in_flight=2) as sink:
        assert list(map(result, send(sink, *map(message, range(20))))) == ["Defer"] * 20
    assert len(receiver.requests) == 2


@pytest.mark.usefixtures("awaits_other_calls")
def test_a_failure_that_may_be_the_message_s_stops_no_other_request(receiver):
    receiver.answer = lambda request: 502 if request.body.startswith(b"[0,") else 204
    with opened(receiver.url, in_flight=2) as sink:
        assert list(map(result, send(sink, *map(message, range(20))))) == ["uncounted"] + ["Delivered"] * 19


def test_a_key_stops_at_its_first_failure(receiver):
    receiver.answer = lambda request: 500 if request.body.startswith(b"[2,") else 204
    with opened(receiver.url, ordered=True) as sink:
        outcomes = send(sink, *(message(number, key="a") for number in (1, 2, 3)), message(4, key="b"))
    assert (outcomes[0], outcomes[2], outcomes[3]) == (DELIVERED, AFTER_FAILURE, DELIVERED)
    assert len(receiver.requests) == 3


def test_retry_after_stops_every_worker_until_it_is_over(receiver, monkeypatch):
    receiver.answer = lambda request: (429, {"Retry-After": "600"})
    with opened(receiver.url, name="paused", in_flight=1) as sink, opened(receiver.url, name="paused") as other:
        outcomes = send(sink, message(1), message(2)) + send(other, message(3))
        assert outcomes == [Defer("HTTP 429 Too Many Requests, Retry-After 600 s", "paused")] * 3
        assert len(receiver.requests) == 1
        receiver.answer = lambda request: (500, {"Retry-After": "900"})
        replace_clock(monkeypatch, lambda: time.monotonic() + 601)
        assert send(other, message(3))[0].after == 900


@pytest.mark.parametrize("how", ["silent", "dripping"])
def test_a_request_has_one_deadline_and_a_batch_one_round_of_them(receiver, how):
    receiver.answer = receiver.hang if how == "silent" else lambda request: Raw(drip(receiver, OK + b"A: ", b"b"))
    receipts = Receipts(None)
    with opened(receiver.url, send_timeout=0.3, in_flight=2) as sink:
        outcomes = send(sink, *map(message, range(10)), receipts=receipts)
    assert outcomes == [Defer("no response within 0.3 s", sink.config.name)] * 10
    assert receipts.in_doubt == {0, 1}


def test_the_status_decides_whatever_the_body_is(receiver):
    packed = gzip.compress(bytes(20_000_000))
    answers = [
        Raw(itertools.chain([OK + b"\r\n"], itertools.repeat(bytes(65536)))),
        Raw(drip(receiver, OK + b"Transfer-Encoding: chunked\r\n\r\n", b"1\r\na\r\n")),
        Raw([OK + b"Content-Encoding: gzip\r\nContent-Length: %d\r\n\r\n" % len(packed), packed]),
        Raw([OK + b"Content-Encoding: gzip\r\nContent-Length: 7\r\n\r\nno gzip"]),
        Raw([OK + b"Content-Length: 100\r\n\r\ncut"]),
        Raw([OK + b"Content-Length: 2\r\n\r\nok, and more"]),
        Raw([b"HTTP/1.1 204 No Content\r\nContent-Length: 2\r\n\r\nok"]),
        Raw([b"HTTP/1.1 204 No Content\r\n\r\nok"]),
        Raw([b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"Content-Length: 0\r\n\r\nok"]),
        Raw([OK + b"Transfer-Encoding: chunked\r\n\r\nno chunk"]),
        Raw([OK + b"Transfer-Encoding: chunked\r\nContent-Length: 2\r\n\r\nok"]),
        Raw([OK + b"Content-Length: two\r\nNo header\r\n\r\nok"]),
        Raw([OK + b"Set-Cookie: a=" + b"b" * 20_000, b"\r\nContent-Length: 0\r\n\r\n"]),
    ]
    for answer in answers:
        receiver.answer = lambda request, answer=answer: answer
        with opened(receiver.url, send_timeout=3600) as sink:
            assert send(sink, message(1)) == [DELIVERED]


@pytest.mark.parametrize(("status", "expected"), [(413, "Reject"), (503, "Defer"), (500, "uncounted")])
def test_the_status_of_a_failure_decides_too(receiver, status, expected):
    receiver.answer = lambda request: Raw([b"HTTP/1.1 %d No\r\nContent-Length: 2\r\n\r\nno, and more" % status])
    with opened(receiver.url) as sink:
        (outcome,) = send(sink, message(1))
    assert (result(outcome), str(status) in outcome.reason) == (expected, True)


@pytest.mark.parametrize(("head", "repeated"), [(b"204 No Content", 0), (b"200 OK", 1)])
def test_stray_bytes_that_come_late_spoil_at_most_one_response(head, repeated):
    """They come only when the next request has arrived on the connection."""
    body = b"" if repeated == 0 else b"ok"
    requests = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        stray = b""

        def do_POST(self):
            requests.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.wfile.write(self.stray + b"HTTP/1.1 " + head + b"\r\nContent-Length: 2\r\n\r\n" + body)
            self.stray = b"more"

    server = ThreadingHTTPServer((LOCALHOST, 0), Handler)
    with serving(server, "stray bytes", None) as port, opened(f"http://{LOCALHOST}:{port}") as sink:
        for number in range(10):
            assert send(sink, message(number)) == [DELIVERED] or send(sink, message(number)) == [DELIVERED]
    assert 10 <= len(requests) <= 10 + repeated


def test_no_reason_or_log_quotes_a_response_a_url_or_a_secret(receiver, caplog):
    caplog.set_level("DEBUG")
    answers = [
        Raw([b"hidden\r\n\r\n"]),
        Raw([OK + b"Hidden: hidden\r\n"]),
        Raw(itertools.chain([OK], itertools.repeat(b"A: hidden\r\n" * 100))),
        Raw([b"HTTP/1.1 500 hidden\r\nSet-Cookie: hid den;;\r\nContent-Length: 6\r\n\r\nhidden"]),
        (302, {"Location": "/hidden"}),
    ]
    outcomes = []
    for answer, port in [*zip(answers, itertools.repeat(receiver.port)), (204, free_port())]:
        receiver.answer = lambda request, answer=answer: answer
        with opened(f"http://me:hidden@{LOCALHOST}:{port}/hidden?hidden", send_timeout=3600) as sink:
            outcomes += send(sink, message(1, payload=b'"hidden"'))
    assert list(map(result, outcomes)) == ["Defer"] * 3 + ["uncounted", "Defer", "Defer"]
    assert outcomes[-1].reason == "no connection: Connection refused"
    assert "HTTP 500" in caplog.text
    assert "hidden" not in f"{outcomes} {caplog.text}".lower()


def test_a_connection_that_the_server_closed_between_batches_is_not_used(receiver):
    threads = []

    def answer(request):
        threads.append(threading.current_thread())
        return Raw([OK + b"Content-Length: 0\r\n\r\n"])

    receiver.answer = answer
    with opened(receiver.url) as sink:
        for number in range(5):
            assert send(sink, message(number)) == [DELIVERED]
            threads[-1].join()


def test_410_disables_an_endpoint_for_a_while_if_that_is_asked_for(receiver, monkeypatch):
    receiver.answer = lambda request: 410 if request.target.startswith("/old") else 204
    keys = {"name": "disabled", "gone": "disable", "in_flight": 1}
    with opened(f"{receiver.url}/old", **keys) as sink:
        outcomes = send(sink, message(1), message(2)) + send(sink, message(3))
    assert ([result(one) for one in outcomes], len(receiver.requests)) == (["Reject"] * 3, 1)
    with opened(f"{receiver.url}/new", **keys) as sink:
        assert send(sink, message(4)) == [DELIVERED]
    monkeypatch.setattr(endpoint_state, "DISABLED_S", 0.0)
    with opened(f"{receiver.url}/older", **keys) as sink:
        assert result(*send(sink, message(5))) == "Reject"
        receiver.answer = lambda request: 204
        assert send(sink, message(6)) == [DELIVERED]


def test_410_for_a_path_that_messages_choose_concerns_one_message(receiver):
    receiver.answer = lambda request: 410 if request.target == "/a" else 204
    with opened(receiver.url + "/{key}", gone="disable", in_flight=1) as sink:
        assert [result(one) for one in send(sink, message(1, key="a"), message(2, key="b"))] == ["Reject", "Delivered"]


@pytest.mark.parametrize("size", [2**20, 40 * 2**20])
@pytest.mark.parametrize(("status", "expected"), [(413, "Reject"), (None, "Defer")])
def test_a_server_that_leaves_a_large_body_unread_does_not_spoil_the_next_request(size, status, expected):
    ended = threading.Event()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            if (length := int(self.headers["Content-Length"])) < size:
                self.rfile.read(length)
                self.wfile.write(b"HTTP/1.1 414 Mine\r\nContent-Length: 0\r\n\r\n")
                return
            if status:
                self.wfile.write(b"HTTP/1.1 %d Early\r\nContent-Length: 0\r\n\r\n" % status)
            ended.wait()
            self.close_connection = True

    server = ThreadingHTTPServer((LOCALHOST, 0), Handler)
    with (
        serving(server, "early answers", None) as port,
        opened(f"http://{LOCALHOST}:{port}", send_timeout=60 if status else 2) as sink,
    ):
        try:
            (first,) = send(sink, message(1, payload=None, body=bytes(size)))
            (second,) = send(sink, message(2))
            wait_until(lambda: sum(one.raddr[1:] == (port,) for one in psutil.Process().net_connections()) <= 1)
        finally:
            ended.set()
    assert (result(first), "414" in second.reason) == (expected, True)


@pytest.mark.parametrize("size", [2**20, 40 * 2**20])
def test_a_server_that_accepts_before_it_reads_gets_the_whole_body(size):
    read = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            self.wfile.write(OK + b"Content-Length: 0\r\n\r\n")
            read.append(len(self.rfile.read(int(self.headers["Content-Length"]))))

    with serving(ThreadingHTTPServer((LOCALHOST, 0), Handler), "early answers", None) as port:
        with opened(f"http://{LOCALHOST}:{port}", send_timeout=60) as sink:
            assert send(sink, message(1, payload=None, body=bytes(size))) == [DELIVERED]
        wait_until(lambda: read)
    assert read == [size]


def test_a_connection_is_not_used_again_after_a_switch_of_the_protocol():
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        answer = b"HTTP/1.1 101 Switching\r\n\r\n"

        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.wfile.write(self.answer)
            self.answer = OK + b"Content-Length: 0\r\n\r\n"

    with serving(ThreadingHTTPServer((LOCALHOST, 0), Handler), "switch", None) as port:
        with opened(f"http://{LOCALHOST}:{port}") as sink:
            assert [result(send(sink, message(number))[0]) for number in range(3)] == ["Defer"] * 3


@pytest.mark.parametrize("answer", [OK + b"No header\r\n\r\n", b"HTTP/1.1 413 No\r\nNo header\r\n\r\n"])
def test_a_proxy_s_malformed_answer_is_not_the_endpoint_s(receiver, answer):
    receiver.answer = lambda request: Raw([answer])
    with opened(f"https://{LOCALHOST}:{free_port()}", proxy=receiver.url) as sink:
        assert result(send(sink, message(1))[0]) == "Defer"
    assert receiver.requests[0].headers["User-Agent"] == "outbox-relay"


def test_a_broken_tls_record_is_named(tmp_path):
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            os.write(self.connection.fileno(), b"\x17\x03\x03\x00\x20" + bytes(32))

    files = certificate(tmp_path)
    with serving(ThreadingHTTPServer((LOCALHOST, 0), Handler), "bad record", files) as port:
        with opened(f"https://{LOCALHOST}:{port}", ca_file=str(files[0])) as sink:
            assert "TLS failed" in send(sink, message(1))[0].reason


@pytest.mark.parametrize(("interim", "expected"), [(100, "Reject"), (103, "Reject"), (101, "Defer")])
def test_an_interim_response_is_skipped_unless_it_switches_the_protocol(receiver, interim, expected):
    first = b"HTTP/1.1 %d Wait\r\n\r\n" % interim
    receiver.answer = lambda request: Raw([first, b"HTTP/1.1 413 No\r\nContent-Length: 0\r\n\r\n"])
    with opened(receiver.url) as sink:
        assert result(send(sink, message(1))[0]) == expected
