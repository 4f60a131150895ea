"""The optional parts of the contract for sinks whose messages end one by one. `sinks.runtime.scheduling` calls them."""

import math
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextvars import Context
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from sinks.base import DELIVERED, Cancellation, Defer, Message, Outcome, Reject, Retry, SinkUnavailable
from sinks.receipts import Receipts

SMALL_SEND_BYTES: Final = 64 * 2**10
"""If a send of at most this size times out, the link's bandwidth is not considered to be the cause."""


class Capacity(NamedTuple):
    """The calls that one instance of a sink takes at the same time. Each running call has one *slot*."""

    calls: int
    """The maximum number of calls for all destinations together."""
    calls_per_destination: int
    """The maximum number of calls for one destination."""
    messages: int = 1
    """The maximum number of messages in a call."""
    call_bytes: int = sys.maxsize
    """The maximum number of data bytes in a call with several messages."""
    reserved: int = 0
    """How many of the `calls` are kept for destinations that have no running call."""
    has_contention: bool = False
    """True if the sink has other destinations that contend for its slots."""
    is_apart: bool = False
    """True if the destination's calls do not count towards `calls`."""
    keeps_order: bool = False
    """True if the destination needs its lanes in order although the sink is unordered. A call then takes several
    messages of a lane, a failure does not stop the lane, and no message is parked as overflow.
    """
    timeout_s: float = math.inf
    """The time limit of a call over the network. After a timeout, the destination gets fewer bytes at once."""


@dataclass(frozen=True, slots=True)
class AmbiguousFailure:
    """A failure that may be the message's fault or the destination's. The `FailureClassifier` decides which."""

    reason: str
    after: float = 0.0
    """The minimum delay before the next try, in seconds."""
    outage: Defer | None = None
    """The outcome if the destination is at fault; None if this failure never stops a destination."""
    may_count: bool = False
    """True if the failure uses up an attempt, once the message is known to be at fault."""


@dataclass(frozen=True, slots=True)
class Failed(Defer):
    """The outcome of each message of a call that ended in an exception: `SinkUnavailable`, or else a bug."""

    error: BaseException | None = None


def failed(error: BaseException) -> Failed:
    """Return the outcome for an exception. Only `SinkUnavailable` is quoted: other texts may contain a payload."""
    reason = error.reason if isinstance(error, SinkUnavailable) else f"{type(error).__name__} in the sink"
    return Failed(reason, None, error)


Result = Outcome | AmbiguousFailure


def count_failures(results: Sequence[Result]) -> int:
    """Count the failures among a sink's results. A message that only waits, such as a snoozed job, has not failed."""
    return sum(
        result.counted if isinstance(result, Retry) else isinstance(result, AmbiguousFailure | Defer | Reject)
        for result in results
        if result is not DELIVERED
    )


@dataclass(slots=True, eq=False)
class Origin:
    """The metadata that all messages of one claim, or of one fetch from a broker, share."""

    claimed_us: int
    """The time of the fetch, in microseconds since 1970."""
    receipts: Receipts | None
    cancellation: Cancellation
    context: Context
    """The context that holds the messages' trace span."""
    start_by: float
    """The `time.monotonic()` after which none of the messages may start."""
    max_attempts: int = field(default=sys.maxsize, kw_only=True)
    """The sink's limit of attempts."""
    own_max_attempts: Mapping[int, int] = field(default_factory=dict, kw_only=True)
    """The `max_attempts` of the messages that have their own, by id."""
    in_doubt: set[int] = field(default_factory=set, kw_only=True)
    """As `Batch.in_doubt`."""
    unstarted: int = field(default=0, init=False)
    """The number of its messages that wait in a scheduler."""


@dataclass(slots=True, eq=False)
class Call:
    """One request to a destination, or one run of a function."""

    messages: Sequence[Message]
    destination: str | None
    origin: Origin
    on_end: Callable[[Call, Sequence[Result]], None]
    on_stuck: Callable[[Call], None] = field(default=lambda call: None, kw_only=True)

    def end(self, results: Sequence[Result]) -> None:
        """Report one result for each message, from any thread. That thread may then start the next calls. Only the
        first report counts.
        """
        self.on_end(self, results)

    def fail(self, error: BaseException) -> None:
        """End the call with an exception."""
        self.end([failed(error)] * len(self.messages))

    def release_slot(self) -> None:
        """Report a stuck job, from any thread, also repeatedly. Its call keeps its messages until it ends, but no
        longer counts against any limit.
        """
        self.on_stuck(self)


class Concurrent(ABC):
    """A sink that makes single calls, which have no fence. The scheduler decides which call starts when."""

    has_broker: bool = True
    """False if the destinations have nothing in common, so that a fault of one says nothing about the sink."""

    @property
    def takes_calls(self) -> bool:
        """False if the relay has to send whole batches all the same, because of the sink's options."""
        return True

    @abstractmethod
    def capacity(self, destination: str | None = None) -> Capacity:
        """Return the current limits, for one destination or in general."""

    @abstractmethod
    def start(self, call: Call) -> None:
        """Start a call without blocking, and see to it that the call ends in time. Any thread may do this, also during
        `open` and `close`. An exception ends the call, as `Call.fail` does.
        """

    def stop(self, call: Call) -> None:
        """Ask a running call to end early, because an operator has cancelled it. Any thread may ask, also repeatedly.
        It does not block.
        """

    def lane(self, message: Message, destination: str | None) -> str | None:
        """Return the name of a message's lane, for a destination with `keeps_order` in an unordered sink."""
        return None


class Uploading(Concurrent):
    """A sink that has to upload some messages before it can send them. Each upload is a call."""

    @abstractmethod
    def is_large(self, message: Message) -> bool:
        """Return whether a message needs an upload."""

    @abstractmethod
    def plan_upload(self, message: Message) -> Message:
        """Return a large message with its body encoded. Call it in the thread that sends, which owns the encoders.

        If the sink does not take calls, `start` only uploads such a message. `send` then takes it, also if the upload
        has failed.
        """
