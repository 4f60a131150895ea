"""An optional part of the contract: checks that `relay doctor` runs on a sink's broker.

The doctor calls `examine` once, on an object that sends nothing and was not opened, and closes it afterwards.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Final, Literal, NamedTuple, Self

Level = Literal["problem", "advice", "unchecked"]
"""A finding's severity. "problem" does harm now or later; "advice" concerns a default that may be intended; "unchecked"
means that a check could not run, usually for lack of a permission."""


class Kind(NamedTuple):
    """A type of finding: the code, severity and texts that all findings of this type share."""

    code: str
    """A stable identifier: users filter by it."""
    level: Level
    why: str
    """The consequence of the problem."""
    fix: str
    """The remedy."""
    page: str
    """The page that explains the finding: a path in the documentation, or a URL."""

    def found(self, what: str, command: str | None = None) -> Finding:
        return Finding(self, what, command)


class BuiltInKind(Kind):
    """A `Kind` with extra texts for the manual. They are in a subclass because `Kind` must keep its five fields."""

    when: str
    """The condition under which the doctor reports the finding, as Markdown."""
    check: str
    """What to look at before the remedy, as Markdown."""

    def __new__(cls, code: str, level: Level, why: str, fix: str, page: str, when: str = "", check: str = "") -> Self:
        kind = super().__new__(cls, code, level, why, fix, page)
        kind.when = when
        kind.check = check
        return kind

    @classmethod
    def on_page(cls, name: str, code: str, level: Level, why: str, fix: str, *, when: str, check: str = "") -> Self:
        """Return a kind whose section is on the manual's page `reference/doctor/NAME`."""
        return cls(code, level, why, fix, f"docs/reference/doctor/{name}.md#{code}", when, check)


class Finding(NamedTuple):
    """One result of a check; `what` describes it. It must hold no secret and no payload."""

    kind: Kind
    what: str
    command: str | None = None
    """A command for the user to fix or inspect the problem: SQL if it ends with a semicolon, else shell.

    Quote the names in it (`shlex.join`): they are untrusted.
    """
    sink: str | None = None
    """The sink's name, which the doctor fills in."""


NOT_CHECKED: Final = BuiltInKind.on_page(
    "general",
    "not_checked",
    "unchecked",
    "A problem that this check would find may be there.",
    "Provide what is missing, or check it by hand.",
    when="The doctor skipped a check, for example because it lacks an [optional "
    "permission](index.md#optional-permissions).",
)

NOT_A_CLASS: Final = BuiltInKind.on_page(
    "messages",
    "kind_not_a_class",
    "advice",
    "A Sidekiq worker in Ruby fails on each such job with NameError, although the relay has delivered it.",
    'Give the sink naming = "PascalCase", or list the kind in its table names.',
    when="A Sidekiq sink gives a kind a [name](../../sinks/names.md) that no Ruby class can have. The doctor looks at "
    "routes, waiting messages, the tables of adoptions, and Sidekiq's failed jobs.",
    check="Find out whether the consumer is written in another language, and takes such names. If so, you can ignore "
    "this finding.",
)


class Backlog(NamedTuple):
    """A summary of a sink's due messages, for `Examined.examine`. Without a database, all figures are zero."""

    messages: int = 0
    """The number of due messages; an estimate if there are many."""
    size: int = 0
    """The total size of the due messages' payloads in bytes, estimated from a sample of those that are next in line."""
    largest: int = 0
    """The size in bytes of the largest payload in a sample of the due messages that are next in line."""
    age: float = 0.0
    """The age in seconds of the oldest message in a sample of the due messages that are next in line."""
    destinations: tuple[str, ...] = ()
    """Topics, queues or streams that the sink is known to need, as `Sink.destination` names them."""
    has_window: bool = False
    """True if the sink has a `window`, which limits the number of unconsumed messages in the broker."""
    lease: float = 0.0
    """The sink's `lease` in seconds. A crashed relay's messages are sent again after about this time."""
    consumed: tuple[str, ...] = ()
    """The topics, queues or streams that local sinks read through this sink."""


class Examined(ABC):
    """A mixin for a sink whose broker `relay doctor` can check.

    Give each `Kind` a URL as its `page`, and a code that begins with the name of your broker. Without this class, the
    doctor only calls `Sink.ask`, and reports `not_checked`.
    """

    @abstractmethod
    def examine(self, backlog: Backlog, seconds: float) -> Iterator[Finding]:
        """Yield the findings about the broker, changing nothing there. Yield `NOT_CHECKED` if a permission is missing.

        Args:
            seconds: the time budget of all checks. Soon afterwards the doctor stops waiting.

        Raises:
            SinkUnavailable: the broker did not answer, or refused the login. Earlier findings are kept.
        """
