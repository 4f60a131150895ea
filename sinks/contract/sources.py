"""An optional part of the contract, which lets a local sink consume the messages in another sink's broker.

`relay/python_jobs/consuming/` runs the messages. A `Source` only fetches, keeps and acknowledges them.
"""

import json
import math
import re
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, ClassVar, Final, NamedTuple

from pydantic import AfterValidator, BeforeValidator, Field

from sinks.base import BadOption, Message, SinkOptions

JOB: Final = "relay.job"
"""The header for metadata that a handler needs and the broker cannot carry. `ForHandlers` writes it."""

UNREADABLE: Final = "relay.unreadable"
"""The kind of the dead message that stands for a record which cannot be read."""

NO_HANDLER: Final = "no handler for this kind"
"""The `Defer` reason for a kind without a handler. That is not an outage, and the message waits in the outbox."""

Names = Annotated[
    tuple[Annotated[str, Field(min_length=1)], ...],
    BeforeValidator(lambda names: [names] if isinstance(names, str) else names),
]


def _check_group(group: str) -> str:
    if not re.fullmatch(r"[!-~]{1,255}", group):
        raise ValueError("a name of 1 to 255 ASCII characters, without spaces")
    return group


class Consume(SinkOptions):
    """The broker from which a local sink also takes messages. See docs/jobs/brokers.md."""

    sink: str
    """The name of the Kafka, SQS or Redis Streams sink to read from. Its connection settings are used."""
    group: Annotated[str, AfterValidator(_check_group)] | None = None
    """The consumer group. The default is this sink's name. SQS has no groups: there it only labels the failures."""
    destinations: Names = ()
    """The topics, the stream or the queue to read. The default is the other sink's, unless that depends on the message.

    Kafka takes several, and patterns with `*` and `?`.
    """
    kinds: Annotated[Names, Field(min_length=1)] = ("*",)
    """The patterns of the kinds to run. Other messages are acknowledged without a run, but stay in an SQS queue."""
    foreign_kind: Annotated[str, Field(min_length=1, max_length=255)] | None = None
    """The kind given to records that are neither the relay's messages nor CloudEvents.

    Without it, `kinds` skips them, or else they become dead messages.
    """


@dataclass(frozen=True, slots=True)
class Subscription:
    """The settings with which one local sink consumes a broker."""

    group: str
    destinations: tuple[str, ...]
    """Empty for the one destination of the broker's sink."""
    kinds: tuple[str, ...]
    ordered: bool
    lease_s: float
    """The seconds after which the broker gives a silent consumer's messages to another."""
    foreign_kind: str | None = None
    """The kind of the records that none of our sinks wrote. Without one, they have a `problem`."""
    fetch_bytes: int = 4 * 2**20
    """A fetch takes no further records once it has this many bytes."""

    def destinations_or(self, template: str, sink: str, what: str) -> tuple[str, ...]:
        """Return `destinations`, or else the one name that the template of the broker's `sink` gives.

        Raises:
            BadOption: the name depends on the message.
        """
        name = template.replace("{sink}", sink)
        if not self.destinations and "{" in name.replace("{{", ""):
            raise BadOption("consume", f'destinations with the {what} to read, as sink "{sink}" writes to "{template}"')
        return self.destinations or (name.replace("{{", "{").replace("}}", "}"),)


class BrokerLease:
    """A broker's promise that only this consumer has some records, such as a partition's. Once lost, it stays lost."""

    __slots__ = ("is_ending", "keys_since", "until")
    SHARE: Final = 0.9
    """The fraction of the broker's lease that a source relies on. The rest leaves time to stop a lost lease's jobs."""

    def __init__(self, until: float, keys_since: float = -math.inf) -> None:
        self.until = until
        """The `time.monotonic()` from which another consumer may have the records."""
        self.keys_since = keys_since
        """The `time.monotonic()` by which other consumers have stored any failed messages that precede these records.
        If the outbox's waiting keys were read before this time, some keys may be missing.
        """
        self.is_ending = False
        """True once none of the records may start, because they are about to go to another consumer."""

    def is_lost(self) -> bool:
        return time.monotonic() >= self.until

    def renew(self, until: float) -> None:
        if not self.is_lost():
            self.until = until

    def lose(self) -> None:
        self.until = -math.inf


@dataclass(slots=True, eq=False)
class Record:
    """A message that was fetched from a broker, and is not acknowledged yet."""

    message: Message
    lease: BrokerLease
    position: Any
    """What the source needs to acknowledge the record, such as its offset."""
    crashes: int = 0
    """The number of consumers that had the record before, and neither acknowledged nor released it."""
    max_attempts: int | None = None
    expires_at: float | None = None
    """The time from which the job must not start, in seconds since 1970."""
    problem: str | None = None
    """The reason why the record cannot be read. `message` then has its raw content."""
    may_be_passed_over: bool = False
    """True if `crashes` may also count consumers that only passed the record over, as they do not run its kind."""
    may_be_repeated: bool = False
    """True if another consumer may have stored the record in the outbox, but failed to acknowledge it."""
    is_foreign: bool = False
    """True if the record has a `problem` because no relay wrote it. A consumer with `kinds` skips the record."""


class Measurement(NamedTuple):
    """The backlog of a group in its broker."""

    messages: int
    """About how many messages the group has not acknowledged."""
    oldest_seconds: float | None = None
    """The age of the oldest unacknowledged message; 0 without a lag, and None if the broker does not report it."""
    lost: int = 0
    """The messages that the broker has deleted ahead of the group, and that no consumer has reported yet. A loss of
    unknown size counts as 1."""
    retention_seconds: float | None = None
    """The age at which the broker deletes a message, even an unread one. None without a known limit."""
    group_retention_seconds: float | None = None
    """The time after which the broker forgets a group without members. None without a known limit."""


