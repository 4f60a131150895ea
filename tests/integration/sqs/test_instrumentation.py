"""The ways in which tracers and other tools attach to boto3: each sees every send."""

import threading
from contextvars import ContextVar

import boto3
import pytest
from botocore import handlers
from botocore.client import BaseClient
from botocore.loaders import JSONFileLoader

from sinks.base import DELIVERED
from sinks.testing import message
from tests.harness.sqs_sinks import once, opened, send, unavailable
from tests.harness.timeouts import send_timeout
from tests.servers.base import wait_until
from tests.servers.sqs_answers import Fault

MESSAGES = [message(number) for number in range(25)]


@pytest.fixture(autouse=True)
def _no_default_session(monkeypatch, tmp_path):
    monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


def default_hooks():
    boto3.setup_default_session(aws_access_key_id="OTHER", aws_secret_access_key="s", region_name="us-west-1")
    return boto3.DEFAULT_SESSION.events


def test_wrapper_of_every_api_call_sees_the_sends_in_the_callers_context(sqs_stub, monkeypatch):
    span = ContextVar("span", default=None)
    seen = []
    original = BaseClient._make_api_call

    def traced(client, operation, parameters):
        seen.append((operation, span.get()))
        return original(client, operation, parameters)

    monkeypatch.setattr(BaseClient, "_make_api_call", traced)
    span.set("batch")
    with opened(sqs_stub.client) as sink:
        assert send(sink, MESSAGES) == [DELIVERED] * 25
    assert seen == [("GetQueueUrl", "batch"), ("GetQueueAttributes", "batch"), *[("SendMessageBatch", "batch")] * 3]


@pytest.mark.parametrize("default_session", [False, True])
@pytest.mark.parametrize("event", ["before-call", "before-send", "after-call"])
def test_built_in_handler_sees_each_send_once(sqs_stub, monkeypatch, event, default_session):
    seen = []
    added = (f"{event}.sqs.SendMessageBatch", lambda **_: seen.append(event))
    monkeypatch.setattr(handlers, "BUILTIN_HANDLERS", [*handlers.BUILTIN_HANDLERS, added])
    if default_session:
        default_hooks()
    with opened(sqs_stub.client) as sink:
        assert send(sink, MESSAGES) == [DELIVERED] * 25
    assert len(seen) == len(sqs_stub.sends()) == 3


def test_hook_of_the_default_session_changes_each_send_also_after_new_credentials(sqs_stub):
    default_hooks().register("before-sign.sqs", lambda request, **_: request.headers.add_header("X-Team", "shop"))
    sqs_stub.on_send = once(Fault("ExpiredToken", 403))
    with opened(sqs_stub.client, in_flight=1) as sink:
        assert DELIVERED not in send(sink, MESSAGES)
        assert send(sink, MESSAGES) == [DELIVERED] * 25
    assert [call.headers.get("X-Team") for call in sqs_stub.sends()] == ["shop"] * 4


@pytest.mark.parametrize("event", ["before-parameter-build", "before-parameter-build.sqs.SendMessageBatch"])
def test_entries_that_a_hook_changes_are_sent_whole(sqs_stub, event):
    def add_trace(params, **_):
        for entry in params.get("Entries", ()):
            entry["MessageAttributes"]["trace"] = {"DataType": "Binary", "BinaryValue": b"\xff\x00"}

    default_hooks().register_last(event, add_trace)
    messages = [*MESSAGES[:3], message(3, payload='"Zoë \U0001f600"'.encode(), headers={"é": 1})]
    for client in (sqs_stub.client, sqs_stub.client | {"config": {"parameter_validation": True}}):
        with opened(client) as sink:
            assert send(sink, messages) == [DELIVERED] * 4
    unchecked, validated = (call.entries for call in sqs_stub.sends())
    assert unchecked == validated
    assert [(one["MessageBody"].encode(), one["MessageAttributes"]["trace"]["BinaryValue"]) for one in unchecked] == [
        (one.payload, "/wA=") for one in messages
    ]


def test_default_session_gives_only_its_hooks_and_gets_none(sqs_stub, monkeypatch):
    default_hooks()
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "OURS")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "s")
    monkeypatch.setenv("AWS_DEFAULT_REGION", "eu-west-2")
    with opened({"endpoint_url": sqs_stub.url}) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    signature = sqs_stub.sends()[0].headers["Authorization"]
    assert "Credential=OURS/" in signature
    assert "/eu-west-2/" in signature
    # The closed sink refuses its own calls, not those of the application.
    theirs = boto3.client("sqs", endpoint_url=sqs_stub.url)
    answer = theirs.send_message_batch(QueueUrl=sqs_stub.queue_url("q"), Entries=[{"Id": "0", "MessageBody": "x"}])
    theirs.close()
    assert len(answer["Successful"]) == 1


def test_further_sinks_read_no_service_model_again(sqs_stub, monkeypatch):
    with opened(sqs_stub.client) as sink:
        assert send(sink, [message(1)]) == [DELIVERED]
    read, load = [], JSONFileLoader.load_file
    monkeypatch.setattr(JSONFileLoader, "load_file", lambda loader, path: read.append(path) or load(loader, path))
    with opened(sqs_stub.client) as sink:
        assert send(sink, [message(2)]) == [DELIVERED]
    assert read == []
    boto3.client("sqs", **sqs_stub.client).close()
    assert read, "a session with a loader of its own reads them"


def test_call_that_a_hook_delays_beyond_its_batch_is_not_sent(sqs_stub):
    go_on = threading.Event()
    ended = []

    def delay(**_):
        go_on.wait(60)

    hooks = default_hooks()
    hooks.register("before-send.sqs", delay)
    hooks.register("after-call.sqs", lambda **_: ended.append("answered"))
    hooks.register("after-call-error.sqs", lambda **_: ended.append("stopped"))
    with opened(sqs_stub.client, queue=sqs_stub.queue_url("orders"), size_limit=4096) as sink:
        with send_timeout(sink, 1.0):
            assert unavailable(sink, [message(1)]).unknown is True
        go_on.set()
        wait_until(lambda: ended)
    assert (ended, sqs_stub.calls) == (["stopped"], [])
