"""What a receiver gets, whatever a writer writes."""

import base64
import os
import socket
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from select import select
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http
from cloudevents.core.formats.json import JSONFormat
from standardwebhooks import Webhook, WebhookVerificationError

from sinks.base import DELIVERED, Defer, Reject
from sinks.doctor import Backlog
from sinks.testing import message
from tests.harness.http_sinks import opened, send
from tests.servers.base import LOCALHOST, free_port
from tests.servers.certificates import certificate
from tests.servers.fast_receiver import SECRET
from tests.servers.nginx import run_nginx
from tests.servers.serving import serving
from tests.servers.webhooks import run_receiver

OTHER = "whsec_" + base64.b64encode(b"another key of the tests").decode()


def test_each_secret_signs_and_no_other(receiver):
    for secrets in (f"{SECRET}\n{OTHER}\n", [SECRET]):
        with opened(receiver.url, signing_secrets=secrets) as sink:
            send(sink, message(1))
    both, one = receiver.accepted
    for secret in (SECRET, OTHER):
        assert Webhook(secret).verify(both.body, dict(both.headers)) == [1, "payload"]
    with pytest.raises(WebhookVerificationError):
        Webhook(OTHER).verify(one.body, dict(one.headers))


def test_a_large_body_arrives_whole_with_the_headers_of_a_small_one(receiver):
    bodies = [b"small", os.urandom(3 * 2**20)]
    with opened(receiver.url) as sink:
        for body in bodies:
            assert send(sink, message(1, payload=None, body=body)) == [DELIVERED]
    small, large = receiver.accepted
    assert [small.body, large.body] == bodies
    assert sorted(large.headers) == sorted(small.headers)


def test_a_replay_has_an_id_of_its_own(receiver):
    first = message(1)
    with opened(receiver.url) as sink:
        for one in (first, first._replace(attempts=2), first._replace(headers={"relay.replay": 7})):
            send(sink, one)
    for name in ("Idempotency-Key", "webhook-id"):
        ids = [request.headers[name] for request in receiver.accepted]
        assert ids == [str(first.message_id)] * 2 + [f"{first.message_id}_7"]


def test_a_quoted_idempotency_key_leaves_the_signed_id_as_it_is(receiver):
    one = message(1)
    with opened(receiver.url, idempotency_key="quoted", signing_secrets=SECRET) as sink:
        send(sink, one)
    ((_, headers, body),) = receiver.accepted
    assert (headers["Idempotency-Key"], headers["webhook-id"]) == (f'"{one.message_id}"', str(one.message_id))
    assert Webhook(SECRET).verify(body, dict(headers)) == [1, "payload"]


@pytest.mark.parametrize("envelope", ["raw", "cloudevents"])
@pytest.mark.system
def test_every_header_passes_nginx_by_default(receiver, envelope):
    one = message(1, headers={"tenant_id": "a", "relay.replay": 1, "zoë": "c", "x-y": "d"})
    with run_nginx(f"location / {{ proxy_pass {receiver.url}; }}") as port:
        for keys in ({"header_names": "verbatim"}, {}):
            with opened(f"http://{LOCALHOST}:{port}", envelope=envelope, **keys) as sink:
                assert send(sink, one) == [DELIVERED]
    prefix = "outbox-header-"
    assert [
        {name.removeprefix(prefix): value for name, value in request.headers.items() if name.startswith(prefix)}
        for request in receiver.accepted
    ] == [{"x-y": "d"}, {"tenant-id": "a", "relay-replay": "1", "zo-c3-ab": "c", "x-y": "d"}]


def test_headers_that_get_one_name_lose_no_value_and_repeat_none(receiver):
    one = message(1, headers={"a-b": "1", "a_b": "1", "x-y": "2", "x.y": "3, 2", "x_y": "2"})
    with opened(receiver.url, headers={"X_Own": "{kind}"}) as sink:
        assert send(sink, one) == [DELIVERED]
    got = receiver.accepted[0].headers
    assert (got["outbox-header-a-b"], got["outbox-header-x-y"], got["X_Own"]) == ("1", "2, 3,%202", one.kind)


def test_a_writer_s_text_stays_one_segment_and_one_parameter(receiver):
    texts = ["a/b", "%2e%2e", "a?b=c&d", "a#b", "//b.example", "@b.example", "a\r\nB: c", "zoë 😀+", "...", "a\\b"]
    with opened(receiver.url + "/for all/{key}/end?v=1&key={key}", in_flight=1) as sink:
        assert send(sink, *(message(1, key=text) for text in texts)) == [DELIVERED] * len(texts)
    for text, request in zip(texts, receiver.accepted, strict=True):
        url = urlsplit(request.target)
        assert [unquote(segment) for segment in url.path.split("/")] == ["", "for all", text, "end"]
        assert parse_qsl(url.query) == [("v", "1"), ("key", text)]
        assert request.headers["Host"] == f"{LOCALHOST}:{receiver.port}"


