"""`aws_iam_region`, against a real broker that checks the signature and age of the token of every login."""

from __future__ import annotations

import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

import pytest

from sinks.base import DELIVERED, SinkUnavailable
from sinks.doctor import Backlog
from sinks.kafka import msk_iam
from sinks.testing import batch, message
from tests.harness.kafka_sinks import deliver_all, make, opened
from tests.servers import aws_iam
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.kafka import new_name
from tests.servers.serving import serving


@pytest.fixture(scope="module")
def broker():
    iam = aws_iam.Iam()
    with aws_iam.msk(iam) as cluster:
        yield iam, cluster


@pytest.fixture
def use_key(monkeypatch, tmp_path):
    def use(key):
        for name, value in aws_iam.environment(tmp_path, key).items():
            monkeypatch.setenv(name, value)

    use("FIRSTKEY")
    return use


@pytest.fixture
def iam(broker, use_key):
    iam = broker[0]
    iam.lifetime_s, iam.accepted, iam.refused = 900, [], []
    return iam


@pytest.fixture
def cluster(broker):
    return broker[1]


def client(port):
    return {"bootstrap.servers": f"{LOCALHOST}:{port}", "security.protocol": "SASL_PLAINTEXT"}


def test_producer_logs_in_with_a_signed_token(iam, cluster):
    topic = cluster.new_topic()
    with opened(client(cluster.brokers[0].sasl_port), topic, aws_iam_region=aws_iam.REGION, timeout=60) as sink:
        assert sink.send(batch([message(1)])) == [DELIVERED]
    assert iam.accepted[0]["X-Amz-Credential"].startswith("FIRSTKEY/")


@pytest.mark.long
@pytest.mark.parametrize("exactly_once", [False, True])
def test_every_kind_of_client_logs_in(iam, cluster, exactly_once):
    topic = cluster.new_topic()
    keys = {"aws_iam_region": aws_iam.REGION, "exactly_once": exactly_once, "claims_topic": new_name(), "timeout": 60}
    with opened(client(cluster.brokers[0].sasl_port), topic, **keys) as sink:
        assert sink.send(batch([message(1)], token=sink.new_token())) == [DELIVERED]
        assert sink.ask()
        assert len(list(sink.read_back(topic, 0))) == 1
        assert "kafka_one_copy" in {one.kind.code for one in sink.examine(Backlog(destinations=(topic,)), 60)}
    assert len(iam.accepted) >= 4
    assert iam.refused == []


@pytest.mark.long
def test_token_for_another_region_is_an_outage(iam, cluster):
    with pytest.raises(SinkUnavailable, match=r"(?i)authentication") as raised:
        with opened(client(cluster.brokers[0].sasl_port), aws_iam_region="us-east-1"):
            pass
    assert set(iam.refused) == {"another host"}
    assert not raised.value.unknown


