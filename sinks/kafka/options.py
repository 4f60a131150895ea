"""The Kafka sink's configuration keys, and its librdkafka options: the defaults, the user's overrides, and the options
that a delivery guarantee depends on.
"""

import json
import pkgutil
import re
from collections.abc import Mapping
from difflib import get_close_matches
from typing import Annotated, Any, Final, Literal

from confluent_kafka import KafkaException, Producer
from pydantic import AfterValidator, Field, ValidationInfo, field_validator

from sinks.base import BadClient, MissingExtra, SinkConfig, SinkOptions
from sinks.basics.start_folder import START_FOLDER
from sinks.kafka.errors import error_of, log
from sinks.kafka.oauth import TokenCallback
from sinks.kafka.records import topic_problem
from sinks.kafka.schema_registry.options import RegistryOptions
from sinks.shared.envelopes.cloudevents import CloudEvents, Source
from sinks.shared.envelopes.debezium import TOPIC, Converter, Debezium
from sinks.shared.envelopes.debezium_headers import ColumnType
from sinks.template import Template

# Alias → canonical option name, from CONFIGURATION.md of librdkafka 2.16.
ALIASES: Final = {
    "metadata.broker.list": "bootstrap.servers",
    "request.required.acks": "acks",
    "queue.buffering.max.ms": "linger.ms",
    "message.send.max.retries": "retries",
    "compression.codec": "compression.type",
    "delivery.timeout.ms": "message.timeout.ms",
    "max.in.flight": "max.in.flight.requests.per.connection",
    "sasl.mechanisms": "sasl.mechanism",
}

LINGER_MS: Final = 5
SHORTEST_TRANSACTION_MS: Final = 1000
REQUEST_BYTES: Final = 1_000_000
"""The size of a request that brokers accept with their default settings."""

BROKER_OPTIONS: Final = {"bootstrap.servers", "test.mock.num.brokers"}
"""The librdkafka options that name the brokers; a sink needs one. `test.mock.num.brokers` starts in-process mocks."""

RESERVED_OPTIONS: Final = {
    "transactional.id": "nothing: the relay sets it where exactly_once = true",
    "delivery.report.only.error": "nothing: the relay needs a delivery report for every message",
    "default.topic.config": "nothing: put its options directly into client",
    "enable.gapless.guarantee": "nothing: the relay itself keeps the order after a failure",
}
"""The librdkafka options that a sink's `client` must not set: name → the "expected" text of the error."""


def _only_debezium(value: Any, info: ValidationInfo) -> Any:
    if info.data.get("envelope", "debezium") != "debezium":
        raise ValueError('this key only with envelope = "debezium"')
    return value


def _connect_schema(text: str | None) -> str | None:
    try:
        is_known = text is None or json.loads(text)["type"] in ("string", "bytes", "int8", "int16", "int32", "int64")
    except ValueError, TypeError, KeyError:
        is_known = False
    if not is_known:
        raise ValueError('the JSON text of a schema for a text, bytes or an integer, such as {"type":"int64"}')
    return text


ConnectSchema = Annotated[str | None, AfterValidator(_only_debezium), AfterValidator(_connect_schema)]