class Observer:
    """Receives what a source learns about the broker's backlog while it reads. This base class ignores it."""

    def note_loss(self, messages: int) -> None:
        """Note that the broker has deleted messages before the group ran them. A loss of unknown size counts as 1."""

    def note_received(self, sent_at: float) -> None:
        """Note when a message that has just come was sent, in seconds since 1970. It serves to estimate the age of the
        backlog, so only a source whose `measure` lacks that age calls it.
        """


@dataclass(frozen=True, slots=True)
class Owner:
    """The fetcher, as its source sees it."""

    wake: threading.Event = field(default_factory=threading.Event)
    """Set when the fetcher has something to do. A source may wait for it, and its own threads may set it."""
    wind_down: Callable[[Collection[BrokerLease]], None] = lambda leases: None
    """Lets the running jobs of these leases end, for a limited time. It calls `acknowledge`, but never `fetch`."""
    observer: Observer = field(default_factory=Observer)
    relay_id: str = ""
    """Six hexadecimal digits that identify the relay process. A source may show them to others: see `relay_ids`."""


class Source(ABC):
    """One member of a consumer group. One thread uses it, and the constructor does not connect.

    The methods that call the broker raise `SinkUnavailable`. The source stays usable after that.
    """

    @abstractmethod
    def fetch(self, most: int, wait_s: float) -> Sequence[Record]:
        """Return up to about `most` records, with each key's records in order. If none are available, wait about
        `wait_s` seconds.

        It also joins the group, sends acknowledgements and renews leases. So it is called often, even for 0 records.
        Only the broker's answer renews a lease, which then counts from the time of the request.
        """

    @abstractmethod
    def acknowledge(self, records: Sequence[Record], *, are_stored: bool = False) -> None:
        """Note that these records have succeeded, or `are_stored` in the outbox. It neither blocks nor raises: `fetch`
        and `close` tell the broker.
        """

    def pass_over(self, records: Sequence[Record]) -> Sequence[float]:
        """Note that this consumer does not want these records. It neither blocks nor raises.

        A broker without groups must keep them for other consumers. Return, for each record that it keeps, the
        `time.monotonic()` until which no consumer gets it.
        """
        self.acknowledge(records)
        return ()

    def release(self, records: Sequence[Record]) -> None:
        """Note that these records, which have not started, are for other consumers. It neither blocks nor raises."""

    @abstractmethod
    def close(self) -> None:
        """Send the acknowledgements, release all other records, and leave the group. It never raises. A later `fetch`
        joins again.
        """

    @abstractmethod
    def lag(self) -> int:
        """Return about how many messages the group has not acknowledged. It does not join; call `close` afterwards."""

    def measure(self) -> Measurement:
        """Return the lag with all else that the broker tells about the backlog. It is used like `lag`, but a relay
        calls it every few seconds, so it should keep its connections until `close`.
        """
        return Measurement(self.lag())

    @abstractmethod
    def rewind(self, to_ms: int) -> None:
        """Make the group go on from the first message at or after this time, in milliseconds since 1970.

        Raises:
            CannotRewind: nothing was changed.
        """

    def relay_ids(self) -> Collection[str]:
        """Return the `Owner.relay_id` of the group's current ordered consumers, as far as the broker knows them.

        Only commands call it. It does not join the group; call `close` afterwards.
        """
        return ()

    def conflict_with(self, other: Source) -> str | None:
        """Return the cause and the remedy if each message would reach only one of the two sources; else None.

        It compares the configurations, and does not connect. The text continues the words 'sink "OTHER" also reads'.
        """
        return None


class CannotRewind(Exception):
    """The broker keeps no log, or the group is in use. The text names the remedy."""


class ForHandlers:
    """A mixin for a sink whose messages can reach a local sink, perhaps by way of another broker."""

    sends_keys: ClassVar[bool] = True
    """False if the broker's format has no place for a message's key."""

    @classmethod
    def for_handlers(cls, message: Message, max_attempts: int | None, expires_at: float | None) -> Message:
        """Return the message with the header `JOB`, unless the broker's format carries all its metadata anyway.

        `expires_at` is in seconds since 1970.
        """
        job: dict[str, Any] = {}
        if max_attempts is not None:
            job["max_attempts"] = max_attempts
        if expires_at is not None:
            job["expires_at"] = expires_at
        if message.key is not None and not cls.sends_keys:
            job["key"] = message.key
        if message.body is not None:
            job["body"] = True
        if json_headers := [name for name, value in message.headers.items() if not isinstance(value, str)]:
            job["json"] = json_headers
        if not job and JOB not in message.headers:
            return message
        return message._replace(headers={**message.headers, JOB: json.dumps(job, separators=(",", ":"))})


class Consumable(ForHandlers, ABC):
    """A mixin for a sink whose messages a local sink can read."""

    @classmethod
    def is_read_in_order(cls, options: Any, destinations: Sequence[str]) -> bool | None:
        """Return whether an ordered local sink can read these destinations. None is as in `Sink.orders_by_default`."""
        return True

    @abstractmethod
    def source(self, subscription: Subscription, owner: Owner) -> Source:
        """Return a new source, which shares no connection with this sink.

        Raises:
            BadOption: the subscription cannot be served. The name is that of the local sink's key.
        """
