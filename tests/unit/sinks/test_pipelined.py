"""What the sinks for RabbitMQ and NATS decide without a server."""

from __future__ import annotations

import json

import pytest

from relay.config.load import load
from relay.config.masking import mask_url
from relay.errors import ConfigError
from sinks.base import DELIVERED, Defer, SinkConfig, Unsendable, read_headers
from sinks.key_order import BatchOutcomes
from sinks.nats.errors import IN_PROCESS, read_acknowledgement
from sinks.nats.sink import NatsSink
from sinks.nats.subjects import matches
from sinks.rabbitmq.sink import RabbitMqSink
from sinks.shared.pipelined.options import Address
from sinks.testing.messages import message

RABBITMQ = {"type": "rabbitmq", "url": "amqp://relay:s3cret@127.0.0.1"}
NATS = {"type": "nats", "url": "nats://s3cret@127.0.0.1", "subject": "orders.{kind}"}


def make(sink_class, **keys):
    keys = (NATS if sink_class is NatsSink else RABBITMQ) | keys
    del keys["type"]
    return sink_class(SinkConfig("main", sink_class.Options(**keys)))


def test_a_wave_has_one_message_of_a_key_and_none_behind_a_failure():
    messages = [message(number, key=key) for number, key in enumerate(["a", "b", "a", None, "b", "a", None])]
    assert list(BatchOutcomes(messages, ordered=False).waves()) == [list(range(7))]
    outcomes, seen = BatchOutcomes(messages, ordered=True), []
    for wave in outcomes.waves():
        seen.append(wave)
        for position in wave:
            outcomes[position] = Defer("full") if position == 2 else DELIVERED
    assert seen == [[0, 1, 3, 6], [2, 4]]


@pytest.mark.parametrize(
    ("url", "addresses", "login", "virtual_host"),
    [
        ("amqp://a", [("a", 5672)], (None, None), "/"),
        (" AMQPS://u:p%40@A/ ", [("a", 5671)], ("u", "p@"), "/"),
        ("amqp://u:p@ss,@a:1, [::1]/%2F", [("a", 1), ("::1", 5672)], ("u", "p@ss,"), "/"),
        ("amqp://u:p@a//", [("a", 5672)], ("u", "p"), "/"),
        ("amqp://u:p@a/shop;amqp://u:p@b/shop", [("a", 5672), ("b", 5672)], ("u", "p"), "shop"),
    ],
)
def test_urls_as_other_clients_write_them(url, addresses, login, virtual_host):
    options = RabbitMqSink.Options(url=url)
    location = options.location
    assert (location.user, location.password, options.virtual_host) == (*login, virtual_host)
    assert location.addresses == tuple(Address(*address) for address in addresses)


@pytest.mark.parametrize(
    ("sink", "key", "value"),
    [
        (RABBITMQ, "url", "amqp://relay:s3cret/x@host"),
        (RABBITMQ, "url", "amqp://relay:s3cret@host?heartbeat=5"),
        (RABBITMQ, "url", "amqp://relay:s3cret@host:port"),
        (RABBITMQ, "url", "amqp://relay@host"),
        (RABBITMQ, "url", "amqp://a/one,amqp://b/two"),
        (RABBITMQ, "url", "redis://:s3cret@host"),
        (RABBITMQ, "exchange", "{kind"),
        (RABBITMQ, "routing_key", "x" * 255 + "{kind}"),
        (RABBITMQ, "routing_key", "amq.{kind}"),
        (RABBITMQ, "routing_key", "{key:}"),
        (RABBITMQ, "json_types", ["money"]),
        (RABBITMQ, "ca_file", "/etc/hostname"),
        (RABBITMQ | {"url": "amqps://host"}, "ca_file", "/no/such/file"),
        (RABBITMQ | {"url": "amqps://host"}, "cert_file", __file__),
        (RABBITMQ, "client", {"heartbeat": 5}),
        (NATS, "url", "nats://s3cret@host/path"),
        (NATS, "subject", "orders.*"),
        (NATS, "subject", "orders..{kind}"),
        (NATS, "subject", "my orders.{kind}"),
        (NATS, "subject", "$JS.{kind}"),
        (NATS, "subject", "orders.{key:>}"),
        (NATS, "subject", "orders.{header.region:}"),
        (NATS, "credentials_file", __file__),
        (NATS, "inbox_prefix", "a.>"),
        (NATS, "tls_first", True),
        (RABBITMQ, "window", {"depth": 10}),
        (RABBITMQ, "window", {"depth": 10, "queues": ["q" * 256]}),
        (NATS | {"subject": "{kind}"}, "window", {"depth": 10}),
        (NATS, "window", {"depth": 10, "queues": ["orders.made"]}),
    ],
)
def test_a_mistake_is_an_error_of_the_configuration(sink, key, value):
    environment = {"RELAY_DATABASE_URL": "postgresql:///x", "RELAY_SINKS": json.dumps({"main": sink})}
    load(None, environment)
    with pytest.raises(ConfigError, match=f"(?i){key}") as raised:
        load(None, environment | {"RELAY_SINKS": json.dumps({"main": sink | {key: value}})})
    assert "s3cret" not in str(raised.value)