class KafkaOptions(SinkOptions):
    """The settings of a Kafka sink, which also needs `bootstrap.servers` in `client`. See docs/sinks/kafka.md."""

    envelope: Literal["raw", "cloudevents", "cloudevents-structured", "debezium"] = "raw"
    """The format in which a message is sent. See docs/sinks/envelopes.md."""
    source: Source = None
    """With a CloudEvents envelope, the events' attribute `source`."""
    key_converter: Annotated[Converter, AfterValidator(_only_debezium)] = "string"
    """With the Debezium envelope, the Kafka Connect converter whose format the record's key has.

    `"string"` is `StringConverter`. `"json"` is `JsonConverter` without schemas, and `"json-schema"` with them.
    """
    value_converter: Annotated[Converter, AfterValidator(_only_debezium)] = "string"
    """The same as `key_converter`, for the record's value."""
    key_schema: ConnectSchema = None
    """With the Debezium envelope, the schema of a key that is not `varchar not null`. `relay compare` prints it."""
    value_schema: ConnectSchema = None
    """The same as `key_schema`, for a payload column that is not a nullable `jsonb` or `bytea`."""
    tombstone_on_empty_payload: Annotated[bool, AfterValidator(_only_debezium)] = False
    """With the Debezium envelope, send a message with an empty body as a record without a value."""
    headers: Annotated[Mapping[str, Template], AfterValidator(_only_debezium)] = {}
    """With the Debezium envelope, further headers of the record, by name. A header named `id` replaces the default."""
    header_types: Annotated[Mapping[str, ColumnType], AfterValidator(_only_debezium)] = {}
    """With the Debezium envelope, the types of the columns that `headers` uses, so that they are encoded as Debezium
    encodes them. See docs/sinks/envelopes.md.
    """
    topic: Template = Field(default=None, validate_default=True)
    """The template of the topic name. Default: `{kind}`, or `outbox.event.{header.aggregatetype}` with the Debezium
    envelope.
    """
    timestamp: Literal["sent", "written"] = "sent"
    """The record's timestamp, by the database's clock: the time of the claim (`sent`), or of the insert (`written`).
    Kafka's retention counts from it.
    """
    exactly_once: bool = False
    """Send in Kafka transactions, so that read_committed consumers see no duplicate after a crash or from a stalled
    relay. Each transaction also writes a record to `claims_topic`.
    """
    claims_topic: str = "outbox-relay.{sink}.claims"
    """With `exactly_once`: the topic that records which messages each claim has committed. It is created if it is
    missing. `{sink}` is the sink's name.
    """
    consumer_groups: tuple[str, ...] = ()
    """The consumer groups of the sink's topic, which must be the same for all messages. A hand-over away from this
    sink waits until they have committed its messages, a window limits their lag, a cut-over checks that they have run,
    and `relay trace` shows their progress.
    """
    schema_registry: RegistryOptions | None = None
    """The registry whose schemas encode JSON payloads as Avro, Protobuf or JSON Schema."""
    aws_iam_region: str | None = None
    """Log in to Amazon MSK with IAM tokens that are signed for this AWS region."""

    @field_validator("schema_registry")
    @classmethod
    def _envelope_keeps_payload(cls, registry: RegistryOptions | None, info: ValidationInfo) -> RegistryOptions | None:
        if registry is not None and info.data.get("envelope") == "cloudevents-structured":
            raise ValueError('no registry with a structured CloudEvent, which is JSON: use envelope = "cloudevents"')
        if registry is not None and info.data.get("value_converter", "string") != "string":
            raise ValueError("no registry together with value_converter: both encode the value")
        if registry is not None and registry.key_subject and info.data.get("key_converter", "string") != "string":
            raise ValueError("no key_subject together with key_converter: both encode the key")
        return registry

    @field_validator("aws_iam_region")
    @classmethod
    def _region_name(cls, region: str | None) -> str | None:
        if region is not None and not re.fullmatch(r"[a-z]+(-[a-z]+)+-[0-9]+", region):
            raise ValueError('an AWS region, such as "eu-central-1"')
        return region

    @field_validator("topic", mode="before")
    @classmethod
    def _default_topic(cls, topic: Any, info: ValidationInfo) -> Any:
        if topic is not None:
            return topic
        return TOPIC if info.data.get("envelope") == "debezium" else Template("{kind}")

    @field_validator("topic", "claims_topic")
    @classmethod
    def _legal_topic(cls, topic: Template | str) -> Template | str:
        # The text around the placeholders, and their defaults, must be legal too.
        name = topic.replace("{sink}", "x") if isinstance(topic, str) else topic.example()
        problem = topic_problem(name) if name else "the name is empty"
        if problem:
            raise ValueError(f"a legal topic: {problem}")
        return topic

    def ignored_keys(self) -> Mapping[str, str]:
        if self.exactly_once or self.claims_topic == KafkaOptions.model_fields["claims_topic"].default:
            return {}
        return {"claims_topic": "it has no effect without exactly_once = true: add that, or remove this"}


