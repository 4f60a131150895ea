"""Applies a sink's rate and window to one worker: `allowance` → claim → `take` → send.

`allowance` only chooses the size of the claim. After the claim, `take` charges the messages to the shared limits in one
statement. If they no longer fit, the worker releases its claim. So a crashed relay leaves no reservation behind. All
messages in flight to the broker are in `relay.claims`, where the window's next poll counts them.
"""

import math
import random
import time
from typing import NamedTuple

from relay.basics.statements import statement
from relay.claims.claim import NextShares
from relay.config.rate_limits import format_rate
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.rate_limits.state import UNREAD, LimitState, ensure_limit_state
from relay.rate_limits.window import READ_EVERY_S, valid_for
from relay.runtime.log import log
from relay.runtime.timers import Interval
from relay.telemetry.metrics import Metrics

SLOW_START_FRACTION = 0.1
"""A slow start begins at this fraction of the rate, but at no less than one message a second."""
TOKEN_BATCH_S = 0.1
"""A worker waits until it has this many seconds' worth of tokens, so that a high rate does not mean tiny claims."""
LOG_INTERVAL_S = 60.0


class Allowance(NamedTuple):
    """The number of `messages` that a sink's rate and window let a worker claim now. If it is 0, `key` names the limit
    that blocks (`rate` or `window`), `reason` explains it, and `wait` is the seconds until it is worth asking again."""

    messages: int
    key: str = ""
    reason: str = ""
    wait: float = 0.0


class Limiter:
    """One worker's rate and window limiter, on the worker's connection. Methods raise as `Database.query` does."""

    def __init__(self, database: Database, settings: SinkSettings, metrics: Metrics) -> None:
        self._database = database
        self._settings = settings
        self._metrics = metrics
        self._burst = settings.burst or max(settings.rate or 1.0, 1.0)
        self._throttled: bool | None = None
        """A send failure not yet written to `relay.paces`: True for throttling, False for an outage."""
        self._waiting: tuple[str, float] | None = None
        """The limit that blocks this worker (`rate` or `window`), and when its wait was last recorded."""
        self._log_timer = Interval(LOG_INTERVAL_S)

    def allowance(self, max_messages: int) -> Allowance:
        """Return how many messages the rate and window allow now, up to `max_messages`. Nothing is reserved.

        This method also applies any slow-down that `failed` has recorded, and reports waits in the metrics and the log.
        """
        self._slow_down()
        state = ensure_limit_state(self._database, self._settings.name)
        if state is None:
            return Allowance(0, wait=READ_EVERY_S)
        allowance = self._window_allowance(state, max_messages)
        if allowance.messages and self._settings.rate is not None:
            allowance = self._rate_allowance(state, allowance.messages, self._settings.rate)
        self._record_wait(allowance)
        return allowance

    def take(self, messages: int, shares: NextShares | None = None) -> bool:
        """Charge this many claimed `messages` to the rate and window that all relays share: all of them, or none.
        Return False if the messages no longer fit, or if another worker has changed the state from which `shares` was
        computed. The worker must then release its claim without sending.
        """
        settings = self._settings
        limits = {"rate": settings.rate, "burst": self._burst, "slow_start": settings.slow_start}
        window = {"window": bool(settings.window), "depth": settings.window.depth}
        if shares is None:
            shares = NextShares(text=None, expected_turn=None)
        turn = {"shares": shares.text, "after": shares.expected_turn}
        params = {"sink": settings.name, "messages": messages, **limits, **window, **turn}
        return self._database.run(statement("rate_limits/rate_limits/take"), params) > 0

    def failed(self, *, throttled: bool) -> None:
        """Note a failed send, without a query. The next `allowance` then lowers the rate of all relays: by half if the
        broker `throttled` the send, else (an outage) to the beginning of a slow start. An outage also closes a window
        that had opened because the broker could not be polled."""
        self._throttled = throttled and self._throttled is not False

    def _slow_down(self) -> None:
        if self._throttled is None:
            return
        sink = self._settings.name
        rate = self._settings.rate
        if self._settings.window and not self._throttled:
            self._database.run(statement("rate_limits/rate_limits/close_blind"), {"sink": sink})
        if rate is not None and rate > 1:
            params = {
                "sink": sink,
                "rate": rate,
                "slowest": max(rate * SLOW_START_FRACTION, 1.0),
                "throttled": self._throttled,
            }
            for (speed,) in self._database.query(statement("rate_limits/rate_limits/slow_down"), params):
                # Log only throttling. An outage has its own log event, and each failed probe would repeat this line.
                if self._throttled:
                    log.info("sink is throttled: rate halved", code="sink_slowed", sink=sink, rate=format_rate(speed))
        self._throttled = None

    def _window_allowance(self, state: LimitState, max_messages: int) -> Allowance:
        window = self._settings.window
        if not window:
            return Allowance(max_messages)
        poll_age_s = state.answered_seconds
        if poll_age_s is None or poll_age_s > valid_for(self._settings):
            state = state._replace(state="unread")
        capacity = state.remaining_capacity(window.depth)
        if capacity is None:
            return Allowance(max_messages)
        if capacity:
            return Allowance(min(max_messages, capacity))
        # Wait until just after the next poll. The jitter keeps workers from claiming the same capacity at once.
        until_next_poll_s = -(poll_age_s or 0.0) % READ_EVERY_S  # The rest of the current interval.
        wait = until_next_poll_s + random.uniform(0.02, 0.2)
        return Allowance(0, "window", state.window_reason, wait)

    def _rate_allowance(self, state: LimitState, max_messages: int, rate: float) -> Allowance:
        speed = min(state.slowed_to or rate, rate)
        self._metrics.rate.labels(self._settings.name).set(speed)
        burst = max(self._burst * (speed / rate), 1.0)
        tokens = min(state.tokens + speed * state.tokens_seconds, burst)
        # Wait for at most half of the burst, because a full bucket would waste tokens while the worker wakes up.
        min_tokens = math.ceil(min(max_messages, speed * TOKEN_BATCH_S, burst / 2))
        if tokens >= min_tokens:
            return Allowance(min(max_messages, int(tokens)))
        wait = (min_tokens - tokens) / speed * random.uniform(1.0, 1.2)
        return Allowance(0, "rate", state.rate_reason(rate), min(max(wait, 0.001), 1.0))

    def _record_wait(self, allowance: Allowance) -> None:
        sink = self._settings.name
        now = time.monotonic()
        if self._waiting is not None:
            self._metrics.limited.labels(sink, self._waiting[0]).inc(now - self._waiting[1])
            self._metrics.steps.add(sink, limited_s=now - self._waiting[1])
        self._waiting = None if allowance.messages else (allowance.key, now)
        # Do not log the wait for the first poll of the broker, because it happens at every start.
        if self._waiting is not None and allowance.reason != UNREAD and self._log_timer.fire():
            log.info("sink is limited by its rate or window", code="sink_paced", sink=sink, reason=allowance.reason)
