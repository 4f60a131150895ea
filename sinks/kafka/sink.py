"""The sink for Apache Kafka and compatible brokers: one record for each message.

Every message waits for its own delivery report. `records` builds the records, `batch_state` chooses which ones are sent
next, and `errors` classifies Kafka's errors.

Delivery is at least once: a message without a delivery report is sent again with the same `message_id`. With
`exactly_once` (`transactions`), consumers that read committed records see each message once.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import cache
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID, uuid4

from sinks.base import (
    BadOption,
    Batch,
    Defer,
    Message,
    MissingExtra,
    Outcome,
    Reject,
    Sink,
    SinkConfig,
    SinkUnavailable,
    Unsendable,
    never,
)
from sinks.contract.sources import Consumable, Owner, Source, Subscription
from sinks.contract.takeover import MAX_RECORDS, Comparable, Comparison, Habits, Overwriting, SampleRow
from sinks.doctor import NOT_CHECKED, Backlog, Examined, Finding
from sinks.kafka.batch_state import BatchState
from sinks.kafka.classifier import ReportClassifier
from sinks.kafka.client import UNREPORTED, Deadline, DeliveryReport, KafkaClient, KafkaRecord, Refused
from sinks.kafka.comparison.advice import SinkModel
from sinks.kafka.comparison.habits import read_habits
from sinks.kafka.comparison.report import compare
from sinks.kafka.doctor import ClusterChecks, schema_findings
from sinks.kafka.errors import describe, never_arrived
from sinks.kafka.listeners import naming_unreachable_listener
from sinks.kafka.options import KafkaOptions, envelope_of, order_conflicts, producer_options
from sinks.kafka.reader import LagReader, TopicReader
from sinks.kafka.records import as_binary_event, to_record
from sinks.kafka.results import KafkaTracker
from sinks.kafka.source import KafkaSource
from sinks.kafka.transactions import TransactionalSender
from sinks.receipts import Consumed, Consumption, Readable, Receipt, Stored, Traceable, Tracked, Tracker, digest
from sinks.references import Referring, reference_of
from sinks.shared.preview import Rendered
from sinks.window import Load, Measured, Wanted
from sinks.wire import destination_of

if TYPE_CHECKING:
    from sinks.kafka.schema_registry.encoder import RecordEncoder
    from sinks.shared.envelopes.cloudevents import CloudEvents
    from sinks.shared.envelopes.debezium import Debezium
    from sinks.template import Template

MAX_PRODUCERS_PER_SEND: Final = 4
"""The number of fatal producer errors after which a send without transactions leaves the rest to a later send."""


class KafkaSink(
    Sink[KafkaOptions],
    Readable,
    Traceable,
    Tracked,
    Consumed,
    Measured,
    Examined,
    Referring,
    Consumable,
    Comparable,
    Overwriting,
    Rendered,
):
    """The sink of `type = "kafka"`: one record for each message, at least once or, with `exactly_once`, in
    transactions.
    """

    Options = KafkaOptions
    shadows = True

    def __init__(self, config: SinkConfig[KafkaOptions]) -> None:
        """Check the options, without connecting. Raises `ValueError` if they are invalid or would break a guarantee."""
        super().__init__(config)
        self._lag: LagReader | None = None
        self._envelope = envelope_of(config)
        self.fenced = config.options.exactly_once
        if config.options.consumer_groups and self.sole_destination is None:
            raise BadOption("consumer_groups", "this key only with one topic for all messages")
        self.options = producer_options(config)
        """The librdkafka options in effect: the sink's defaults, overridden by the user's `client`."""
        self._encoder = _encoder_of(config)
        # An encoded payload may be much smaller than its JSON.
        if "message.max.bytes" in self.options and self._encoder is None:
            self.largest = int(self.options["message.max.bytes"])
        self._classifier = classifier = ReportClassifier(self.options)
        self._claims_topic = claims = config.options.claims_topic.replace("{sink}", config.name)
        self._sender = TransactionalSender(classifier, config.name, claims) if self.fenced else PlainSender(classifier)

    @classmethod
    def defaults(cls, options: KafkaOptions) -> Mapping[str, Any]:
        # Large batches are cheaper: a batch is one request per partition, and Kafka's CPU time depends more on requests
        # than on records.
        return {"batch_messages": 5000, "overlap": True}

    @classmethod
    def orders_by_default(cls, options: KafkaOptions, client: Mapping[str, Any]) -> bool:
        return not order_conflicts(client)

    @property
    def clients_replaced(self) -> int:
        """The number of producers that were replaced after a fatal error."""
        return self._classifier.fatal_producers

    def fingerprint(self) -> str:
        brokers = ",".join(sorted(str(self.options.get("bootstrap.servers", "")).replace(" ", "").split(",")))
        claims = f" claims {self.config.options.claims_topic}" if self.config.options.exactly_once else ""
        return f"kafka {brokers} topic {self.config.options.topic}{claims}"

    @property
    def sole_destination(self) -> str | None:
        return self.config.options.topic.constant

    def destination(self, message: Message) -> str | None:
        try:
            return destination_of(message, self.config.options.topic.render(message, self.config.name))
        except Unsendable:
            return None

    def source(self, subscription: Subscription, owner: Owner) -> Source:
        return KafkaSource(self.config, self.options, subscription, owner)

    def ask(self) -> bool:
        self._check_credentials()
        with naming_unreachable_listener(self.options):
            self._classifier.admin.ping(Deadline(self.config.send_timeout, never))
        return True

    def new_token(self) -> UUID:
        """Return a claim token. With `exactly_once`, it contains the identity of the producer that will send it."""
        return self._sender.new_token() if isinstance(self._sender, TransactionalSender) else uuid4()

    def open(self) -> None:
        self._check_credentials()
        with naming_unreachable_listener(self.options):
            self._sender.open(Deadline(self.config.send_timeout, never))

    def close(self) -> None:
        self._sender.close()
        self._classifier.close()
        if self._encoder is not None:
            self._encoder.close()
        if self._lag is not None:
            self._lag.close()

    def send(self, batch: Batch) -> Sequence[Outcome]:
        if not batch.messages:
            return []
        state = self._new_batch_state(batch)
        with naming_unreachable_listener(self.options):
            self._sender.send(state)
        self._classifier.topics.end_send()
        # If the claim was lost, some messages are undecided. The relay ignores their outcomes.
        return state.outcomes.complete()

    def body_of(self, message: Message) -> bytes | Defer:
        record = to_record(message, self.config.options.topic, self.config.name, None, self._envelope)
        if self._encoder is None:
            return record.value or b""
        self._encoder.begin_send()
        encoded = self._encoder.encode(message, record)
        return encoded if isinstance(encoded, Defer) else encoded.value or b""

    def read_back(self, destination: str, since_ms: int) -> Iterator[Stored]:
        return self._reader().read_back(destination, since_ms)

    def consumers(self, destination: str, position: str) -> Sequence[Consumption]:
        return self._reader().consumers(destination, *map(int, position.split(":")))

    def checkpoint(self) -> Callable[[], bool]:
        return self._reader().checkpoint()

    def tracker(self, ledger: str, notes: dict[str, Any]) -> Tracker:
        # Require named groups. Otherwise the commits of any group, such as an archiver, would make jobs look finished.
        if self.sole_destination and not self.config.options.consumer_groups:
            raise BadOption("consumer_groups", "the groups that run the jobs")
        return KafkaTracker(lambda: self._reader().group_reader(), self.config.options, notes)

    def check_window(self, wanted: Wanted) -> None:
        if not self.config.options.consumer_groups:
            raise BadOption("consumer_groups", "the groups whose lag the window limits, and one topic for all messages")

    def load(self, wanted: Wanted) -> Load:
        self._check_credentials()
        self._lag = self._lag or LagReader(self.options, self.config)
        return Load(self._lag.depth())

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        deadline = Deadline(seconds, never)
        if self._encoder is not None:
            yield from schema_findings(self._encoder, backlog.destinations, deadline.part(0.5))
        self._check_credentials()
        with naming_unreachable_listener(self.options), closing(ClusterChecks(self.options, deadline)) as cluster:
            if not cluster.supported():
                yield NOT_CHECKED.found("topics and ACLs: the brokers report no controller, so admin requests fail")
                return
            yield from cluster.topics(backlog, stamps_written=self.config.options.timestamp == "written")
            if self.fenced:
                yield from cluster.transactions(self.config.name, self._claims_topic)
            if backlog.consumed or self.config.options.consumer_groups:
                yield from cluster.offsets_topic()

    def render(self, message: Message) -> dict[str, str | None]:
        if self._encoder is not None:
            self._encoder.begin_send()
        record = self._record(message, self.config.options.topic, None, self._envelope)
        if isinstance(record, Defer):
            raise SinkUnavailable(record.reason, unknown=False)
        parts: dict[str, str | bytes | None] = {"topic": record.topic, "key": record.key, "value": record.value}
        parts |= {f"header {name}": value for name, value in record.headers}
        return {
            name: value.decode(errors="backslashreplace") if isinstance(value, bytes) else value
            for name, value in parts.items()
        }

    def compare(
        self, rows: Sequence[SampleRow], topics: Sequence[str], *, with_values: bool, max_records: int = MAX_RECORDS
    ) -> Comparison:
        def record_of(message: Message, options: KafkaOptions) -> KafkaRecord:
            envelope = envelope_of(replace(self.config, options=options))
            record = self._record(message, options.topic, None, envelope)
            if isinstance(record, Defer):
                raise SinkUnavailable(record.reason, unknown=False)
            return record

        @cache
        def is_compacted(topic: str) -> bool:
            try:
                return any(self.overwritten([topic]))
            except SinkUnavailable:
                return False

        if self._encoder is not None:
            self._encoder.begin_send()
        with naming_unreachable_listener(self.options):
            model = SinkModel(self.config.options, str(self.options["partitioner"]), record_of, is_compacted)
            return compare(self._reader(), model, rows, topics, max_records, with_values=with_values)

    def read_habits(self, topics: Sequence[str]) -> Habits:
        with naming_unreachable_listener(self.options):
            return read_habits(self._reader(), topics, str(self.options["partitioner"]))

    def overwritten(self, destinations: Collection[str]) -> Iterator[str]:
        self._check_credentials()
        for topic in sorted(destinations):
            settings = self._classifier.admin.options(topic, self.config.send_timeout)
            if settings is None:
                raise SinkUnavailable(f"the settings of topic {topic} cannot be read", unknown=False)
            if "compact" in settings.get("cleanup.policy", ""):
                yield topic

    def _check_credentials(self) -> None:
        """Raise `SinkUnavailable` if `oauth_cb` fails, or `aws_iam_region` finds no AWS credentials. Without this
        check, a new Kafka client would wait 10 s for a token, and hide the cause.
        """
        if "oauth_cb" in self.options:
            self.options["oauth_cb"].load()

    def _reader(self) -> TopicReader:
        self._check_credentials()
        return TopicReader(self.options, self.config)

    def _new_batch_state(self, batch: Batch) -> BatchState:
        deadline = Deadline(self.config.send_timeout, batch.lost)
        if self._encoder is not None:
            self._encoder.begin_send()
        # Use the database's clock: a wrong local clock must not make Kafka refuse a record, or delete it too early.
        time_ms = batch.claimed_us // 1000 if self.config.options.timestamp == "sent" else None
        records: list[KafkaRecord | Reject | Defer] = []
        topic = self.config.options.topic
        envelope = self._envelope
        for message in batch.messages:
            try:
                record = self._record(message, topic, time_ms, envelope)
            except Unsendable as error:
                records.append(Reject(str(error)))
                continue
            if isinstance(record, Defer):
                records.append(Reject("given up") if message.id in batch.withdrawn else record)
                continue
            if batch.receipts is not None:
                receipt = batch.receipts.by_id[message.id] = Receipt(record.topic, digest(record.value))
                record = record._replace(receipt=receipt)
            records.append(record)
        return BatchState(batch, records, deadline, ordered=self.config.ordered)

    def _record(
        self, message: Message, topic: Template, time_ms: int | None, envelope: CloudEvents | Debezium | None
    ) -> KafkaRecord | Defer:
        """Return a message's record, or `Defer` if its schema is unavailable. Raises `Unsendable`."""
        record = to_record(message, topic, self.config.name, time_ms, envelope)
        if self._encoder is None:
            return record
        encoded = _encode_record(self._encoder, message, record)
        is_event = self.config.options.envelope == "cloudevents" and message.payload is not None
        return as_binary_event(encoded) if is_event and not isinstance(encoded, Defer) else encoded