def test_a_token_in_a_url_is_masked():
    assert mask_url("nats://s3cret@a:4222,tls://s3@cret@b") == "nats://***@b"
    assert mask_url("tls://s3cret@a:4222") == "tls://***@a:4222"
    assert mask_url("nats://relay:s3cret@a") == "nats://relay:***@a"


@pytest.mark.parametrize(("sink_class", "scheme"), [(RabbitMqSink, "amqp"), (NatsSink, "nats")])
def test_a_fingerprint_has_the_servers_and_no_login(sink_class, scheme):
    urls = ["u:s3cret@a,b", "v:w@b,a", "u:s3cret@a"]
    one, same, other = (make(sink_class, url=f"{scheme}://{url}").fingerprint() for url in urls)
    assert one == same != other
    assert "s3cret" not in one + repr(make(sink_class).config)


@pytest.mark.parametrize(("sink_class", "kind"), [(RabbitMqSink, "amq.direct"), (NatsSink, "a..b")])
def test_an_error_names_the_invalid_destination(sink_class, kind):
    with pytest.raises(Unsendable, match=f'gives "[a-z.]*{kind}"; expected'):
        make(sink_class).destination(message(1, kind=kind))


def test_a_placeholder_that_is_the_whole_subject_keeps_its_dots():
    one = message(1, headers={"to": "orders.a*", "version": 1.5})
    assert make(NatsSink, subject="{header.to}").destination(one) == "orders.a%2A"
    assert make(NatsSink, subject="a.{header.version}.{key:no.key}").destination(one) == "a.1%2E5.no.key"


@pytest.mark.parametrize(
    "headers",
    [
        '{"queue": "amq.rabbitmq.reply-to.x"}',
        '{"queue": "celery@host.celery.pidbox"}',
        '{"celery": {"headers": {"CC": ["other"]}}}',
        '{"celery": {"headers": {"n": 9223372036854775808}}}',
        '{"celery": {"headers": {"n": 1e999}}}',
        '{"celery": {"headers": {"n": {"%s": 1}}}}' % ("n" * 256),
        '{"celery": {"headers": {"n": %s}}}' % ("[" * 31 + "]" * 31),
        '{"celery": {"headers": {"id": "%s"}}}' % ("n" * 256),
        '{"celery": {"headers": {"eta": "soon"}}}',
        '{"celery": {"headers": {"timelimit": [{"__type__": "decimal", "__value__": "5"}, null]}}}',
    ],
)
def test_a_task_that_amqp_or_a_worker_cannot_take_is_refused(headers):
    with pytest.raises(Unsendable):
        make(RabbitMqSink, envelope="celery").encode(message(1, headers=read_headers(headers)), 0)


@pytest.mark.parametrize("envelope", ["raw", "cloudevents", "celery"])
def test_the_size_of_the_properties_is_never_underestimated(envelope):
    deep = json.loads("[" * 29 + '1.5, "é"' + "]" * 29)
    one = message(1, key="é" * 99, headers={"é": "é" * 99, "celery": {"headers": {"deep": deep, "n": [2**40] * 99}}})
    publication = make(RabbitMqSink, envelope=envelope).encode(one, 0)
    framing = 20
    assert len(b"".join(publication.properties.encode())) + framing <= publication.header_bytes


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (b'{"stream": "s", "seq": 7, "duplicate": true}', (DELIVERED, "s:7")),
        (b'{"stream": "s", "seq": 0, "duplicate": true}', (IN_PROCESS, None)),
        (b'{"error": {"err_code": 10158, "description": "x"}, "stream": "s", "seq": 0}', (IN_PROCESS, None)),
        (b'{"error": {"err_code": 1, "description": "x"}}', (Defer("x (JetStream error 1)", "a"), None)),
        (b'{"ok": true}', None),
        (b"\xff", None),
    ],
)
def test_only_a_sequence_number_confirms_a_message(data, expected):
    assert read_acknowledgement(type("Answer", (), {"data": data, "headers": None}), "a") == expected


def test_wildcards():
    patterns = ["a.b.c", "a.*.c", "a.>", ">", "a.*", "a.b.c.>", "a.b*.c"]
    assert [pattern for pattern in patterns if matches(pattern, "a.b.c")] == patterns[:4]
