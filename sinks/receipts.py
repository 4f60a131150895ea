"""The optional part of the contract: what a sink can tell of messages after it sent them.

During a cut-over a batch has `Receipts`, and the relay keeps them in its ledger. `relay verify` compares the ledger
with the broker if the sink is `Readable` or `Counting`. A hand-over can wait for the consumers of a `Consumed` sink.
A sink with a history always gets `Receipts`, and `relay trace` asks a `Traceable` one about their positions.
The methods of these classes are called on an object that was not opened and sends nothing; it is closed afterwards.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Any, Literal, NamedTuple


def digest(data: bytes | None) -> int:
    """A hash of 64 bits, signed like a bigint. It finds accidents; it is no protection against forgery."""
    return int.from_bytes(blake2b(data or b"", digest_size=8).digest(), signed=True)


@dataclass(slots=True)
class Receipt:
    """Where one message was sent."""

    destination: str | None
    """Topic, queue or stream."""
    digest: int
    """Of the payload. In a `Readable` sink: of the bytes that are read back, so with their envelope."""
    position: str | None = None
    """The broker's name for this copy: `partition:offset`, a stream's id, SQS's id, a jid. None: not known."""


@dataclass(frozen=True, slots=True)
class Receipts:
    """A sink fills this in while it sends a batch."""

    ledger: str | None
    """The name of this database's ledger; no other database has it. Letters, digits and hyphens. None: the receipts are
    for a history only, and nothing is counted."""
    by_id: dict[int, Receipt] = field(default_factory=dict)
    """The relay ignores receipts of messages that were not delivered."""
    in_doubt: set[int] = field(default_factory=set)
    """A sink without a fence: ids of messages that the broker may have without a confirmation. A rollback does not put
    them back. If it is empty, `SinkUnavailable(unknown=True)` says this of the whole batch."""


class Stored(NamedTuple):
    """One copy of a message in the broker."""

    message_id: bytes
    """As text, with hyphens."""
    digest: int
    partition: int
    """Copies have an order within one partition only."""
    position: str


class Readable(ABC):
    """A sink whose broker keeps messages after consumers have read them."""

    @abstractmethod
    def read_back(self, destination: str, since_ms: int) -> Iterator[Stored]:
        """What a destination holds now, each partition in its order; nothing if it does not exist. Consumes nothing.

        Args:
            since_ms: milliseconds since 1970; older copies may be left out.

        Raises:
            SinkUnavailable: the broker did not answer, or refused.
        """


class Counting(ABC):
    """A sink whose broker forgets a job that ran, but counts the pushes of messages that had `Receipts`."""

    @abstractmethod
    def pushes(self, ledger: str, ids: Sequence[int]) -> list[int]:
        """How often each of these messages was pushed; the count may stop at 3. Raises as `Readable.read_back`."""


class Consumed(ABC):
    """A sink whose broker knows how far its consumers are."""

    @classmethod
    def consumer_groups(cls, options: Any) -> Sequence[str]:
        """The groups that a hand-over waits for, by these options; by default the option of this name."""
        return tuple(options.consumer_groups)

    @abstractmethod
    def checkpoint(self) -> Callable[[], bool]:
        """Note where the destinations end now. The result tells whether all groups have passed that point.

        Raises:
            SinkUnavailable: also from the result: the broker did not answer, or does not know a group.
        """


class Consumption(NamedTuple):
    """How far one consumer group is with one message."""

    group: str
    state: Literal["unread", "pending", "consumed"]
    """Pending: a consumer has got it, and has not acknowledged it."""
    detail: str
    """What the broker said, for people."""


class Traceable(ABC):
    """A sink whose broker knows which consumer groups have passed a position."""

    @abstractmethod
    def consumers(self, destination: str, position: str) -> Sequence[Consumption]:
        """Of the groups that read the destination. Arguments as in a `Receipt`; raises as `Readable.read_back`."""
