"""How the SQS sink reaches the service: endpoints, regions, TLS, kept connections, proxies."""

from __future__ import annotations

import re
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from pydantic import ValidationError

from sinks.base import DELIVERED, BadOption, SinkConfig, SinkUnavailable
from sinks.sqs.client import SqsClient
from sinks.sqs.options import SqsOptions
from sinks.sqs.sink import SqsSink
from sinks.testing import message
from tests.harness.sqs_sinks import opened, send, unavailable
from tests.servers.base import LOCALHOST, free_port, wait_until
from tests.servers.certificates import certificate
from tests.servers.proxy import FaultProxy
from tests.servers.sqs_answers import Cut, Fault
from tests.servers.sqs_stub import CLIENT, SqsStub, run_stub


@pytest.fixture(autouse=True)
def _bare(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_PROFILE", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_SQS"):
        monkeypatch.delenv(name, raising=False)
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


def made(queue: str = "orders", region: str | None = None, **client: Any) -> SqsClient:
    keys = {name: value for name, value in CLIENT.items() if name != "region_name"}
    options = SqsOptions.model_validate({"queue": queue, "region": region})
    return SqsClient(SinkConfig("a-sink", options, client={**keys, **client}))


def endpoint(client: SqsClient) -> str:
    """Where sends would go, without the scheme."""
    return client._sender.meta.endpoint_url.partition("://")[2].rstrip("/") + "/"


@pytest.mark.parametrize(
    ("region", "config", "where"),
    [
        ("eu-central-1", {}, "sqs.eu-central-1.amazonaws.com/"),
        ("cn-north-1", {}, "sqs.cn-north-1.amazonaws.com.cn/"),
        ("us-iso-east-1", {}, "sqs.us-iso-east-1.c2s.ic.gov/"),
        ("us-east-1", {"use_fips_endpoint": True}, "sqs-fips.us-east-1.amazonaws.com/"),
        ("us-east-1", {"use_dualstack_endpoint": True}, "sqs.us-east-1.api.aws/"),
        ("us-east-1", {"use_fips_endpoint": True, "use_dualstack_endpoint": True}, "sqs-fips.us-east-1.api.aws/"),
    ],
)
def test_region_and_config_choose_the_endpoint(region, config, where) -> None:
    client = made(region=region, config=config)
    assert endpoint(client) == where
    client.close()


@pytest.mark.parametrize(
    ("queue", "region", "where"),
    [
        ("https://sqs.eu-west-3.amazonaws.com/1/orders", "eu-west-3", "sqs.eu-west-3.amazonaws.com/"),
        ("https://sqs.eu-west-3.amazonaws.com/1/{kind}", "eu-west-3", "sqs.eu-west-3.amazonaws.com/"),
        ("https://sqs.cn-north-1.amazonaws.com.cn/1/orders", "cn-north-1", "sqs.cn-north-1.amazonaws.com.cn/"),
    ],
)
def test_queue_url_of_amazon_says_the_region(queue: str, region: str, where: str) -> None:
    client = made(queue)
    assert client.boto.meta.region_name == region
    assert endpoint(client) == where
    client.close()


def test_queue_url_of_somebody_else_says_the_endpoint(monkeypatch: pytest.MonkeyPatch) -> None:
    queue = "http://sqs.test:9324/000000000000/orders"
    for options, where in (
        ({}, "sqs.test:9324/"),
        ({"endpoint_url": "http://other:1/prefix/"}, "other:1/prefix/"),
    ):
        client = made(queue, region="x", **options)
        assert endpoint(client) == where
        client.close()
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://from-environment:2")
    client = made(queue, region="x")
    assert endpoint(client) == "from-environment:2/"
    client.close()


def test_region_of_the_sink_comes_before_that_of_the_client() -> None:
    client = made(region="eu-north-1", region_name="us-east-2")
    assert client.boto.meta.region_name == "eu-north-1"
    client.close()


def test_without_a_region_the_configuration_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.delenv("AWS_DEFAULT_REGION", raising=False)
    with pytest.raises(BadOption, match="region"):
        made_sink("orders")
    made_sink("arn:aws:sqs:eu-west-1:123456789012:orders")
    made_sink("https://vpce-0a1b2c-xyz.sqs.eu-west-1.vpce.amazonaws.com/123456789012/orders")
    made_sink("orders", region="eu-west-1")
    with pytest.raises(BadOption, match="region"):
        made_sink("http://localhost:9324/000000000000/orders")
    (tmp_path / "config").write_text("[default]\nregion = eu-west-3\n")
    made_sink("orders")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-2")
    made_sink("orders")


def test_aws_region_is_the_last_source_of_the_region(tmp_path, monkeypatch, sqs_stub):
    def region():
        with closing(made(endpoint_url=sqs_stub.url)) as client:
            return client.boto.meta.region_name

    with pytest.raises(BadOption, match="AWS_DEFAULT_REGION"):
        made_sink("orders")
    monkeypatch.setenv("AWS_REGION", "eu-west-1")
    made_sink("orders")
    assert region() == "eu-west-1"
    (tmp_path / "config").write_text("[default]\nregion = eu-west-3\n")
    assert region() == "eu-west-3"
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-2")
    assert region() == "eu-west-2"


