"""The contract between the relay and a broker.

Its optional parts are in `window.py`, `receipts.py`, `references.py` and `doctor.py`.

A sink gets a batch and returns one outcome for each message, in order. It never retries, never sleeps and never touches
PostgreSQL: the relay alone decides what happens next. To write one:

1. subclass `Sink`, with an `Options` model for its own configuration keys;
2. name the class in the entry-point group ``outbox_relay.sinks``;
3. run the contract suite over it.
"""

import json
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar
from uuid import UUID, uuid4

from sinks.contract.options import BadClient as BadClient
from sinks.contract.options import BadOption as BadOption
from sinks.contract.options import MissingExtra as MissingExtra
from sinks.contract.options import SinkOptions as SinkOptions
from sinks.contract.outcomes import ARRIVED as ARRIVED
from sinks.contract.outcomes import DELIVERED as DELIVERED
from sinks.contract.outcomes import LONGEST_TRACEBACK as LONGEST_TRACEBACK
from sinks.contract.outcomes import ClaimRevoked as ClaimRevoked
from sinks.contract.outcomes import Defer as Defer
from sinks.contract.outcomes import Delivered as Delivered
from sinks.contract.outcomes import Outcome as Outcome
from sinks.contract.outcomes import Reject as Reject
from sinks.contract.outcomes import Retry as Retry
from sinks.contract.outcomes import SinkUnavailable as SinkUnavailable
from sinks.contract.outcomes import Traced as Traced
from sinks.contract.outcomes import Unsendable as Unsendable
from sinks.receipts import Receipts

SHADOW = "relay.shadow"
"""The name of the header that marks a shadow copy, which no consumer may run.

Its value is "apart" if the copy goes to a separate `-shadow` destination, and "marked" if it goes to the real one.
"""

REPLAY = "relay.replay"
"""The header of a message that is replayed from history under its old `message_id`. Its value is the replay's
number."""


class Number(float):
    """A number in a header. `text` keeps the original digits, because a float may lose precision."""

    def __init__(self, text: str) -> None:
        self.text = text


_HEADERS_DECODER = json.JSONDecoder(parse_float=Number)  # `json.loads` would build a decoder for each message.


def read_headers(text: bytes | bytearray | str) -> Any:
    """Parse headers from JSON. A number with a fraction or an exponent becomes a `Number`."""
    return _HEADERS_DECODER.decode(text if isinstance(text, str) else text.decode(errors="surrogatepass"))


class Message(NamedTuple):
    """One row to deliver to one sink, as it was written. Exactly one of `payload`, `body` is set."""

    id: int
    kind: str
    key: str | None
    payload: bytes | None
    """JSON text, byte for byte as the application wrote it. Embed it as it is, without parsing and serializing it."""
    body: bytes | None
    """The content of a message that is not JSON, such as Avro or Protobuf; None if it has a `payload`."""
    headers: Mapping[str, Any]
    """The message's headers, parsed from JSON. A number with a fraction or an exponent is a `Number`."""
    message_id: UUID
    """The idempotency key, which stays the same across retries and duplicates."""
    attempts: int
    """The number of this attempt, from 1. Uncounted sends, such as those in an outage, are not included."""
    created_us: int
    """The time of the insert by the database's clock, in microseconds since 1970."""
    prior_tokens: tuple[UUID, ...] = ()
    """The tokens of this message's earlier claims whose outcome is unknown."""

    @property
    def data(self) -> bytes:
        """The payload or the body, whichever the message has."""
        return self.payload if self.payload is not None else self.body or b""


def never() -> bool:
    return False


@dataclass(frozen=True, slots=True)
class Cancellation:
    """The callbacks by which a sink learns that it must stop sending a batch."""

    lost: Callable[[], bool] = never
    """Returns True once another relay may own the batch's messages."""
    stopping: Callable[[], bool] = never
    """Returns True once the relay is shutting down, or the send has used up its time budget."""