def test_a_token_function_that_begins_to_fail_is_named(iam, cluster):
    tokens, outage, refusals = msk_iam.MskTokens(aws_iam.REGION), [], []

    def fetch(config):
        if outage:
            refusals.append(config)
            raise ConnectionError("no identity provider")
        return tokens(config)[0], time.time() + 2

    login = client(cluster.brokers[0].sasl_port) | {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": fetch}
    with opened(login, cluster.new_topic(), timeout=30) as sink:
        outage.append(True)
        wait_until(lambda: refusals)
        sink.close()  # The next send needs a new login.
        with pytest.raises(SinkUnavailable, match="no identity provider") as raised:
            sink.send(batch([message(1)]))
    assert "security.protocol" not in raised.value.reason


def test_missing_credentials_are_named(use_key):
    use_key(None)
    with pytest.raises(SinkUnavailable, match="no AWS credentials for aws_iam_region"):
        make({"test.mock.num.brokers": 1}, aws_iam_region=aws_iam.REGION).open()


@pytest.fixture
def session_names(use_key, monkeypatch):
    """Runs a stand-in for STS, and gives the session names with which roles were assumed there."""
    names = []

    class Sts(BaseHTTPRequestHandler):
        def do_POST(self):
            asked = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
            names.append(asked["RoleSessionName"])
            fields = {
                "AccessKeyId": "a",
                "SecretAccessKey": "b",
                "SessionToken": "c",
                "Expiration": "2100-01-01T00:00Z",
            }
            text = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
            for name in ("Credentials", f"{asked['Action']}Result", f"{asked['Action']}Response"):
                text = f"<{name}>{text}</{name}>"
            self.send_response(200)
            self.end_headers()
            self.wfile.write(text.encode())

        def log_message(self, *_):
            pass

    use_key(None)
    with serving(ThreadingHTTPServer((LOCALHOST, 0), Sts), "sts") as port:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://{LOCALHOST}:{port}")
        monkeypatch.setenv("AWS_DEFAULT_REGION", aws_iam.REGION)
        yield names


ROLE = "arn:aws:iam::123456789012:role/relay"
WEB_IDENTITY = {"AWS_ROLE_ARN": ROLE, "AWS_WEB_IDENTITY_TOKEN_FILE": "token"}
ASSUMED = (
    f"[profile keys]\naws_access_key_id = a\naws_secret_access_key = b\n"
    f"[profile relay]\nrole_arn = {ROLE}\nsource_profile = keys\n"
)


@pytest.mark.parametrize(
    ("variables", "config", "name"),
    [
        (WEB_IDENTITY, "", "outbox-relay"),
        (WEB_IDENTITY | {"AWS_ROLE_SESSION_NAME": "mine"}, "", "mine"),
        ({}, f"[default]\nrole_arn = {ROLE}\nweb_identity_token_file = token\n", "outbox-relay"),
        ({"AWS_PROFILE": "relay"}, ASSUMED, "outbox-relay"),
        ({"AWS_PROFILE": "relay"}, ASSUMED + "role_session_name = mine\n", "mine"),
    ],
    ids=["web identity", "named web identity", "web identity in a profile", "assumed role", "named assumed role"],
)
def test_a_role_keeps_its_session_name(session_names, monkeypatch, tmp_path, variables, config, name):
    """Kafka refuses a re-authentication under another principal, and MSK's principal ends with this name."""
    monkeypatch.setattr(msk_iam, "RENEW_S", 0.0)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "token").write_text("dummy-token")
    (tmp_path / "aws-config").write_text(config)
    for variable, value in variables.items():
        monkeypatch.setenv(variable, value)
    tokens = msk_iam.MskTokens(aws_iam.REGION)
    assert all(tokens("")[0] for _ in range(2))
    assert session_names == [name, name]


def test_a_misspelt_profile_is_named(use_key, monkeypatch):
    monkeypatch.setenv("AWS_PROFILE", "misspelt")
    with pytest.raises(SinkUnavailable, match="misspelt"):
        msk_iam.MskTokens(aws_iam.REGION)("")


@pytest.mark.long
def test_idle_producer_reconnects_with_a_new_token_and_new_keys(iam, cluster, use_key, monkeypatch):
    monkeypatch.setattr(msk_iam, "RENEW_S", 1.0)
    topic, (node,) = cluster.new_topic(), cluster.brokers
    with opened(client(node.sasl_port), topic, aws_iam_region=aws_iam.REGION, timeout=60) as sink:
        deliver_all(sink, [message(1)])
        producer = sink._sender._clients[False]
        use_key("SECONDKEY")
        iam.lifetime_s, expired_at = 10, time.time() + 11
        wait_until(lambda: time.time() > expired_at)
        node.stop()
        iam.accepted.clear()
        node.start()
        assert deliver_all(sink, [message(2)]) == 0
        assert sink._sender._clients[False] is producer
    assert {token["X-Amz-Credential"].partition("/")[0] for token in iam.accepted} == {"SECONDKEY"}
    assert "expired" not in iam.refused