def made_sink(queue: str, **options: str) -> None:
    SqsSink(SinkConfig("a-sink", SqsOptions.model_validate({"queue": queue, **options})))


@pytest.mark.parametrize(
    ("client", "named"),
    [({"no_such": 1}, "no_such"), ({"config": {"no_such": 1}}, "no_such"), ({"config": 7}, r"config: expected")],
)
def test_wrong_client_option_is_named(client: dict[str, Any], named: str) -> None:
    with pytest.raises(ValueError, match=named):
        SqsSink(SinkConfig("a-sink", SqsOptions.model_validate({"queue": "q"}), client=client))


def test_missing_profile_is_named() -> None:
    client = {"profile_name": "none-such"}
    sink = SqsSink(SinkConfig("a-sink", SqsOptions.model_validate({"queue": "q", "region": "x"}), client=client))
    with pytest.raises(SinkUnavailable, match="none-such"):
        sink.open()


@pytest.mark.parametrize(("text", "size"), [("256KiB", 262_144), (262_144, 262_144), ("1MiB", 2**20)])
def test_size_limit_is_a_size(text: str | int, size: int) -> None:
    assert SqsOptions.model_validate({"queue": "q", "size_limit": text}).size_limit == size


@pytest.mark.parametrize("text", ["lots", 100, -1])
def test_size_limit_that_is_no_size_is_refused(text: str | int) -> None:
    with pytest.raises(ValidationError, match="size_limit"):
        SqsOptions.model_validate({"queue": "q", "size_limit": text})


def test_botocore_neither_retries_nor_sleeps(sqs_stub: SqsStub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_RETRY_MODE", "adaptive")
    monkeypatch.setenv("AWS_MAX_ATTEMPTS", "9")
    sqs_stub.on_send = lambda call: Fault("InternalFailure", 500)
    with opened({**sqs_stub.client, "config": {"retries": {"max_attempts": 9}}}) as sink:
        unavailable(sink, [message(1)])
        for client in (sink._client.boto, sink._client._sender):
            assert client.meta.config.retries == {"total_max_attempts": 1, "mode": "standard"}
    assert len(sqs_stub.sends()) == 1


@pytest.fixture(scope="module")
def tls_files(tmp_path_factory):
    return certificate(tmp_path_factory.mktemp("tls"))


@pytest.fixture
def tls_stub(tls_files):
    with run_stub(tls=tls_files) as stub:
        yield stub


def only_sending(stub: SqsStub, **client: Any):
    """A sink that looks nothing up, so that all it reports comes from `SendMessageBatch`."""
    return opened({**CLIENT, **client}, queue=stub.queue_url("orders"), size_limit=4096)


@pytest.mark.parametrize("place", ["verify", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "profile"])
def test_certificate_is_trusted_wherever_boto3_finds_it(tls_stub, tls_files, tmp_path, monkeypatch, place) -> None:
    bundle = str(tls_files[0])
    if place == "profile":
        (tmp_path / "config").write_text(f"[default]\nca_bundle = {bundle}\n")
    elif place != "verify":
        monkeypatch.setenv(place, bundle)
    with only_sending(tls_stub, verify=bundle if place == "verify" else None) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    assert len(tls_stub.sent) == 1


@pytest.mark.filterwarnings("ignore:Unverified HTTPS request")
def test_verification_can_be_turned_off(tls_stub) -> None:
    with only_sending(tls_stub, verify=False) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]


def test_untrusted_certificate_is_named_and_nothing_was_sent(tls_stub) -> None:
    with only_sending(tls_stub) as sink:
        error = unavailable(sink, [message(1)])
    assert "certificate verify failed" in error.reason
    assert error.unknown is False
    assert tls_stub.calls == []


def test_missing_bundle_means_that_nothing_was_sent(tls_stub, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "missing.pem"))
    with only_sending(tls_stub) as sink:
        error = unavailable(sink, [message(1)])
    assert "No such file" in error.reason
    assert error.unknown is False


@pytest.mark.parametrize("half", [False, True])
def test_tls_that_breaks_after_the_request_is_unknown(tls_stub, tls_files, half) -> None:
    tls_stub.on_send = lambda call: Cut(taken=True, half=half, noise=b"this is no record of TLS")
    with only_sending(tls_stub, verify=str(tls_files[0])) as sink:
        error = unavailable(sink, [message(1)])
    assert len(tls_stub.sent) == 1
    assert "SSL" in error.reason
    assert error.unknown is True


def test_connections_are_kept(sqs_stub: SqsStub) -> None:
    with opened(sqs_stub.client, in_flight=1) as sink:
        for number in range(5):
            assert send(sink, [message(number)]) == [DELIVERED]
    assert len({call.connection for call in sqs_stub.sends()}) == 1