NEVER = Cancellation()


@dataclass(frozen=True, slots=True)
class Batch:
    """The messages of one claim, in id order."""

    token: UUID
    """The claim's token. The same batch may be sent again under it if the result of a send is unknown."""
    messages: Sequence[Message]
    claimed_us: int
    """The time of the claim by the database's clock, in microseconds since 1970."""
    settled: Sequence[UUID] = ()
    """The tokens of this worker's earlier claims that are permanently settled.

    A fenced sink may delete their fence records.
    """
    withdrawn: frozenset[int] = frozenset()
    """The ids of messages that the relay has given up on, and that must not be sent. Only a fenced sink gets these. The
    sink stops earlier claims from delivering them. It returns `Delivered(before=True)` for those that were already
    delivered, and `Reject` for the rest.
    """
    cancellation: Cancellation = field(default=NEVER, compare=False)
    receipts: Receipts | None = field(default=None, compare=False)
    """Set during a cut-over and for a sink with history: the sink records here where each message went."""
    withheld: frozenset[int] = frozenset()
    """Ids of messages that are in the claim but not in this batch. If the claim is lost, they too get its token as a
    prior token, so a fenced sink must record that it did not send them."""
    in_doubt: set[int] = field(default_factory=set, compare=False)
    """A sink without a fence adds the ids of the messages that the broker may have although it did not confirm them.

    It is then too late to cancel these messages, and a cut-over's rollback does not return them. If the set is empty,
    `SinkUnavailable(unknown=True)` puts the whole batch in doubt.
    """

    def lost(self) -> bool:
        """Return True once another relay may own the messages. A sink that sends in several steps checks this before
        each step, and then sends nothing more. The relay ignores the outcomes of the rest."""
        return self.cancellation.lost()

    def stopping(self) -> bool:
        """Return True once the relay is shutting down, or this send has used up its time budget. A slow sink checks
        this before each message. If it is True, the sink starts no further message, and returns `Defer` without a
        destination for the rest. The relay does not treat that as an outage. The budget usually ends two seconds after
        the first call of this method.
        """
        return self.cancellation.stopping()


OptionsT_co = TypeVar("OptionsT_co", bound=SinkOptions, covariant=True, default=Any)


@dataclass(frozen=True, slots=True)
class SinkConfig(Generic[OptionsT_co]):
    """The configuration that a `Sink` is constructed with."""

    name: str
    options: OptionsT_co
    """An instance of the sink's own `Options`."""
    send_timeout: float = 10.0
    """Seconds within which every call to the broker must end."""
    ordered: bool = False
    """True if the sink is ordered by key. No message may then overtake a failed earlier message with the same key."""
    client: Mapping[str, Any] = field(default_factory=dict)
    """Options for the broker's client library, passed on unchanged."""
    has_window: bool = False
    """True if the relay limits how many of the sink's messages wait in the broker."""


