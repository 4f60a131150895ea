"""The outcomes of a message, and the errors of a whole batch. Import them from `sinks.base`.

A sink returns an outcome. `sinks.local` has exceptions of the same names, which an application's handler raises.
"""

from dataclasses import dataclass, field
from typing import Final

LONGEST_TRACEBACK: Final = 8000
"""The maximum number of characters that are stored of a traceback."""
MISFIT: Final = "the payload does not fit the arguments"
"""The prefix of a `Defer`'s reason if the message waits for another version of its job. This is not an outage."""
NO_CONNECTION: Final = "no connection"
"""The words in an outage's reason by which a sink that connects for each call says that connecting failed."""


@dataclass(frozen=True, slots=True)
class Delivered:
    """The broker confirmed the message. `DELIVERED` is a ready-made instance."""

    before: bool = field(default=False, compare=False)
    """True if an earlier claim had delivered the message, so it was not sent again."""


@dataclass(frozen=True, slots=True)
class Traced:
    """The tracebacks that are stored with a failed attempt."""

    traceback: str | None = field(default=None, compare=False, repr=False, kw_only=True)
    """The traceback of the failure. Anyone who can see the message can read it, so it must not quote the payload."""
    traceback_with_text: str | None = field(default=None, compare=False, repr=False, kw_only=True)
    """The traceback including the exceptions' messages. Only roles that may read payloads can read it."""


@dataclass(frozen=True, slots=True)
class Retry(Traced):
    """The outcome of a message that failed and may succeed later. Counts as an attempt, unless `counted` is False."""

    reason: str
    after: float = 0.0
    """The minimum delay before the next attempt, in seconds. The relay's own backoff may be longer."""
    counted: bool = True
    """False if no attempt is used up: the message was not sent, or the broker failed briefly while its destination
    works."""
    max_attempts: int | None = field(default=None, compare=False, repr=False)
    """Overrides the sink's `max_attempts`, unless the message has its own limit."""
    has_own_backoff: bool = field(default=False, compare=False, repr=False, kw_only=True)
    """True if `after` is the whole delay, in place of the sink's backoff."""


@dataclass(frozen=True, slots=True)
class Reject(Traced):
    """The outcome of a message that can never be delivered, whatever an operator changes. It becomes dead at once."""

    reason: str
    too_large: bool = field(default=False, compare=False)
    """True if the cause is the message's size, so that a reference to its payload may be accepted."""


@dataclass(frozen=True, slots=True)
class Defer:
    """The message's destination is unavailable (missing, denied, throttled, full). The message waits, and no attempt is
    counted."""

    reason: str
    destination: str | None = None
    """The topic, queue or stream that is unavailable; None if it is the whole broker."""


Outcome = Delivered | Retry | Reject | Defer

DELIVERED = Delivered()

ARRIVED = Delivered(before=True)


class Unsendable(Exception):
    """Raised inside a sink for a message that the broker or its consumers can never take; the sink turns it into a
    `Reject`. The text gives the reason, and must not quote the message's data."""


class SinkUnavailable(Exception):
    """The whole broker is unreachable or refuses this client; nothing in the batch is known to be delivered.

    `unknown` is True if the batch may have been delivered all the same (a time-out or a reset after the request left).
    A refused connection is known: nothing was sent. Either way, the relay sends the messages again later, and counts no
    attempt.
    """

    def __init__(self, reason: str, *, unknown: bool) -> None:
        super().__init__(reason)
        self.reason = reason
        self.unknown = unknown


class ClaimRevoked(Exception):
    """Raised by a fenced sink whose broker refused a batch because a later claim owns its messages.

    The worker must stop sending the batch.
    """
