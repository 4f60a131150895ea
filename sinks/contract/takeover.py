"""Optional parts of the contract for a sink whose broker already has records, from another producer or from us."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from sinks.base import Message

MAX_RECORDS: Final = 200_000
"""The default number of records that a comparison searches in each topic."""


class Position(NamedTuple):
    """A row's position in the order in which the relay would send."""

    group: tuple[int, ...]
    """Only rows of the same group can be compared, such as those of one snapshot."""
    ranks: tuple[int, ...]
    """A row is sent after another if all its ranks are higher. Rows with equal ranks are sent in any order."""

    def may_follow(self, other: Position) -> bool:
        is_later = all(rank > other_rank for rank, other_rank in zip(self.ranks, other.ranks, strict=True))
        return self.group == other.group and (is_later or self.ranks == other.ranks)


class SampleRow(NamedTuple):
    """A row of the application's table, as the sink would get it."""

    id: str
    """The row's id in its table."""
    message: Message
    position: Position | None = None
    is_recent: bool = True
    """False for an older row, which was sampled for its rare type or because it still waits."""
    is_waiting: bool = False
    """True if the relay would send this very row after a switch."""
    scope: Literal["included", "unknown", "excluded"] = "included"
    """Whether the adoption's `where` selects the row. It is unknown if sending the row may have changed that."""
    may_be_relayed: bool = False
    """True if the table has already fed a relay."""


@dataclass
class Difference:
    """One way in which our records differ from those of the present producer. The field names are JSON keys."""

    code: str
    """Such as `key`, `partition` or `header:NAME`."""
    what: str
    rows: int
    example: str
    """The id of one of the rows."""
    advice: str | None = None
    """What to do, if that is known."""
    setting: str | None = None
    """The line of the sink's section that removes the difference in all compared rows, if there is one."""
    is_accepted: bool = False
    """True if the records count as equal despite this difference."""
    ours: str | None = None
    theirs: str | None = None
    """This and `ours` are the example's values. Keys, headers and payloads are given only on request."""
    names: list[str] = field(default_factory=list)
    """The fields or kinds that differ. The difference is also accepted if each is accepted, as `CODE:NAME`."""
    cause: str | None = None
    """What the evidence says about missing records, a partitioner or a header, such as `unsent`."""


@dataclass
class Comparison:
    """The result of `relay compare`."""

    compared: int = 0
    """The number of rows whose record was found."""
    topics: list[str] = field(default_factory=list)
    """The topics that were read, without the unnamed ones in which no record was found."""
    differences: list[Difference] = field(default_factory=list)
    not_checked: dict[str, str] = field(default_factory=dict)
    """The limits of this comparison, each as a code and a text."""
    may_change: bool = False
    """True if the result may improve when the producer catches up."""
    has_records: bool = False
    """True if `topics` have records, and retention cannot have deleted those of the newest sent row."""


class Habits(NamedTuple):
    """What the newest records of some topics show about their producer, without the rows that they came from."""

    partitioner: str | None = None
    """The value of the client's option `partitioner` that keeps each key in its partition; None if the present does."""
    partition_warning: str | None = None
    """Why some keys would change their partition with any value of that option."""
    has_tombstones: bool = False
    has_keys: bool = False
    has_binary_keys: bool = False
    """True if most keys of a topic have bytes that PostgreSQL cannot store as UTF-8 text."""


class Comparable(ABC):
    """A mixin for a sink that can compare what it would send with what another producer has sent."""

    @abstractmethod
    def compare(
        self, rows: Sequence[SampleRow], topics: Sequence[str], *, with_values: bool, max_records: int = MAX_RECORDS
    ) -> Comparison:
        """Find the records of these rows, the newest row first, and compare them with ours. It only reads.

        Args:
            topics: further places in which to look for the records.
            with_values: give the keys, headers and payloads of the examples.
            max_records: the number of records to search in each topic.

        Raises:
            SinkUnavailable: the broker did not answer, or refused.
        """

    @abstractmethod
    def read_habits(self, topics: Sequence[str]) -> Habits:
        """Read the newest records of these topics. Raises `SinkUnavailable` as `compare` does."""


class Overwriting(ABC):
    """A mixin for a sink whose broker may keep only the last message of each key, so that a replay can undo changes."""

    @abstractmethod
    def overwritten(self, destinations: Collection[str]) -> Iterator[str]:
        """Yield the destinations that keep only each key's last message.

        Raises `SinkUnavailable` if the broker does not provide that information.
        """