class Sink(ABC, Generic[OptionsT_co]):
    """The base class of sinks. An instance is used by one thread, so a sink with four workers has four instances.

    Name your options model twice: as the attribute `Options`, and for the type checker in `Sink[MyOptions]`.
    """

    Options: ClassVar[type[SinkOptions]] = SinkOptions
    fenced: bool = False
    """True if the broker can reject a stale or repeated send.

    After a send with an unknown outcome, the relay then sends again under the same token, and gives later claims that
    token in `Message.prior_tokens`. If this depends on options, set it in `__init__`.
    """
    largest: int | None = None
    """The size in bytes of the largest message that the broker takes; None if it is not known.

    The relay does not read a larger message from the outbox, and an adoption does not move a larger job into it.
    """
    shadows: ClassVar[bool] = False
    """True if the sink can send shadow copies to separate `-shadow` destinations; see `sinks.wire.destination_of`."""

    def __init__(self, config: SinkConfig[OptionsT_co]) -> None:
        self.config = config

    @classmethod
    def schedule_ahead_s(cls, options: Any) -> int | None:
        """Return how many seconds before its `run_at` a message may be sent, for a broker that delays it itself.

        The header `relay.at` of such a message holds its due time, in seconds since 1970. With None, the relay keeps
        scheduled messages until they are due.
        """
        return None

    @classmethod
    def takes_hand_over(cls, options: Any) -> bool:
        """Return whether a job with the header `relay.at` never runs before that time, however early it is sent.

        `relay messages hand-over` works only for such a sink.
        """
        return False

    @classmethod
    def deduplication_s(cls, options: Any) -> float | None:
        """Return the broker's deduplication window: the seconds during which it acknowledges a repeated `message_id`
        but drops the message. Return None if the broker does not deduplicate, and `math.inf` if the window is
        unlimited. `relay dead requeue --wait` uses this to avoid reporting a dropped message as delivered.
        """
        return None

    @classmethod
    def defaults(cls, options: Any) -> Mapping[str, Any]:
        """Return this sink's defaults for the settings that all sinks share, such as `batch_messages`."""
        return {}

    @classmethod
    def orders_by_default(cls, options: Any, client: Mapping[str, Any]) -> bool | None:
        """Return whether the sink is ordered if its configuration omits `order`.

        `relay apply` may run without the broker's secrets. `options` then lacks the settings that refer to them. Return
        None if the answer depends on such a setting.
        """
        return False

    def fingerprint(self) -> str:
        """Return one line without secrets that identifies the broker and the naming of destinations.

        The relay compares fingerprints to detect processes that would send one sink's messages to different places.
        Leave out options that only change how a message is sent.
        """
        return f"{type(self).__module__}.{type(self).__qualname__}"

    @property
    def clients_replaced(self) -> int:
        """The number of times this instance replaced its broker client after a fatal error. Exported as a metric."""
        return 0

    @property
    def messages_dropped(self) -> int:
        """The number of messages that this instance reported as delivered although they had no subscriber, because its
        options say so. Exported as a metric."""
        return 0

    @property
    def sole_destination(self) -> str | None:
        """The name of the topic, queue or stream that gets all of this sink's messages; None if it depends on the
        message. If that destination is unavailable, the relay treats the whole sink as unavailable."""
        return None

    def destination(self, message: Message) -> str | None:
        """Return a message's topic, queue or stream, named as in `Defer.destination`; None if unknown before the send.

        The relay uses this to withhold messages for an unavailable destination, except for a few that test it. It calls
        this method from any thread, also before `open`.
        """
        return None

    def new_token(self) -> UUID:
        """Return a new token for the next claim. A fenced sink may override this to encode its own data in the
        token."""
        return uuid4()

    def open(self) -> None:
        """Prepare to send. May be called again after `close`.

        Raises:
            SinkUnavailable: the broker cannot be reached now; the relay tries again later.
        """

    def ask(self) -> bool:
        """Ping the broker while the sink is idle. Return True if it responded, False if this sink has no way to check.

        Raises:
            SinkUnavailable: the broker did not respond.
        """
        return False

    @abstractmethod
    def send(self, batch: Batch) -> Sequence[Outcome]:
        """Send a batch to the broker; return one outcome for each message, in order.

        If `config.ordered` is true, never send a message if an earlier one of the batch with the same key was not
        delivered. `sinks.key_order.BatchOutcomes` tracks this.

        Do not retry or back off. A refusal by the broker must not change how the sink handles the next batch. The relay
        relies on that to keep healthy messages moving.

        Raises:
            SinkUnavailable: the whole broker is unavailable.
            ClaimRevoked: the broker's fence refused the batch, because a later claim owns its messages.
        """

    def longest_send(self, batch: Batch) -> float:
        """Return the seconds that `send` may take for this batch. If it takes much longer, `/livez` reports the relay
        stuck."""
        return self.config.send_timeout

    def close(self) -> None:
        """Release connections. Never raises; may be called twice."""