def _encode_record(encoder: RecordEncoder, message: Message, record: KafkaRecord) -> KafkaRecord | Defer:
    """Encode a record. If its value refers to a stored payload, which is already encoded, encode only its key."""
    if reference_of(message) is None:
        return encoder.encode(message, record)
    key_record = encoder.encode(message, record._replace(value=None))
    return key_record if isinstance(key_record, Defer) else key_record._replace(value=record.value)


def _encoder_of(config: SinkConfig[KafkaOptions]) -> RecordEncoder | None:
    """Return the encoder for the sink's `schema_registry` table, or None without one. Raises `BadOption` for invalid
    client options, and `MissingExtra` if the extra `schema-registry` is not installed.
    """
    if config.options.schema_registry is None:
        return None
    try:
        from sinks.kafka.schema_registry.encoder import RecordEncoder
    except ImportError as error:
        raise MissingExtra("schema_registry", "schema-registry") from error
    try:
        return RecordEncoder(config.options.schema_registry, config.options.topic, config.name, config.send_timeout)
    except BadOption:
        raise
    except ValueError as error:
        raise BadOption("schema_registry", f"a client table that the registry client accepts: {error}") from None


class PlainSender:
    """Sends batches without transactions, so at least once, with an idempotent producer.

    After Kafka refused a record batch, a second producer resends its records one by one, to find the invalid one.
    """

    def __init__(self, classifier: ReportClassifier) -> None:
        self._classifier = classifier
        self._clients: dict[bool, KafkaClient] = {}
        """The producers, by the flag `alone`. The producer for True gives each record its own record batch."""
        self._batch_bytes = 0

    def open(self, deadline: Deadline) -> None:
        """Create the producer, and wait for a broker. Raises `SinkUnavailable` if none responds, or the login is
        refused.
        """
        self._client(alone=False).connect(deadline)

    def close(self) -> None:
        """Discard both producers. Records that are still in their queues are not sent."""
        for client in self._clients.values():
            client.discard()
        self._clients.clear()

    def send(self, state: BatchState) -> None:
        """Produce the batch's records, and set every message's outcome in `state`, unless the claim was lost.

        Raises `SinkUnavailable` if no broker responds, or if the send ends unfinished and no message was delivered,
        was rejected or used up an attempt.
        """
        if self._classifier.topics.defer_unavailable(state, self._client(alone=False)):
            self.close()
        self._classifier.reject_oversized(state)
        if state.batch.receipts is not None and state.batch.receipts.ledger is not None:
            # A cut-over cannot roll back a record that librdkafka has queued, so detect an outage before producing.
            position = next(state.outcomes.undecided(), None)
            if position is not None:
                self._client(alone=False).topic(state.record(position).topic, state.deadline)
        if state.outcomes.left():
            self._classifier.count_partitions(state, self._client(alone=False))
        reason = "no answer in time"
        lost_producers = 0
        while lost_producers < MAX_PRODUCERS_PER_SEND and not state.deadline.over and state.outcomes.left():
            wave = state.wave(self._classifier.limits)
            client = self._client(wave.alone)
            progress_before = state.progress()
            reports = client.deliver(state.records_at(wave.positions), state.deadline, ordered=state.ordered)
            _record_unknown_outcomes(state, wave.positions, reports)
            state.outcomes.delivered(self._classifier.classify(state, wave, reports))
            reason = client.last_error or reason
            if self._classifier.check_producer(state, client):
                lost_producers += 1
                reason = describe(client.fatal)
                self.close()
                state.partitions = 1  # The next producer may see a different partition count.
            elif state.progress() == progress_before:
                break
        if state.outcomes.left():
            self.close()  # Otherwise librdkafka might still send the queued records.
            self._classifier.conclude(state, reason, unknown=True)

    def _client(self, alone: bool) -> KafkaClient:
        options = self._classifier.options
        if self._batch_bytes != options["batch.size"]:
            self.close()
            self._batch_bytes = options["batch.size"]
        if alone not in self._clients:
            self._clients[alone] = KafkaClient(options, alone=alone)
        return self._clients[alone]


def _record_unknown_outcomes(state: BatchState, positions: Sequence[int], reports: Sequence[DeliveryReport]) -> None:
    """Add to the batch's `in_doubt` each message whose report leaves open whether Kafka stored it."""
    for position, report in zip(positions, reports, strict=True):
        if report is None:
            continue
        if report is UNREPORTED or not (isinstance(report, Refused) or never_arrived(report)):
            state.batch.in_doubt.add(state.messages[position].id)
