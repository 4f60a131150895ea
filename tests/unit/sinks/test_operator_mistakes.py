"""A mistake in a sink's configuration is found before a message is sent, or is an outage. It costs no attempt."""

import json
import time
from contextlib import closing
from functools import wraps

import pytest

from relay.config.load import load, load_usable
from relay.errors import ConfigError
from sinks.base import SinkConfig, SinkUnavailable, Unsendable, never
from sinks.kafka.client import Deadline, KafkaClient
from sinks.kafka.options import KafkaOptions
from sinks.kafka.records import to_record
from sinks.kafka.sink import KafkaSink
from sinks.kafka.topics import Admin
from sinks.local import handlers
from sinks.local.options import LocalOptions
from sinks.template import Template
from sinks.testing import batch, message

REDIS = 'url = "redis://127.0.0.1:1"'
KEYS = {
    "sqs": 'region = "eu-west-1"\nclient = { endpoint_url = "http://127.0.0.1:1" }',
    "kafka": 'client = { "bootstrap.servers" = "127.0.0.1:1" }',
    "sidekiq": REDIS,
    "celery": REDIS,
    "redis-stream": REDIS,
}
ENVIRONMENT = {"RELAY_DATABASE_URL": "postgresql://relay@127.0.0.1:1/app"}


@pytest.fixture(autouse=True)
def no_aws(monkeypatch):
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "dummy")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")


def configured(folder, kind, key, template, name="jobs"):
    file = folder / "relay.toml"
    registry = 'schema_registry.url = "http://127.0.0.1:1"' if key.startswith("schema") else ""
    file.write_text(f'[sinks.{name}]\ntype = "{kind}"\n{KEYS[kind]}\n{key} = {json.dumps(template)}\n{registry}')
    return file


@pytest.mark.parametrize(
    ("kind", "key", "template", "name"),
    [
        ("sqs", "queue", "my jobs/{kind}", "jobs"),
        ("sqs", "queue", "{kind}/jobs", "jobs"),
        ("sqs", "queue", "jobs.{kind}", "jobs"),
        ("sqs", "queue", "{kind}.FIFO", "jobs"),
        ("sqs", "queue", "{header.queue:my jobs}", "jobs"),
        ("sqs", "queue", "a" * 50 + "{message_id}", "jobs"),
        ("sqs", "queue", "a" * 77 + "{sink}", "jobs"),
        ("sqs", "queue", "arn:aws:sqs:eu-west-1:1234:{kind}", "jobs"),
        ("sqs", "queue", "arn:aws:sns:eu-west-1:123456789012:{kind}", "jobs"),
        ("sqs", "queue", "sqs.eu-west-1.amazonaws.com/123456789012/{kind}", "jobs"),
        ("kafka", "topic", "{header.topic:my events}", "jobs"),
        ("kafka", "topic", "{key:..}", "jobs"),
        ("kafka", "topic", "a" * 220 + "{message_id}", "jobs"),
        ("kafka", "schema_registry.subject", "{topic}-value\n", "jobs"),
        ("kafka", "schema_registry.key_subject", "{header.subject:..}", "jobs"),
        ("sidekiq", "queue", "{header.queue:low\tpriority}", "jobs"),
        ("celery", "queue", "{header.queue:unacked}", "jobs"),
        ("celery", "queue", "{sink}", "unacked"),
        ("redis-stream", "stream", "{header.to:schedule}", "jobs"),
        ("redis-stream", "stream", "{sink}:{kind}", "queue"),
    ],
)
def test_a_template_that_would_kill_messages(tmp_path, kind, key, template, name):
    file = configured(tmp_path, kind, key, template, name)
    with pytest.raises(ConfigError) as refused:
        load(file, ENVIRONMENT)
    (problem,) = refused.value.problems
    assert f"sinks.{name}.{key.partition('.')[0]}: expected" in problem
    assert load_usable(file, ENVIRONMENT).broken == {name: [problem]}


