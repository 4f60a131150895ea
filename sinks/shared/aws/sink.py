"""The base class of the SQS and SNS sinks."""

import sys
import threading
from collections.abc import Callable
from functools import cached_property, partial
from typing import Final
from urllib.parse import urlsplit

from sinks.base import BadOption, Message, SinkConfig
from sinks.contract.concurrency import Call, Capacity
from sinks.references import REFERENCE, Reference, Referring
from sinks.runtime.executors import ThreadPool
from sinks.runtime.hosting.watcher import WATCHER
from sinks.runtime.scheduling.batches import ScheduledSink
from sinks.shared.aws.attributes import MAX_NAMED_HEADERS
from sinks.shared.aws.call_sender import CallSender
from sinks.shared.aws.client import AwsClient
from sinks.shared.aws.entries import EntryMaker
from sinks.shared.aws.options import LARGEST, AwsOptions, check_options
from sinks.template import Template

MAX_ENTRIES: Final = 10
"""The maximum number of entries in one request, according to botocore's service model."""
DEDUPLICATION_S: Final = 300.0
"""Seconds for which a FIFO queue or topic remembers a `MessageDeduplicationId`."""


def deduplication_of(name: Template) -> float | None:
    """Return the `Sink.deduplication_s` for a queue or topic name. A final placeholder may expand to `.fifo`."""
    return DEDUPLICATION_S if name.text.endswith((".fifo", "}")) else None


class AwsSink[AwsOptionsT: AwsOptions, ClientT: AwsClient](ScheduledSink[AwsOptionsT], Referring):
    """A sink that sends up to ten messages in each call, with several calls in flight. boto3's own retries are off:
    only the relay retries.
    """

    shadows = True

    def __init__(
        self, config: SinkConfig[AwsOptionsT], maker: EntryMaker, connect: Callable[[SinkConfig[AwsOptionsT]], ClientT]
    ) -> None:
        """Check the options, without connecting. Raises `ValueError` for an invalid option in `client`, or without a
        region.
        """
        super().__init__(config)
        check_options(config)
        self.largest = config.options.size_limit or LARGEST
        self._maker = maker
        self._connect = connect
        self._client: ClientT | None = None
        self._lock = threading.Lock()
        self._threads = ThreadPool(f"aws {config.name}")

    @property
    def takes_calls(self) -> bool:
        # If the only destination is FIFO, a second claim could only wait for the first, so whole batches are sent.
        return super().takes_calls and not self._keeps_order(self.sole_destination)

    def capacity(self, destination: str | None = None) -> Capacity:
        in_flight = self.config.options.in_flight
        has_contention = self._has_contention
        reserved = (in_flight + 2) // 4 if has_contention else 0
        calls_per_destination = in_flight - reserved
        call_bytes = sys.maxsize
        client = self._client  # Another thread may discard the client.
        if destination is not None and client is not None:
            limit = client.concurrency.get(destination)
            calls_per_destination = min(calls_per_destination, limit.calls if limit else in_flight)
            call_bytes = client.call_limit(destination)
        limits = (in_flight, calls_per_destination, MAX_ENTRIES, call_bytes, reserved, has_contention)
        return Capacity(*limits, keeps_order=self._keeps_order(destination), timeout_s=self.config.send_timeout)

    @property
    def _endpoint(self) -> str:
        """The host and port of the client's `endpoint_url`; empty for AWS's own."""
        return urlsplit(str(self.config.client.get("endpoint_url", ""))).netloc.rpartition("@")[2]

    @cached_property
    def _has_contention(self) -> bool:
        return self.sole_destination is None

    def lane(self, message: Message, destination: str | None) -> str | None:
        return f"{destination} {self._maker.fifo_group(message)}" if self._keeps_order(destination) else None

    def destination(self, message: Message) -> str | None:
        return self._maker.destination_of(message)

    def check_references(self) -> None:
        if len(self.config.options.attributes) >= MAX_NAMED_HEADERS:
            raise BadOption(
                "attributes", f"at most {MAX_NAMED_HEADERS - 1} names with large_payloads, which needs one more"
            )

    def body_of(self, message: Message) -> bytes:
        return self._maker.body_of(message)

    def with_reference(self, message: Message, reference: Reference) -> Message:
        # The message keeps its data, because the entry must state the stored body's size and encoding.
        return message._replace(headers={**message.headers, REFERENCE: reference})

    def open(self) -> None:
        self._open()

    def start(self, call: Call) -> None:
        # With the claim's context, a tracer that instruments botocore finds the span of the batch.
        self._threads.run(partial(call.origin.context.copy().run, self._send, call), call.fail)

    def close(self) -> None:
        self._threads.close()
        self._discard(self._client)

    def _send(self, call: Call) -> Callable[[], None]:
        sender = CallSender(call, self._maker, self._open(), self.config.send_timeout, ordered=self.config.ordered)
        with WATCHER.time_limit(self.config.send_timeout, partial(self._abandon, sender)):
            results = sender.run()
        if sender.has_bad_credentials:
            self._discard(sender.client)  # A fresh session reads fresh credentials.
        elif sender.client is not self._client:
            sender.client.close()
        return partial(call.end, results)  # Ending the call has no effect if `_abandon` has already ended it.

    def _abandon(self, sender: CallSender) -> None:
        results = sender.abandon()
        self._discard(sender.client)  # The client's connections may hang, and so may its credentials lock.
        sender.call.end(results)

    def _keeps_order(self, destination: str | None) -> bool:
        return destination is not None and destination.endswith(".fifo") and not self.config.ordered

    def _discard(self, client: AwsClient | None) -> None:
        with self._lock:
            if client is self._client:
                self._client = None
        if client is not None:
            client.close()

    def _open(self) -> ClientT:
        with self._lock:
            if self._client is None:
                self._client = self._connect(self.config)
            return self._client
