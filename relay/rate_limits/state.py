"""Reads and interprets the rate and window state that all relays share: one row of `relay.paces` for each sink."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from relay.basics.statements import statement
from relay.config.rate_limits import format_rate
from relay.database.connection import Database

UNREAD = "its window is closed until the broker has been read"
RECENT_S = 60.0
"""Seconds without an update after which `relay status` ignores a row: the sink may have lost its rate or window."""


class LimitState(NamedTuple):
    """The state of a sink's rate and window, shared by all relays: its row of `relay.paces`, whose column comments
    explain the fields. A `*_seconds` field is the time since `tokens_at`, `answered_at` or `failed_since`."""

    sink: str
    rate: float | None
    slowed_to: float | None
    tokens: float
    tokens_seconds: float
    state: str
    filled: int | None
    """An upper bound of the messages that wait in the broker or are on their way there."""
    depth_limit: int | None
    depth: int | None
    age: float | None
    memory: float | None
    answered_seconds: float | None
    failure: str | None
    failed_seconds: float | None

    def remaining_capacity(self, depth: int | None) -> int | None:
        """Return how many more messages may be sent now, if at most `depth` may wait in the broker (None: any number).
        The result is 0 if the window is full or closed, and None if it sets no limit."""
        if self.state == "blind" or (self.state == "read" and depth is None):
            return None
        if self.state != "read" or depth is None or self.filled is None:
            return 0
        return max(depth - self.filled, 0)

    @property
    def window_reason(self) -> str:
        """The reason, in words, why the window allows no send. Meaningful only while it is closed or full."""
        if self.failure is not None:
            return f"its window is closed, and the broker gives no signal: {self.failure}"
        if self.state == "too old":
            return f"its window is closed: the oldest message in the broker has waited {self.age:,.0f} seconds"
        if self.state == "no memory":
            return f"its window is closed: the broker uses {self.memory:.0%} of its memory"
        if self.state == "unread" or self.filled is None or self.depth_limit is None:
            return UNREAD
        return (
            f"its window is full: up to {self.filled:,} messages wait in the broker, the limit is {self.depth_limit:,}"
        )

    def rate_reason(self, rate: float) -> str:
        """Return the text that explains a wait for the rate limit: the configured `rate`, in messages a second, and the
        lowered one during a slow start."""
        if self.slowed_to is None:
            return f"its rate is {format_rate(rate)}"
        return f"slow start: {format_rate(self.slowed_to)} of its rate of {format_rate(rate)}"

    @property
    def has_window(self) -> bool:
        """True if a relay has polled the broker for this sink within `RECENT_S`."""
        return self.answered_seconds is not None and self.answered_seconds < RECENT_S

    @property
    def is_recent(self) -> bool:
        """True if a relay has used the sink's rate or window within `RECENT_S`, or one of them limits it now. False
        means that the sink is idle, or no longer has either."""
        return self.has_window or self.tokens_seconds < RECENT_S or self.waits is not None

    @property
    def blind(self) -> bool:
        """True if the window has failed open because the broker cannot be read."""
        return self.has_window and self.state == "blind"

    def status_fields(self) -> dict[str, Any]:
        """Return the rate and window fields of `relay status --json`."""
        load = {"depth": self.depth, "depth_limit": self.depth_limit, "age_seconds": self.age, "memory": self.memory}
        window = {"state": self.state, **load, "failure": self.failure, "failed_seconds": self.failed_seconds}
        return {"rate": self.rate, "slowed_to": self.slowed_to, "window": window if self.has_window else None}

    @property
    def waits(self) -> str | None:
        """The reason why the rate or window slows the sink down now; None if neither does. Needs no configuration."""
        # Each poll frees a little capacity, which is used a moment later. So a window counts as limiting as soon as it
        # is more than half full.
        if self.has_window:
            capacity = self.remaining_capacity(self.depth_limit)
            if capacity is not None and 2 * capacity < (self.depth_limit or 1):
                return self.window_reason
        if self.rate is not None:
            speed = self.slowed_to or self.rate
            if self.tokens < max(speed / 2, 1) and self.tokens_seconds < 2 / speed + 5:
                return self.rate_reason(self.rate)
        return None


def read_limit_states(database: Database, sinks: Sequence[str]) -> dict[str, LimitState]:
    """Return the states of those `sinks` that have a row, by name. Raises as `Database.query` does."""
    return {
        row[0]: LimitState(*row)
        for row in database.query(statement("rate_limits/rate_limits/state"), {"sinks": list(sinks)})
    }


def ensure_limit_state(database: Database, sink: str) -> LimitState | None:
    """Return a sink's rate and window state, creating its row of `relay.paces` if needed; None if the sink is not in
    `relay.sinks`. Raises as `Database.query` does."""
    if states := read_limit_states(database, [sink]):
        return states[sink]
    database.run(statement("rate_limits/rate_limits/begin"), {"sink": sink})
    return read_limit_states(database, [sink]).get(sink)
