"""The wrapper that stores a sink's large payloads, and passes the sink references in their place.

An object holds the broker's whole body, because a bare payload would need a rule for each envelope and each schema. A
storage that fails counts as one unavailable destination, so that small messages go on. The wrapper learns a broker's
size limit from its refusals, because limits differ by destination, and few can be read without further permissions.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final, NamedTuple, cast
from uuid import UUID, uuid4

from sinks.base import (
    DELIVERED,
    BadOption,
    Batch,
    Defer,
    Message,
    MissingExtra,
    Outcome,
    Reject,
    Retry,
    Sink,
    Unsendable,
)
from sinks.contract.concurrency import AmbiguousFailure, Call, Capacity, Concurrent, Result, Uploading
from sinks.doctor import Backlog, Examined, Finding
from sinks.key_order import NOT_SENT, BatchOutcomes
from sinks.large_payloads.labels import label_of
from sinks.large_payloads.options import LargePayloads
from sinks.references import REFERENCE_NAMES, Referring
from sinks.runtime.executors import ThreadPool

if TYPE_CHECKING:
    from sinks.large_payloads.storage import Storage

COLLECT_AFTER_BYTES: Final = 32 * 2**20
"""The bytes of large payloads after which garbage is collected. Python's own trigger counts objects and not bytes, and
a client's exception can keep a whole batch alive in a cycle."""
UPLOADS: Final = Capacity(2, 2, has_contention=True)
"""The number of concurrent uploads for a sink that sends whole batches. Each upload keeps its message in memory."""
UPLOADS_WITH_SENDS: Final = Capacity(4, 4, has_contention=True, is_apart=True)
"""The number of concurrent uploads for a sink that sends single calls. A message keeps its slot until it is sent."""
SLOWEST_UPLOAD: Final = 100_000
"""The bytes per second below which an upload counts as stuck."""


class _PreparedBatch(NamedTuple):
    """A batch whose large payloads are stored."""

    batch: Batch
    """The messages that the sink gets."""
    early_outcomes: list[Outcome | None]
    """The outcome of each message in the original batch, or None if the message is passed on to the sink."""


class _Upload(Message):
    """A large message, with the state of its upload."""

    pending: bytes | None = None
    """The body that is still to be stored."""
    result: Message | Defer
    """The message to pass on to the sink, or a `Defer`. The value is final once `pending` is None."""


def open_storage(options: LargePayloads, sink: str, timeout: float, *, patient: bool = False) -> Storage:
    """Return a sink's storage, without connecting. Raises `BadOption` for invalid options, or without boto3."""
    if find_spec("boto3") is None:
        raise MissingExtra("large_payloads", "s3")
    from sinks.large_payloads.storage import Storage

    return Storage(options, sink, timeout, patient=patient)


