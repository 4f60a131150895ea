"""The base class of the SQS and SNS sinks."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from sinks.aws.attributes import MOST_NAMED
from sinks.aws.batch_sender import BatchSender
from sinks.aws.call_planner import MAX_ENTRIES
from sinks.aws.client import AwsClient
from sinks.aws.entries import EntryMaker
from sinks.aws.options import LARGEST, AwsOptions, check_options
from sinks.base import BadOption, Batch, Message, Outcome, Sink, SinkConfig
from sinks.concurrency import Capacity, Concurrent
from sinks.references import REFERENCE, Reference, Referring

AwsOptionsT = TypeVar("AwsOptionsT", bound=AwsOptions)
ClientT = TypeVar("ClientT", bound=AwsClient)


class AwsSink(Sink[AwsOptionsT], Concurrent, Referring, Generic[AwsOptionsT, ClientT]):
    """A sink that sends up to ten messages in each call, with several calls in flight. boto3's own retries are off:
    only the relay retries.
    """

    shadows = True
    # Refused credentials defer the messages, so the relay does not open the sink again.
    secrets_interval_s = 5.0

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

    def capacity(self, destination: str | None = None) -> Capacity | None:
        in_flight, sole = self.config.options.in_flight, self.sole_destination
        reserved = 0 if sole else (in_flight + 2) // 4
        name = destination or sole or ""
        if name.endswith(".fifo") and not self.config.ordered:
            # The relay knows no message groups, so only a whole batch keeps them in order.
            return None if sole else Capacity(in_flight, 1, sys.maxsize, reserved, keeps_order=True)
        limit = client.concurrency.get(name) if (client := self._client) else None
        calls = limit.calls if limit and limit.is_throttled else in_flight
        return Capacity(in_flight, min(calls, in_flight - reserved), MAX_ENTRIES, reserved)

    def destination(self, message: Message) -> str | None:
        return self._maker.destination_of(message)

    def check_references(self) -> None:
        if len(self.config.options.attributes) >= MOST_NAMED:
            raise BadOption("attributes", f"at most {MOST_NAMED - 1} names with large_payloads, which needs one more")

    def body_of(self, message: Message) -> bytes:
        return self._maker.body_of(message)

    def with_reference(self, message: Message, reference: Reference) -> Message:
        # It keeps its data: the entry states the stored body's size and encoding.
        return message._replace(headers={**message.headers, REFERENCE: reference})

    def open(self) -> None:
        self._open()

    def send(self, batch: Batch) -> Sequence[Outcome]:
        if not batch.messages:
            return []
        sender = BatchSender(batch, self.config, self._maker, client := self._open())
        try:
            return sender.run()
        finally:
            if (sender.failures.bad_credentials or sender.abandoned) and client is self._client:
                # A fresh session reads fresh credentials, and has no call in flight whose answer nobody waits for.
                self.close()

    def close(self) -> None:
        with self._lock:
            client, self._client = self._client, None
        if client is not None:
            client.close()

    def _open(self) -> ClientT:
        with self._lock:
            if self._client is None:
                self._client = self._connect(self.config)
            return self._client