def test_idle_connection_is_left_alone_after_a_while(sqs_stub: SqsStub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sinks.shared.aws.client.IDLE_S", 0.0)
    with opened(sqs_stub.client, in_flight=1) as sink:
        for number in range(3):
            assert send(sink, [message(number)]) == [DELIVERED]
    assert len({call.connection for call in sqs_stub.sends()}) == 3


@pytest.mark.parametrize("reset", [True, False])
def test_idle_connection_that_the_service_closed_is_not_used(sqs_stub: SqsStub, reset: bool) -> None:
    with FaultProxy(LOCALHOST, sqs_stub.port) as proxy:
        through = {**CLIENT, "endpoint_url": f"http://{LOCALHOST}:{proxy.port}"}
        with opened(through, queue=sqs_stub.queue_url("orders"), size_limit=4096, in_flight=1) as sink:
            assert send(sink, [message(1)]) == [DELIVERED]
            proxy.cut(reset=reset)
            wait_until(lambda: proxy.connections == 0)
            assert send(sink, [message(2)]) == [DELIVERED]


def test_closing_leaves_no_connection_open(sqs_stub: SqsStub) -> None:
    with FaultProxy(LOCALHOST, sqs_stub.port) as proxy:
        through = {**CLIENT, "endpoint_url": f"http://{LOCALHOST}:{proxy.port}"}
        with opened(through, queue=sqs_stub.queue_url("orders"), size_limit=4096) as sink:
            assert send(sink, [message(number) for number in range(100)]) == [DELIVERED] * 100
            assert proxy.connections > 0
        wait_until(lambda: proxy.connections == 0)


def test_proxy_of_the_environment_is_used(sqs_stub: SqsStub, monkeypatch: pytest.MonkeyPatch) -> None:
    # The stub takes a whole URL as a path, so it can stand in for a proxy too.
    monkeypatch.setenv("http_proxy", sqs_stub.url)
    nowhere = {**CLIENT, "endpoint_url": "http://sqs.nowhere.invalid"}
    with opened(nowhere, queue="http://sqs.nowhere.invalid/1/orders", size_limit=4096) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    assert re.match(r"sqs\.nowhere\.invalid", sqs_stub.calls[0].headers["Host"])


def test_no_proxy_is_heeded(sqs_stub: SqsStub, monkeypatch: pytest.MonkeyPatch) -> None:
    with run_stub() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", LOCALHOST)
        with only_sending(sqs_stub) as sink:
            assert send(sink, [message(1)]) == [DELIVERED]
    assert (len(sqs_stub.sent), proxy.calls) == (1, [])


def test_proxy_of_the_configuration_is_used(sqs_stub: SqsStub) -> None:
    with run_stub() as proxy, only_sending(sqs_stub, config={"proxies": {"http": proxy.url}}) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    assert (len(proxy.sent), sqs_stub.calls) == (1, [])


def test_proxy_that_hangs_up_after_the_request_is_unknown(sqs_stub: SqsStub) -> None:
    with run_stub() as proxy, only_sending(sqs_stub, config={"proxies": {"http": proxy.url}}) as sink:
        proxy.on_send = lambda call: Cut(taken=True)
        assert unavailable(sink, [message(1)]).unknown is True
    assert len(proxy.sent) == 1


def test_proxy_that_refuses_the_connection_means_that_nothing_was_sent(sqs_stub: SqsStub) -> None:
    with only_sending(sqs_stub, config={"proxies": {"http": f"http://{LOCALHOST}:{free_port()}"}}) as sink:
        error = unavailable(sink, [message(1)])
    assert "proxy" in error.reason
    assert error.unknown is False


@pytest.mark.parametrize("name", ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_SQS"])
def test_endpoint_of_the_environment_gets_the_sends(sqs_stub: SqsStub, monkeypatch, name) -> None:
    with run_stub() as other:
        monkeypatch.setenv(name, other.url)
        with only_sending(sqs_stub) as sink:
            assert send(sink, [message(1)]) == [DELIVERED]
    assert (len(other.sent), sqs_stub.calls) == (1, [])


def test_user_agent_of_the_configuration_is_sent(sqs_stub: SqsStub) -> None:
    with only_sending(sqs_stub, config={"user_agent_appid": "shop", "user_agent_extra": "team/a"}) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    words = sqs_stub.sends()[0].headers["User-Agent"].split()
    assert words[0].startswith("Boto3/")
    assert {"app/shop", "team/a"} <= set(words)


def test_signature_version_4a_works(sqs_stub: SqsStub) -> None:
    """botocore has it, like the credentials of `aws login`, only with its extra `crt`."""
    with only_sending(sqs_stub, config={"signature_version": "v4a"}) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    assert sqs_stub.sends()[0].headers["Authorization"].startswith("AWS4-ECDSA-P256-SHA256 ")
