"""A wrapper of one librdkafka producer that collects delivery reports. It decides no outcomes.

Every record gets a report. With reports of failures only, a missing report would make a failed record count as
delivered.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from confluent_kafka import KafkaException, Producer

from sinks.base import SinkUnavailable
from sinks.kafka.errors import denied, describe, error_of, library_log
from sinks.receipts import Receipt

POLL_INTERVAL_S: Final = 0.1
"""Seconds of one blocking call between checks of the deadline. From 0.2 s on, confluent-kafka's `poll` waits for the
full time even if an event arrives.
"""
METADATA_TIMEOUT_S: Final = 0.5
"""The shortest wait for a metadata response, in seconds, before the connections are checked for errors."""
METADATA_GROWTH: Final = 4
"""A metadata request may take this many times as long as the previous one. librdkafka cannot resume the wait for a
request, so a fixed limit would never see the response of a slow broker.
"""
FINAL_FLUSH_S: Final = 1.0
"""Seconds to wait for the remaining delivery reports after a fatal producer error."""
LARGEST_RECORD_BYTES: Final = 100_000_000
"""The default of a producer's `message.max.bytes`, which leaves the limit to the topic. It is just below Kafka's
`socket.request.max.bytes`, above which a broker disconnects. It would enlarge the fetches of a consumer.
"""


def largest_record(options: Mapping[str, Any]) -> int:
    """Return the `message.max.bytes` of a producer with these librdkafka options."""
    # librdkafka does not refuse a record that exceeds its whole queue. It reports a full queue for ever.
    queue_bytes = int(options["queue.buffering.max.kbytes"]) * 1024
    return min(int(options.get("message.max.bytes", LARGEST_RECORD_BYTES)), queue_bytes)


class KafkaRecord(NamedTuple):
    """A Kafka record: the arguments of `produce`, and its size."""

    topic: str
    value: bytes | None
    key: bytes | None
    timestamp_ms: int
    headers: list[tuple[str, str | bytes | None]]
    size: int
    """An upper bound of the record's uncompressed size on the wire, in bytes."""
    partition: int = -1
    """The partition to write to; -1 lets the partitioner choose by the key."""
    receipt: Receipt | None = None
    """If set, `KafkaClient.deliver` stores `partition:offset` in it once Kafka acknowledges the record."""


class Refused(NamedTuple):
    """The report of a record that `produce` rejected locally, so that it was never sent."""

    error: Any


UNREPORTED: Final = object()
"""Stands in for a delivery report that had not come when the wait ended. Kafka may or may not have the record."""

DeliveryReport = Any
"""The result of producing one record: None if Kafka acknowledged it, else a `KafkaError`, `Refused` or `UNREPORTED`."""


class Deadline:
    """A time limit for waiting on the broker, `seconds` from now. It ends early once `stop()` returns True."""

    def __init__(self, seconds: float, stop: Callable[[], bool]) -> None:
        self._ends_at = time.monotonic() + seconds
        self._stop = stop

    @property
    def left(self) -> float:
        """The remaining seconds; 0 once the time is up, or `stop()` returns True."""
        return 0.0 if self._stop() else max(0.0, self._ends_at - time.monotonic())

    @property
    def over(self) -> bool:
        return self.left == 0.0

    def slice(self) -> float:
        """Return the seconds for one blocking call: the remaining time, but at most `POLL_INTERVAL_S`."""
        return min(POLL_INTERVAL_S, self.left)

    def part(self, share: float) -> Deadline:
        """Return a new deadline that ends after the fraction `share` (0 to 1) of the remaining time, or with this
        one.
        """
        return Deadline(share * self.left, lambda: self.over)