class LargePayloadSink(Sink, Uploading, Examined):
    """Wraps `sink`, and uploads its large payloads.

    The relay treats the storage as one more destination of that sink. While the storage is down, large messages wait,
    and so do later messages with the same keys. All other messages are still sent.

    Raises `BadOption` if the sink cannot send references.
    """

    # Refused credentials defer the messages, so the relay does not open the sink again.

    def __init__(self, sink: Sink, options: LargePayloads) -> None:
        super().__init__(sink.config)
        if not isinstance(sink, Referring):
            types = "kafka, nats, rabbitmq, redis-stream, sns and sqs"
            raise BadOption("large_payloads", f"this table only for {types}: other consumers cannot fetch a payload")
        sink.check_references()
        self.fenced = sink.fenced
        self._sink: Sink = sink
        self._referring: Referring = sink
        self._options = options
        self._url = options.url(sink.config.name)
        self._storage = open_storage(options, sink.config.name, sink.config.send_timeout)
        self._threshold = options.above or min(sink.inline_bytes, sink.largest or sink.inline_bytes)
        """The size in bytes above which a message is large. It is lowered if the broker refuses a smaller message."""
        self._batch_in_doubt: _PreparedBatch | None = None
        self._uncollected_bytes = 0
        self._threads = ThreadPool(f"uploads {sink.config.name}")

    def send(self, batch: Batch) -> Sequence[Outcome]:
        # For a repeated token, a fence returns the outcomes of the first send. So a repeated send must contain the same
        # messages.
        prepared = self._batch_in_doubt
        if prepared is None or prepared.batch.token != batch.token:
            prepared = self._prepare(batch)
        self._batch_in_doubt = prepared if self.fenced else None
        if batch.lost():
            return [NOT_SENT] * len(batch.messages)
        sink_outcomes = self._sink.send(prepared.batch)
        self._batch_in_doubt = None
        if len(sink_outcomes) != len(prepared.batch.messages):
            return ()  # The sink has lost the claim or has a bug. The relay distinguishes the two cases.
        remaining_outcomes = iter(sink_outcomes)
        # `_retry_if_too_large` may lower the threshold, so keep the value that applied when the batch was sent.
        threshold = self._threshold
        pairs = zip(batch.messages, prepared.early_outcomes, strict=True)
        return [
            early_outcome or self._retry_if_too_large(message, next(remaining_outcomes), threshold)
            for message, early_outcome in pairs
        ]

    @property
    def takes_calls(self) -> bool:
        return isinstance(self._sink, Concurrent) and self._sink.takes_calls

    def capacity(self, destination: str | None = None) -> Capacity:
        if not self.takes_calls:
            return UPLOADS
        return UPLOADS_WITH_SENDS if destination == self._url else cast(Concurrent, self._sink).capacity(destination)

    def lane(self, message: Message, destination: str | None) -> str | None:
        return cast(Concurrent, self._sink).lane(message, destination) if self.takes_calls else None

    def start(self, call: Call) -> None:
        if self.takes_calls and not any(map(self.is_large, call.messages)):
            self._prepare_call(call)()
        else:
            self._threads.run(partial(call.origin.context.copy().run, self._prepare_call, call), call.fail)

    def _prepare_call(self, call: Call) -> Callable[[], None]:
        """Upload the large messages. Return a function that passes the call on to the sink, or ends the call."""
        if not self.takes_calls:
            self._store(call.messages[0])
            return partial(call.end, [DELIVERED])  # The message is ready for its batch.
        origin = call.origin
        threshold = self._threshold
        prepared = self._prepare(Batch(uuid4(), call.messages, origin.claimed_us))

        def end(_: Call, results: Sequence[Result]) -> None:
            sink_results = iter(results)
            all_results = [early_outcome or next(sink_results) for early_outcome in prepared.early_outcomes]
            pairs = zip(call.messages, all_results, strict=True)
            call.end(
                [
                    result
                    if isinstance(result, AmbiguousFailure)
                    else self._retry_if_too_large(message, result, threshold)
                    for message, result in pairs
                ]
            )

        def pass_on() -> None:
            inner_call = Call(
                prepared.batch.messages, None if call.destination == self._url else call.destination, origin, end
            )
            try:
                if inner_call.messages and not origin.cancellation.lost():
                    cast(Concurrent, self._sink).start(inner_call)
                else:
                    inner_call.end([NOT_SENT] * len(inner_call.messages))
            except BaseException as error:  # noqa: BLE001 - no message may stop the relay
                call.fail(error)

        return pass_on

    def is_large(self, message: Message) -> bool:
        return _is_above(message, self._threshold)

    def plan_upload(self, message: Message) -> _Upload:
        upload = _Upload(*message)
        upload.result = message = _without_references(message)
        # Leave an unsendable message to the sink, which rejects it unless the fence shows an earlier delivery.
        with suppress(Unsendable, UnicodeError):
            body = self._referring.body_of(message)
            if isinstance(body, Defer):
                upload.result = body
            else:
                upload.pending = body
        return upload

    def _store(self, message: Message) -> Message | Defer:
        """Upload a large message, unless that was already tried. Return the message for the sink, or a `Defer`."""
        from sinks.large_payloads.storage import StorageError

        upload = message if isinstance(message, _Upload) else self.plan_upload(message)
        if upload.pending is not None:
            original_message = cast(Message, upload.result)
            try:
                reference = self._storage.put(original_message.message_id, upload.pending, label_of(original_message))
                upload.result = self._referring.with_reference(original_message, reference)
            except StorageError as error:
                upload.result = Defer(f"the payload cannot be stored: {error}", self._url)
            upload.pending = None
        return upload.result

    def _prepare(self, batch: Batch) -> _PreparedBatch:
        if self._uncollected_bytes > COLLECT_AFTER_BYTES:
            self._uncollected_bytes = 0
            gc.collect()
        messages = list(batch.messages)
        outcomes = BatchOutcomes(messages, ordered=self.config.ordered)
        outage: Defer | None = None
        for position in outcomes.undecided():
            message = messages[position]
            if message.id in batch.withdrawn or not self.is_large(message):
                messages[position] = _without_references(message)
                continue
            self._uncollected_bytes += len(message.data)
            if isinstance(message, _Upload) or not (outage or batch.lost() or batch.stopping()):
                result = self._store(message)
            else:
                result = outage or NOT_SENT
            if isinstance(result, Defer):
                outcomes[position] = result
                if result.destination == self._url:
                    outage = result
            else:
                messages[position] = result
        messages_to_send = [messages[position] for position in outcomes.undecided()]
        withheld_ids = frozenset(message.id for message, outcome in zip(messages, outcomes, strict=True) if outcome)
        inner_batch = replace(
            batch,
            messages=messages_to_send,
            withdrawn=batch.withdrawn - withheld_ids,
            withheld=batch.withheld | withheld_ids,
        )
        return _PreparedBatch(inner_batch, list(outcomes))

    def _retry_if_too_large(self, message: Message, outcome: Outcome, threshold: int) -> Outcome:
        """Return the sink's outcome, or a `Retry` if the broker found the message too large and a reference may fit."""
        if not (isinstance(outcome, Reject) and outcome.too_large):
            return outcome
        if not message.data or _is_above(message, threshold):
            return outcome
        self._threshold = min(self._threshold, _size(message) - 1)
        return Retry(f"to be sent by reference: {outcome.reason}", counted=False)

    def destination(self, message: Message) -> str | None:
        return self._url if _is_above(message, self._threshold) else self._sink.destination(message)

    def longest_send(self, batch: Batch) -> float:
        sizes = [len(message.data) for message in batch.messages if _is_above(message, self._threshold)]
        uploads_s = 2 * self.config.send_timeout * len(sizes) + sum(sizes) / SLOWEST_UPLOAD
        return uploads_s + self._sink.longest_send(batch)

    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        from sinks.large_payloads.doctor import examine_storage

        with closing(open_storage(self._options, self.config.name, seconds / 4)) as storage:
            yield from examine_storage(storage)
        if isinstance(self._sink, Examined):
            destinations = tuple(name for name in backlog.destinations if not name.startswith("s3://"))
            size = min(backlog.size, backlog.messages * self._threshold)
            yield from self._sink.examine(backlog._replace(destinations=destinations, size=size, largest=0), seconds)

    def fingerprint(self) -> str:
        return self._sink.fingerprint()

    @property
    def clients_replaced(self) -> int:
        return self._sink.clients_replaced

    @property
    def messages_dropped(self) -> int:
        return self._sink.messages_dropped

    @property
    def sole_destination(self) -> str | None:
        return self._sink.sole_destination

    def new_token(self) -> UUID:
        return self._sink.new_token()

    def open(self) -> None:
        self._sink.open()

    def ask(self) -> bool:
        return self._sink.ask()

    def close(self) -> None:
        self._threads.close()
        self._sink.close()
        self._storage.close()


def _without_references(message: Message) -> Message:
    """Return the message without a writer's own reference, which would make consumers read another message's body."""
    if REFERENCE_NAMES.isdisjoint(message.headers):
        return message
    return message._replace(
        headers={name: value for name, value in message.headers.items() if name not in REFERENCE_NAMES}
    )


def _size(message: Message) -> int:
    """Return the approximate size in bytes of a message's payload, kind, key and headers."""
    return len(message.data) + len(message.kind) + len(message.key or "") + len(str(message.headers or ""))


def _is_above(message: Message, size: int) -> bool:
    return bool(message.data) and _size(message) > size