def test_what_would_lead_to_another_path_is_not_sent(receiver):
    keys = ["..", ".", "", "a/../../admin", "..\\admin", "..;", "x" * 8000, None]
    with opened(receiver.url + "/users/{key}/events") as sink:
        outcomes = send(sink, *(message(1, key=key) for key in keys), message(2, key="a", headers={"b": "c" * 40_000}))
    assert {type(outcome) for outcome in outcomes} == {Reject}
    assert receiver.requests == []


@pytest.mark.parametrize("envelope", ["raw", "cloudevents", "cloudevents-structured"])
def test_a_writer_sets_no_header_that_has_a_meaning(receiver, envelope):
    names = ["Host", "Authorization", "webhook-id", "Idempotency-Key", "Content-Length", "ce-id", "X-Forwarded-For"]
    lines = "a\r\nEvil: 1"
    headers = {
        **dict.fromkeys(names, "evil"), lines: "b", "Text": lines, "tracestate": lines, "traceparent": "00-1-2-01",
        "content-type": "application/json\r\n; a=b", "relay.shadow": "marked",
    }  # fmt: skip
    keys = {"headers": {"X-Text": "is {header.Text}"}, "secret_headers": {"Authorization": "Bearer {ours}"}}
    with opened(receiver.url, envelope=envelope, **keys) as sink:
        assert send(sink, message(1, key=lines, headers=headers)) == [DELIVERED]
    got = receiver.accepted[0].headers
    assert {name for name, value in got.items() if "evil" in value} == {f"outbox-header-{n.lower()}" for n in names}
    assert "Evil" not in got
    assert got.get_all("Authorization") == ["Bearer {ours}"]
    assert (unquote(got["outbox-header-text"]), unquote(got["X-Text"])) == (lines, f"is {lines}")
    assert (got["traceparent"], got["outbox-shadow"]) == ("00-1-2-01", "marked")


@pytest.mark.parametrize("envelope", ["cloudevents", "cloudevents-structured"])
def test_the_cloudevents_library_reads_it(receiver, envelope):
    one = message(1, key='zoë "1" 5%', payload=b'{"a": 1}', headers={"tenant": "a b"})
    with opened(receiver.url, envelope=envelope, source="/shop", signing_secrets=SECRET) as sink:
        send(sink, one)
    _, headers, body = receiver.accepted[0]
    Webhook(SECRET).verify(body, dict(headers))
    event = from_http(HTTPMessage(dict(headers), body), JSONFormat())
    assert (event.get_id(), event.get_type(), event.get_source()) == (str(one.message_id), one.kind, "/shop")
    assert (event.get_extension("partitionkey"), event.get_extension("tenant")) == (one.key, "a b")
    assert event.get_data() == {"a": 1}


def test_an_endpoint_gets_only_its_own_messages_and_credentials(receiver):
    receiver.answer = lambda request: (204, {"Set-Cookie": "a=b"})
    url = f"localhost:{receiver.port}"
    endpoints = {"a": {"url": f"http://me:p%40ss@{url}/a"}, "b": {"url": f"http://{url}/b", "signing_secrets": SECRET}}
    with opened(endpoints=endpoints, headers={"X-All": "1"}) as sink:
        outcomes = [send(sink, message(1, headers={"endpoint": name}))[0] for name in ("a", "b", "c", "http://c", None)]
    assert outcomes[:3] == [DELIVERED, DELIVERED, Defer("no endpoint of this name is configured", "c")]
    assert {type(outcome) for outcome in outcomes[3:]} == {Reject}
    names = ("X-All", "Authorization", "Cookie")
    assert [
        (got.target, *map(got.headers.get, names), "webhook-signature" in got.headers) for got in receiver.requests
    ] == [
        ("/a", "1", "Basic bWU6cEBzcw==", None, False),
        ("/b", "1", None, None, True),
    ]


def test_only_the_configured_proxy_is_used(receiver, monkeypatch):
    with run_receiver() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", "")
        for keys in ({}, {"proxy": proxy.url.replace("//", "//me:pw@")}):
            with opened(receiver.url + "/hook", **keys) as sink:
                assert send(sink, message(1)) + send(sink, message(2)) == [DELIVERED] * 2
    assert [(one.target, one.headers["Proxy-Authorization"]) for one in receiver.requests + proxy.requests] == [
        *[("/hook", None)] * 2,
        *[(receiver.url + "/hook", "Basic bWU6cHc=")] * 2,
    ]


