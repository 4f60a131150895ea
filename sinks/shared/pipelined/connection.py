"""The interface between `PipelinedSink` and a broker's connection, and the batch state that the two share."""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final, Protocol

from sinks.base import Batch, Defer, Delivered, Outcome, SinkUnavailable
from sinks.key_order import BatchOutcomes
from sinks.receipts import Receipt, digest

SLICE: Final = 100
"""The number of messages that are encoded for the wire between two writes to the socket."""


class Encoded(Protocol):
    """A message in the form in which its broker takes it."""

    @property
    def position(self) -> int:
        """The message's position in the batch."""

    @property
    def destination(self) -> str:
        """The routing key or subject."""


async def in_slices[EncodedT: Encoded](messages: Sequence[EncodedT]) -> AsyncIterator[Sequence[EncodedT]]:
    """Yield a few messages at a time, and let the loop write each slice, so that the broker works meanwhile."""
    for start in range(0, len(messages), SLICE):
        yield messages[start : start + SLICE]
        await asyncio.sleep(0)


class Paused(Exception):
    """The broker has paused publishing, and will announce the end on this connection. The error's text is the
    reason.
    """


class Transfer:
    """The progress of one batch. `seconds` is the sink's `send_timeout`."""

    def __init__(self, batch: Batch, seconds: float, *, ordered: bool) -> None:
        now = time.monotonic()
        self._start_deadline = now + 0.4 * seconds
        self.answers_end = now + 0.8 * seconds
        """The `time.monotonic()` until which answers are awaited. The remaining time is for pinging the broker."""
        self.end = now + seconds
        self.outcomes = BatchOutcomes(batch.messages, ordered=ordered)
        self.in_flight: dict[int, Encoded] = {}
        """The messages that were published and are not answered, by position."""
        self.suspects_server = False
        """True if a message failed as it would on a server that is cut off from its cluster."""
        self._batch = batch
        self._has_begun = False

    def may_publish(self) -> bool:
        """Return whether the claim is still held, and there is time left for the answers to further messages."""
        return not self._batch.lost() and (not self._has_begun or time.monotonic() < self._start_deadline)

    def publishing(self, messages: Iterable[Encoded]) -> None:
        self._has_begun = True
        self.in_flight.update({message.position: message for message in messages})

    def answered(self, message: Encoded, outcome: Outcome, broker_position: str | None = None) -> None:
        """Set a message's outcome. `broker_position` is the broker's identifier of the stored copy, if it has one."""
        self.in_flight.pop(message.position, None)
        self.outcomes[message.position] = outcome
        if self._batch.receipts is not None and isinstance(outcome, Delivered):
            outbox_message = self._batch.messages[message.position]
            self._batch.receipts.by_id[outbox_message.id] = Receipt(
                message.destination, digest(outbox_message.data), broker_position
            )

    def mark_in_doubt(self, messages: Iterable[Encoded]) -> None:
        """Record that these messages may have arrived, although they are not confirmed."""
        self._batch.in_doubt.update(self._batch.messages[message.position].id for message in messages)

    def give_up(self) -> list[Encoded]:
        """Stop waiting for the messages in flight, and return them. They are in doubt, and have no outcome."""
        messages = list(self.in_flight.values())
        self.in_flight.clear()
        self.mark_in_doubt(messages)
        return messages

    def defer_unanswered(self, reason: str) -> None:
        """Make the destinations of the messages in flight unavailable."""
        self.suspects_server = True
        for message in self.give_up():
            self.outcomes[message.position] = Defer(reason, message.destination)


class Connection[EncodedT: Encoded](ABC):
    """One connection to one server. It is never reopened, and its coroutines run in one `ConnectionLoop`.

    The coroutines raise `SinkUnavailable` once the connection has failed.
    """

    def __init__(self) -> None:
        self.failure: str | None = None
        """The reason why the connection has ended; None while it works."""
        self._changed = asyncio.Event()

    @abstractmethod
    async def open(self) -> None:
        """Connect and log in."""

    @abstractmethod
    async def publish(self, wave: Sequence[EncodedT], transfer: Transfer) -> None:
        """Publish messages that need no order among them, and record the answers in `transfer`.

        A message may be left without an outcome only once `transfer.may_publish` is false. May raise `Paused`.
        """

    @abstractmethod
    async def ping(self) -> bool:
        """Wait for a round trip to the server, and return True; or return False at once if that is not possible now."""

    @abstractmethod
    async def close(self) -> None:
        """Disconnect, in whatever state the connection is."""

    def wake(self, *_: object) -> None:
        """Make `until` check its condition again."""
        self._changed.set()

    def fail(self, reason: str) -> None:
        """Mark the connection as ended. The first reason is kept."""
        self.failure = self.failure or reason
        self.wake()

    async def until(self, condition: Callable[[], object], end: float | None = None) -> bool:
        """Wait until `condition()` is true and return True, or until `time.monotonic()` is `end` and return False."""
        with suppress(TimeoutError):
            async with asyncio.timeout(None if end is None else end - time.monotonic()):
                while not condition():
                    if self.failure is not None:
                        raise SinkUnavailable(self.failure, unknown=False)
                    self._changed.clear()
                    await self._changed.wait()
        return bool(condition())