class KafkaClient:
    """One librdkafka producer. With `alone`, it puts each record into a record batch of its own.

    Raises `SinkUnavailable` if librdkafka cannot create it, as without a token or with a missing certificate file.
    """

    def __init__(self, options: Mapping[str, Any], *, alone: bool = False) -> None:
        options = {**options, "message.max.bytes": largest_record(options)}
        if alone:
            options["batch.num.messages"] = 1
        self.fatal: Any | None = None
        """The fatal `KafkaError` that ended this producer, or None."""
        self.last_error: str | None = None
        """The last error that librdkafka reported for the client as a whole, as one line; None if there was none.
        `deliver` resets it.
        """
        self.denied = False
        """True if a broker refused this client's login, or a permission that all topics need. Each request resets
        it.
        """
        self.down = False
        """True if librdkafka reported that all brokers are down. Each request resets it."""
        self._metadata_timeout_s = METADATA_TIMEOUT_S
        try:
            self.producer = Producer({**options, "error_cb": self._on_error, "logger": library_log})
        except KafkaException as error:
            # The options were valid when the sink was made. Since then `oauth_cb` has failed, or a file has changed.
            raise SinkUnavailable(describe(error_of(error)), unknown=False) from error

    def connect(self, deadline: Deadline) -> None:
        """Wait until a broker responds. Raises `SinkUnavailable` if none does, or the login is refused."""
        # Before confluent-kafka 2.16 a producer can only ask for all topics, which is a long answer in a large cluster.
        request = getattr(self.producer, "cluster_id", self.producer.list_topics)
        self._request(lambda seconds: request(timeout=seconds), deadline)

    def topic(self, name: str, deadline: Deadline) -> Any:
        """Fetch a topic's metadata, which also refreshes librdkafka's cache. Its `error` is set if the topic is
        unusable.

        Raises `SinkUnavailable` if no broker responds, or the login is refused.
        """
        return self._request(lambda seconds: self.producer.list_topics(name, timeout=seconds), deadline).topics[name]

    def deliver(
        self, records: Sequence[KafkaRecord], deadline: Deadline, *, ordered: bool = False, together: bool = False
    ) -> list[DeliveryReport]:
        """Produce the records, wait for Kafka's responses, and return one report for each record, in order.

        A record without a response by the deadline gets `UNREPORTED`. With `ordered`, if librdkafka rejects a record
        locally, the later records of its key are not produced, and get `UNREPORTED` too. With `together`, the first
        failure ends the wait: the records are one transaction, which the caller begins and ends.
        """
        reports: list[DeliveryReport] = [UNREPORTED] * len(records)
        failures: list[int] = []

        def on_delivery(position: int, error: Any, message: Any) -> None:
            reports[position] = error
            if error is not None:
                failures.append(position)
                return
            receipt = records[position].receipt
            if receipt is not None and message.offset() is not None:
                receipt.position = f"{message.partition()}:{message.offset()}"

        self.last_error = None
        self.denied = self.down = False
        produce = self.producer.produce
        failed_keys: set[bytes | None] = set()
        for position, (topic, value, key, timestamp, headers, _, partition, _) in enumerate(records):
            if key in failed_keys:
                continue
            report = partial(on_delivery, position)
            # The arguments are positional, because keywords would cost another quarter of a microsecond per record.
            arguments = (topic, value, key, partition, report, None, timestamp, headers)
            while True:
                try:
                    produce(*arguments)
                except BufferError:  # The local queue is full. Wait for delivery reports, which free it.
                    if deadline.over:
                        return reports
                    self._serve_callbacks(self.producer.flush, deadline.slice())
                    continue
                except KafkaException as error:
                    report(self._refused(error_of(error)), None)
                    if ordered and key is not None:
                        failed_keys.add(key)
                break
        self._await_reports(reports, failures if together else [], deadline)
        return reports

    def _await_reports(self, reports: Sequence[DeliveryReport], failures: Sequence[int], deadline: Deadline) -> None:
        """Flush until all delivery reports are in, the deadline passes, the producer fails fatally, or the client is
        denied before any report. An entry in `failures`, which delivery callbacks may append to, ends the wait too.
        """
        while self._serve_callbacks(self.producer.flush, deadline.slice()) and not deadline.over and not failures:
            if self.fatal is not None:
                self._serve_callbacks(self.producer.flush, min(FINAL_FLUSH_S, deadline.left))
                return
            if self.denied and all(report is UNREPORTED for report in reports):
                return

    def _serve_callbacks(self, wait: Callable[[float], int], seconds: float) -> int:
        """Return `wait(seconds)`, where `wait` is the producer's `poll` or `flush`. For `flush` that is the number of
        outstanding reports. A fatal error is stored in `fatal` instead of raised.
        """
        try:
            return wait(seconds)
        except KafkaException as error:
            if not error_of(error).fatal():
                raise
            self.fatal = error_of(error)
            return len(self.producer)

    def _refused(self, error: Any) -> Refused:
        if error.name() == "_FATAL" and self.fatal is None:
            self.fatal = error  # librdkafka reports the underlying error separately, earlier or in the next poll.
        return Refused(error)

    def discard(self) -> None:
        """Destroy the producer. Queued records are dropped; records in flight may still arrive."""
        with suppress(KafkaException):  # After a fatal error, these calls raise it again.
            self.producer.purge()
            self.producer.poll(0)
        del self.producer

    def _request(self, request: Callable[[float], Any], deadline: Deadline) -> Any:
        self.denied = self.down = False
        started = time.monotonic()
        while True:
            try:
                return request(min(self._metadata_timeout_s, max(0.01, deadline.left)))
            except KafkaException as error:
                self._serve_callbacks(self.producer.poll, 0)
                if self.denied or self.down or deadline.over:
                    raise SinkUnavailable(self.last_error or describe(error_of(error)), unknown=False) from error
            finally:
                self._metadata_timeout_s = max(METADATA_TIMEOUT_S, METADATA_GROWTH * (time.monotonic() - started))

    def _on_error(self, error: Any) -> None:
        if self.last_error is None or error.name() != "_ALL_BROKERS_DOWN":
            self.last_error = describe(error)
        self.denied = self.denied or denied(error)
        self.down = self.down or error.name() == "_ALL_BROKERS_DOWN"
