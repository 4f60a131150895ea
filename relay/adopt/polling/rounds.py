"""The input and the result of a polling round, and the interface through which a cut-over takes part in it."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, NamedTuple, Protocol

import psycopg

from relay.adopt.polling.conversion import MoveMode
from relay.adopt.polling.transfer import Batch


class State(NamedTuple):
    """The state of an adoption's sink and rollout at the start of a transaction."""

    mode: MoveMode
    is_paused: bool = False
    has_turn: bool = False
    """False if the sink keeps order, and another relay is moving a batch."""
    rollout_version: str = ""
    """A value that changes whenever the share does."""


class Outcome(Enum):
    MOVED = auto()
    """Rows were moved, copied or newly skipped."""
    IDLE = auto()
    """The table has no row to move."""
    DELAYED = auto()
    """Nothing moved, but jobs with a head start will be ready shortly."""
    BLOCKED = auto()
    """No row may move now, for example because the sink is paused or has enough messages."""
    ROLLED_BACK = auto()
    """One row made the batch fail. The next round skips it."""
    UNAVAILABLE = auto()
    """An error occurred that may be transient."""
    FAILED = auto()
    """An error occurred that needs an operator."""


class Round(NamedTuple):
    """The result of one round."""

    outcome: Outcome
    pause_s: float = 0.0
    """The seconds to wait before the next round."""
    problem: str | None = None
    """The reason why no rows can move, for an operator."""
    is_expected: bool = False
    """True if the problem is not logged as an error."""


class WorkersRunning(Exception):
    """The library's own workers must stop before rows can move. The text says how to stop them."""


class Rollout(Protocol):
    """Shares a table with its existing workers. Without workers and a cut-over, it only calls `Poller.poll`."""

    def run_batch(self, conn: psycopg.Connection[Any], state: State, capacity: int) -> Batch | None:
        """Move up to `capacity` jobs in the open transaction. Return None if no job may move now.

        Raises `WorkersRunning`, or as `Poller.poll` does.
        """

    def after_round(self, result: Round, took_s: float, idle_poll_s: float) -> Round:
        """Do the work that follows the commit, and return the result with the pause that the rollout needs."""

    def leave(self) -> None:
        """Release the jobs that were kept from the existing workers. Raises `RelayError`."""

    def shown(self) -> Mapping[str, Any]:
        """Return the rollout's fields for `relay status`. Any thread may call this."""