def envelope_of(config: SinkConfig[KafkaOptions]) -> CloudEvents | Debezium | None:
    """Return the configured envelope, or None for `envelope = "raw"`."""
    options = config.options
    if options.envelope == "raw":
        return None
    if options.envelope == "debezium":
        return Debezium(
            config.name, options.headers, options.key_converter, options.value_converter,
            options.key_schema, options.value_schema, options.tombstone_on_empty_payload, options.header_types,
        )  # fmt: skip
    return CloudEvents(config.name, options.source, structured=options.envelope == "cloudevents-structured")


def producer_options(config: SinkConfig[KafkaOptions]) -> dict[str, Any]:
    """Return the librdkafka options of this sink's producers, under their canonical names: the sink's defaults and IAM
    login, overridden by the user's `client` table.

    Raises `BadClient` if that table names no broker or breaks a guarantee, `ValueError` if librdkafka rejects an
    option, and `MissingExtra` if IAM needs a package that is not installed.
    """
    user_options = {ALIASES.get(name, name): value for name, value in config.client.items()}
    servers = user_options.get("bootstrap.servers")
    if isinstance(servers, str):
        # Platforms such as Heroku give URLs, with schemes that librdkafka does not know.
        user_options["bootstrap.servers"] = re.sub(r"kafka(\+ssl)?://", "", servers.strip("\"'"))
        if "kafka+ssl://" in servers and config.options.aws_iam_region is None:
            user_options.setdefault("security.protocol", "SASL_SSL" if "sasl.mechanism" in user_options else "SSL")
    expected = _unsafe_options(user_options, config)
    if expected:
        raise BadClient(expected)
    if isinstance(user_options.get("oauth_cb"), str):
        START_FOLDER.add_to_import_path()
        try:  # A configuration file cannot hold a function, only its name.
            user_options["oauth_cb"] = pkgutil.resolve_name(user_options["oauth_cb"])
        except (ValueError, ImportError, AttributeError) as error:
            raise BadClient({"oauth_cb": f'"module:function": {error}'}) from error
    if "oauth_cb" in user_options:
        if not callable(user_options["oauth_cb"]):
            raise BadClient({"oauth_cb": '"module:function" that names a function'})
        user_options["oauth_cb"] = TokenCallback(user_options["oauth_cb"], user_options.get("sasl.oauthbearer.config"))
    if config.ordered and not config.options.exactly_once:
        user_options.pop("linger.ms", None)  # The sink flushes each batch, which ends any linger.
    options = _defaults(config) | _iam_options(config.options.aws_iam_region) | user_options
    if ".servicebus." in str(servers):
        # Azure Event Hubs does not refuse a larger request. It disconnects, which would look like an outage.
        options.setdefault("message.max.bytes", REQUEST_BYTES)
    _validate_with_librdkafka(options)
    # Only a single record may exceed the usual size of a request, unless the user has raised that size.
    options["batch.size"] = min(int(options["batch.size"]), int(options.get("message.max.bytes", REQUEST_BYTES)))
    return options


