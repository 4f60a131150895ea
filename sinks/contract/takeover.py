"""Optional parts of the contract for a sink whose broker already has records, from another producer or from us."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from sinks.base import Message


class SampleRow(NamedTuple):
    """A row of the application's table, as the sink would get it."""

    id: str
    """The row's id in its table."""
    message: Message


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
    """True if the records count as equal in spite of it."""
    ours: str | None = None
    theirs: str | None = None
    """This and `ours` are the example's values. Keys, headers and payloads are given only on request."""


@dataclass
class Comparison:
    """The result of `relay compare`."""

    compared: int = 0
    """The number of rows whose record was found."""
    topics: list[str] = field(default_factory=list)
    """The topics that were read, without the unnamed ones in which no record was found."""
    differences: list[Difference] = field(default_factory=list)


class Comparable(ABC):
    """A mixin for a sink that can compare what it would send with what another producer has sent."""

    @abstractmethod
    def compare(self, rows: Sequence[SampleRow], topics: Sequence[str], *, with_values: bool) -> Comparison:
        """Find the records of these rows, the newest row first, and compare them with ours. It only reads.

        Args:
            topics: further places in which to look for the records.
            with_values: give the keys, headers and payloads of the examples.

        Raises:
            SinkUnavailable: the broker did not answer, or refused.
        """


class Overwriting(ABC):
    """A mixin for a sink whose broker may keep only the last message of each key, so that a replay can undo changes."""

    @abstractmethod
    def overwritten(self, destinations: Collection[str]) -> Iterator[str]:
        """Yield those of the destinations that do so. Raises `SinkUnavailable` if the broker does not tell."""