@pytest.mark.parametrize(
    "template",
    [
        "{header.queue}",
        "jobs-{kind}.fifo",
        "{header.base}/jobs",
        "http://127.0.0.1:1/{header.account}/{kind}",
        "arn:aws:sqs:eu-west-1:{header.account}:jobs",
        "arn:aws:sqs:{header.region:eu-west-1}:{header.account}:{sink}",
    ],
)
def test_a_queue_template_that_can_work(tmp_path, template):
    assert (
        load(configured(tmp_path, "sqs", "queue", template), ENVIRONMENT).sinks["jobs"].options.queue.text == template
    )


@pytest.mark.parametrize(
    ("kind", "key"), [("sqs", "queue"), ("sidekiq", "queue"), ("celery", "queue"), ("redis-stream", "stream")]
)
def test_the_error_names_the_value(tmp_path, kind, key):
    settings = load(configured(tmp_path, kind, key, "{kind}"), ENVIRONMENT).sinks["jobs"]
    bad = message(1, kind="my\x1bjob")
    with closing(settings.sink_class(settings.config)) as sink, pytest.raises(Unsendable) as refused:
        sink.destination(bad) if kind == "sqs" else sink.pusher(batch([bad]))(bad)
    assert '"{kind}" gives "my\\u001bjob"; expected ' in str(refused.value)


def test_a_long_value_is_cut():
    with pytest.raises(Unsendable, match=r'gives "t{100}"…; expected a legal topic'):
        to_record(message(1, kind="t" * 5000), Template("{kind}"), "jobs", None, None)


def identity_provider_down(_config):
    raise ConnectionError("no route to the identity provider")


@pytest.mark.parametrize(
    ("callback", "reason"),
    [
        (identity_provider_down, "oauth_cb failed: ConnectionError: no route to the identity provider"),
        (lambda: None, "oauth_cb failed: TypeError"),
        (lambda _: "s3cret", "oauth_cb: expected a tuple"),
        (lambda _: (time.time(), "s3cret"), "oauth_cb: expected a tuple"),
    ],
)
@pytest.mark.parametrize("exactly_once", [False, True])
def test_a_failing_token_callback_is_an_outage_with_its_cause(callback, reason, exactly_once):
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": callback}
    config = SinkConfig(
        "jobs", KafkaOptions(exactly_once=exactly_once), client={"bootstrap.servers": "127.0.0.1:1"} | login
    )
    with closing(KafkaSink(config)) as sink:
        for call in (sink.open, sink.ask):
            with pytest.raises(SinkUnavailable) as outage:
                call()
            assert outage.value.reason.startswith(reason)
            assert "s3cret" not in outage.value.reason


@pytest.mark.parametrize("connect", [KafkaClient, lambda options: Admin(options).wait(Deadline(1, never))])
def test_a_certificate_that_has_gone_is_an_outage(tmp_path, connect):
    tls = {"security.protocol": "SSL", "ssl.ca.location": str(tmp_path / "gone.pem")}
    with pytest.raises(SinkUnavailable, match=r"ssl\.ca\.location"):
        connect(tls | {"queue.buffering.max.kbytes": 1024})


def takes_two(order, customer):
    pass


@wraps(takes_two)
def decorated(message):
    takes_two(message, None)


def test_a_handler_that_cannot_take_a_message():
    with pytest.raises(handlers.NotImportable, match="takes the message: missing a required argument: 'customer'"):
        handlers.load(LocalOptions(handlers={"*": f"{__name__}:takes_two"}))
    with pytest.raises(handlers.NotImportable, match="takes the error and the message"):
        handlers.load(LocalOptions(handlers={"*": "builtins:repr"}, on_error=f"{__name__}:decorated"))
    assert handlers.load(LocalOptions(handlers={"*": f"{__name__}:decorated"}, on_error=f"{__name__}:takes_two"))