def _iam_options(region: str | None) -> dict[str, Any]:
    """Return the librdkafka options that log in to Amazon MSK with IAM; empty if `region` is None. Raises
    `MissingExtra` if the extra `aws-iam` is not installed.
    """
    if region is None:
        return {}
    try:
        from sinks.kafka.msk_iam import MskTokens
    except ImportError as error:
        raise MissingExtra("aws_iam_region", "aws-iam") from error
    return {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER", "oauth_cb": MskTokens(region)}


def _defaults(config: SinkConfig[KafkaOptions]) -> dict[str, Any]:
    timeout_ms = round(config.send_timeout * 1000)
    options: dict[str, Any] = {
        "client.id": f"outbox-relay-{config.name}",
        "enable.idempotence": True,
        "acks": "all",
        "partitioner": "murmur2_random",
        # KafkaJS reads only gzip without a plug-in, and gzip costs much throughput: see benchmarks/kafka_codecs.py.
        "compression.type": "none",
        "linger.ms": LINGER_MS,
        # These four are librdkafka's own defaults, repeated because the sink computes batch limits from them.
        "batch.size": REQUEST_BYTES,
        "batch.num.messages": 10_000,
        "queue.buffering.max.messages": 100_000,
        "queue.buffering.max.kbytes": 1_048_576,
        # The sink's own deadline comes first and purges all messages at once. librdkafka expires them one by one,
        # which would let a key's later message overtake. This timeout only matters if the process was suspended.
        "message.timeout.ms": round(timeout_ms * 1.5),
        # These two timeouts are capped at librdkafka's maximums.
        "request.timeout.ms": min(timeout_ms, 900_000),
        "socket.timeout.ms": min(max(1000, timeout_ms), 300_000),
        "socket.connection.setup.timeout.ms": max(1000, timeout_ms),
        "socket.keepalive.enable": True,
        "reconnect.backoff.ms": 50,
        "reconnect.backoff.max.ms": 1000,
        # Milliseconds that librdkafka waits for a missing topic to appear.
        "topic.metadata.propagation.max.ms": 1000,
    }
    if config.ordered:
        # Linger for the whole send, so that only the flush sends records: those for one partition then form one
        # record batch.
        options["linger.ms"] = min(timeout_ms, 900_000)
        # The default is twice linger.ms, which would now keep messages without a key on one partition for too long.
        options["sticky.partitioning.linger.ms"] = 2 * LINGER_MS
    if config.options.exactly_once:
        # The timeout slightly exceeds the longest send. A crashed sender's transaction blocks read_committed consumers
        # until it times out, so the timeout must be well below a lease, which is at least twice `send_timeout`.
        options["transaction.timeout.ms"] = max(2000, round(timeout_ms * 1.1))
        options["linger.ms"] = LINGER_MS
        _fit_into_transaction(options)
    return options


def _fit_into_transaction(options: dict[str, Any]) -> None:
    """Lower the message and socket timeouts to fit into `transaction.timeout.ms`, as librdkafka requires."""
    timeout_ms = int(options["transaction.timeout.ms"])
    options["message.timeout.ms"] = min(int(options["message.timeout.ms"]), timeout_ms)
    options["socket.timeout.ms"] = min(int(options["socket.timeout.ms"]), timeout_ms - 100)


def shorten_transactions(options: dict[str, Any], error: Any) -> bool:
    """If the `KafkaError` says that `transaction.timeout.ms` exceeds the broker's maximum, halve it in `options`, and
    lower the message and socket timeouts to fit. Return True if so, so that the caller can retry; False for any other
    error, or if the half would be below one second.
    """
    timeout_ms = int(options["transaction.timeout.ms"])
    if error.name() != "INVALID_TRANSACTION_TIMEOUT" or timeout_ms < 2 * SHORTEST_TRANSACTION_MS:
        return False
    options["transaction.timeout.ms"] = timeout_ms // 2
    _fit_into_transaction(options)
    text = "transaction.timeout.ms is lowered to %d: the broker refused a longer one"
    log.info(text, timeout_ms // 2, code="kafka_transactions_shortened")
    return True


def _unsafe_options(user_options: Mapping[str, Any], config: SinkConfig[KafkaOptions]) -> dict[str, str]:
    """Return the faults of the user's librdkafka options `user_options`, as option name → description of the expected
    value: no broker, a reserved option, a conflict with the IAM login, or a value that breaks a delivery guarantee.
    """
    expected = {name: description for name, description in RESERVED_OPTIONS.items() if name in user_options}
    if not user_options.keys() & BROKER_OPTIONS:
        close_matches = get_close_matches("bootstrap.servers", user_options, n=1)
        hint = f' under this name instead of "{close_matches[0]}"' if close_matches else ""
        expected["bootstrap.servers"] = f"at least one HOST:PORT{hint}"
    elif "test.mock.num.brokers" not in user_options and not _names_a_broker(user_options, config):
        expected["bootstrap.servers"] = "at least one HOST:PORT, with no scheme other than that of security.protocol"
    if config.options.aws_iam_region is not None:
        login_options = user_options.keys() & {"oauth_cb", "sasl.username", "sasl.password", "sasl.oauthbearer.method"}
        expected |= dict.fromkeys(sorted(login_options), "nothing: aws_iam_region provides the login")
        if str(user_options.get("sasl.mechanism", "OAUTHBEARER")).upper() != "OAUTHBEARER":
            expected["sasl.mechanism"] = '"OAUTHBEARER" or nothing: MSK takes IAM tokens by that mechanism'
        if not str(user_options.get("security.protocol", "SASL_SSL")).upper().startswith("SASL_"):
            expected["security.protocol"] = '"SASL_SSL" or nothing: aws_iam_region needs SASL'
    if str(user_options.get("acks", "all")) not in {"all", "-1"}:
        expected["acks"] = '"all", as a message is done only once Kafka cannot lose it'
    timeout = user_options.get("message.timeout.ms")
    if timeout is not None and not 1 < float(timeout) / 1000 / config.send_timeout < 2:
        send_timeout_ms = config.send_timeout * 1000
        expected["message.timeout.ms"] = (
            f"more than {send_timeout_ms:g} (send_timeout) and less than {2 * send_timeout_ms:g}, the shortest lease"
        )
    if config.options.exactly_once and not _is_idempotent(user_options):
        expected["enable.idempotence"] = "true, because transactions need it"
    if config.ordered:
        expected |= order_conflicts(user_options)
    return expected


def order_conflicts(user_options: Mapping[str, Any]) -> dict[str, str]:
    """Return the librdkafka options that would reorder a key's records, each with the expected value."""
    expected = {}
    if not _is_idempotent(user_options):
        expected["enable.idempotence"] = "true, because otherwise a retry may reorder messages"
    if user_options.get("partitioner") == "random":
        expected["partitioner"] = 'one by key, such as "murmur2", because Kafka orders only within a partition'
    return expected


def _is_idempotent(user_options: Mapping[str, Any]) -> bool:
    return str(user_options.get("enable.idempotence", True)).lower() == "true"


def _names_a_broker(options: Mapping[str, Any], config: SinkConfig[KafkaOptions]) -> bool:
    """Return whether the first address is usable. librdkafka only logs an unusable one, and ignores all after it."""
    servers = options["bootstrap.servers"]
    protocol = options.get("security.protocol", "SASL_SSL" if config.options.aws_iam_region else "PLAINTEXT")
    scheme, _, address = str(servers).lstrip(", ").partition(",")[0].rpartition("://")
    return isinstance(servers, str) and bool(address.strip()) and scheme.upper() in ("", str(protocol).upper())


def _validate_with_librdkafka(options: Mapping[str, Any]) -> None:
    """Validate the options by creating a producer without brokers or token callback, which connects to nothing.

    Raises `ValueError` if librdkafka rejects an option.
    """
    # With `debug`, this producer would print useless lines to standard error.
    omitted_names = BROKER_OPTIONS | {"debug"}
    if "oauth_cb" in options:
        omitted_names |= {"oauth_cb", "security.protocol", "sasl.mechanism"}
    offline_options = {name: value for name, value in options.items() if name not in omitted_names}
    try:
        Producer({**offline_options, "log_level": 0})
    except KafkaException as error:
        raise ValueError(f"options that librdkafka takes: {error_of(error).str()}") from None