def test_the_certificate_file_is_for_the_proxy_too(tmp_path):
    files = certificate(tmp_path)
    with run_receiver(files) as proxy, opened(f"http://{LOCALHOST}:1", proxy=proxy.url, ca_file=str(files[0])) as sink:
        assert send(sink, message(1)) == [DELIVERED]


def test_a_proxy_s_password_that_cannot_be_sent_is_refused_at_once():
    with pytest.raises(ValueError, match="Latin-1"):
        opened(f"http://{LOCALHOST}:1", proxy=f"http://me:%E2%82%AC@{LOCALHOST}:1")


def test_a_tunnel_s_credentials_reach_only_the_proxy(tmp_path):
    files, tunnels = certificate(tmp_path), []

    class Proxy(BaseHTTPRequestHandler):
        def do_CONNECT(self):
            tunnels.append((self.path, self.headers["Proxy-Authorization"]))
            with socket.create_connection((LOCALHOST, receiver.port)) as server:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                other = {server: self.connection, self.connection: server}
                while data := (ready := select(list(other), [], [])[0][0]).recv(65536):
                    other[ready].sendall(data)

    with run_receiver(files) as receiver, serving(ThreadingHTTPServer((LOCALHOST, 0), Proxy), "proxy", None) as port:
        keys = {"proxy": f"http://me:pw@{LOCALHOST}:{port}", "ca_file": str(files[0]), "in_flight": 1}
        with opened(receiver.url + "/hook", **keys) as sink:
            assert send(sink, message(1), message(2)) == [DELIVERED] * 2
    assert set(tunnels) == {(f"{LOCALHOST}:{receiver.port}", "Basic bWU6cHc=")}
    assert [(one.target, one.headers["Proxy-Authorization"]) for one in receiver.accepted] == [("/hook", None)] * 2


def test_the_usual_headers_stand_once_and_an_operator_may_replace_some(receiver):
    names = ("Host", "User-Agent", "Accept", "Accept-Encoding", "Content-Type", "Content-Length")
    for headers in ({}, {"user-agent": "shop", "ACCEPT": "text/plain"}):
        with opened(receiver.url, headers=headers) as sink:
            send(sink, message(1, payload=None, body=b"" if headers else b"abc"))
    host, binary = receiver.url.removeprefix("http://"), "application/octet-stream"
    assert [[", ".join(one.headers.get_all(name)) for name in names] for one in receiver.accepted] == [
        [host, "outbox-relay", "*/*", "identity", binary, "3"],
        [host, "shop", "text/plain", "identity", binary, "0"],
    ]


def test_a_certificate_must_be_trusted_and_its_file_is_read_again(tmp_path):
    (tmp_path / "other").mkdir()
    served, (trusted, _) = certificate(tmp_path), certificate(tmp_path / "other")
    with run_receiver(served) as receiver, opened(receiver.url, ca_file=str(trusted), signing_secrets=SECRET) as sink:
        (outcome,) = send(sink, message(1))
        assert isinstance(outcome, Defer)
        assert "certificate is not trusted" in outcome.reason
        (finding,) = sink.examine(Backlog(), 20)
        assert "certificate is not trusted" in finding.what
        trusted.write_bytes(served[0].read_bytes())
        os.utime(trusted, (1, 1))
        assert send(sink, message(1)) == [DELIVERED]
        assert list(sink.examine(Backlog(), 20)) == []


def test_a_client_certificate(tmp_path):
    files = certificate(tmp_path)
    cert, key = map(str, files)
    with run_receiver(files, client=files[0]) as receiver:
        for keys, expected in (({}, Defer), ({"cert_file": cert, "key_file": key}, type(DELIVERED))):
            with opened(receiver.url, ca_file=cert, **keys) as sink:
                assert isinstance(send(sink, message(1))[0], expected)


def test_the_doctor_connects_and_sends_nothing(receiver):
    endpoints = {
        "good": {"url": receiver.url, "signing_secrets": SECRET},
        "bare": {"url": receiver.url},
        "down": {"url": f"http://me:hidden@{LOCALHOST}:{free_port()}/hidden"},
    }
    with opened(endpoints=endpoints) as sink:
        findings = list(sink.examine(Backlog(destinations=("good", "new")), 20))
    found = [(finding.kind.code, finding.what.split('"')[1]) for finding in findings]
    assert found == [("http_endpoint_unknown", "new"), ("http_anonymous", "bare"), ("http_unreachable", "down")]
    assert "hidden" not in str(findings)
    # With a proxy the doctor connects to nothing, so this host is never looked up.
    with opened("http://hooks.invalid", proxy=receiver.url, signing_secrets=SECRET) as sink:
        assert [finding.kind.code for finding in sink.examine(Backlog(), 20)] == ["http_unencrypted", "not_checked"]
    assert receiver.requests == []
