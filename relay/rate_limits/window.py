"""The polling thread of a sink with a window. Each second, one relay polls the broker and stores its load.

If the broker cannot be measured for `open_after`, the window stops limiting. A long queue in the broker does less harm
than stopping all deliveries because of a missing permission.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from relay.basics.statements import statement
from relay.claims.outcomes import describe_error, sanitize
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.database.scans import NO_FLOORS
from relay.errors import RelayError
from relay.rate_limits.state import LimitState, ensure_limit_state
from relay.runtime.log import log
from relay.telemetry.metrics import Metrics
from sinks.base import SinkUnavailable
from sinks.window import Load, Measured

READ_EVERY_S = 1.0


def valid_for(settings: SinkSettings) -> float:
    """Return the seconds for which the result of polling a sink's broker stays valid; after that its window counts as
    closed. This is longer than a failing poll takes, so an older result comes from relays that are gone."""
    return settings.lease + 10 * READ_EVERY_S


class WindowPoller:
    """Polls the load of a sink's broker. It has its own connection and sink object, so a slow poll delays no send.

    Args:
        wake: called when the window may have capacity again.
        floors: returns the parameters with which a read skips the claims that have ended.
    """

    def __init__(
        self,
        database: Database,
        settings: SinkSettings,
        metrics: Metrics,
        wake: Callable[[], None] = lambda: None,
        floors: Callable[[], Mapping[str, Any]] = lambda: NO_FLOORS,
    ) -> None:
        self._database = database
        self._settings = settings
        self._metrics = metrics
        self._wake = wake
        self._floors = floors
        self._sink = settings.sink_class(settings.config)
        self._last: LimitState | None = None

    def run(self, wait: Callable[[float], bool]) -> None:
        """Call `tick` every second, ignoring any `RelayError`, then close the poller. `wait` sleeps for the given
        seconds, and returns True to stop."""
        pause = 0.0
        while not wait(pause):
            started = time.monotonic()
            # Errors need no log here, because the workers use the same table and report them.
            with suppress(RelayError):
                self.tick()
            pause = max(started + READ_EVERY_S - time.monotonic(), 0.0)
        self.close()

    def tick(self) -> None:
        """Unless another relay just did, poll the broker, store its load or the failure in `relay.paces`, and call
        `wake`. In either case, update the window's gauges and log its changes. Raises as `Database.query` does."""
        sink = self._settings.name
        state = ensure_limit_state(self._database, sink)
        # Allow a poll slightly early. Otherwise timer jitter would make a relay skip every other poll.
        params = {"sink": sink, "every": 0.9 * READ_EVERY_S, **self._floors()}
        election_rows = self._database.query(statement("rate_limits/rate_limits/begin_read"), params)
        if election_rows:
            self._read(election_rows[0][0])
            state = ensure_limit_state(self._database, sink)
        if state is not None:
            self._report(state)
        if election_rows:
            self._wake()

    def close(self) -> None:
        self._metrics.window(self._settings.name, {})
        self._close_sink()
        self._database.close()

    def _read(self, arrived: int) -> None:
        sink = self._settings.name
        window = self._settings.window
        try:
            load = self._load()
        except Exception as error:  # noqa: BLE001 - a sink may raise anything
            self._close_sink()
            failure_params = {"failure": sanitize(describe_error(error)), "valid": valid_for(self._settings)}
            self._database.run(
                statement("rate_limits/rate_limits/fail_read"),
                {"sink": sink, "open_after": window.open_after, **failure_params},
            )
            return
        limits = {"depth_limit": window.depth, "age_limit": window.age, "memory_limit": window.memory}
        self._database.run(
            statement("rate_limits/rate_limits/end_read"),
            {"sink": sink, "arrived": arrived, **load._asdict(), **limits},
        )

    def _load(self) -> Load:
        measures = self._settings.window.wanted
        load = self._sink.load(measures) if isinstance(self._sink, Measured) else Load()
        if (measures.depth and load.depth is None) or (measures.memory and load.memory is None):
            raise SinkUnavailable(f"expected the sink to report {measures}, got {load}", unknown=False)
        return load

    def _close_sink(self) -> None:
        with suppress(Exception):
            self._sink.close()

    def _report(self, state: LimitState) -> None:
        """Set the window's gauges, and log when polls begin to fail, when the window fails open, and when polls
        recover. Every relay does this, even if another relay polled.
        """
        previous_state, self._last = self._last, state
        blind = state.state == "blind"
        load = {} if state.failure else {"depth": state.depth, "age": state.age, "memory": state.memory}
        self._metrics.window(state.sink, {**load, "blind": blind})
        if state.failure is None:
            if previous_state is not None and previous_state.failure is not None:
                log.info("window has a signal again", code="window_signal_recovered", sink=state.sink)
        elif blind and (previous_state is None or previous_state.state != "blind"):
            log.warning(
                "window opened: no signal for too long", code="window_opened", sink=state.sink, reason=state.failure
            )
        elif previous_state is None or previous_state.failure is None:
            log.warning("window has no signal", code="window_signal_lost", sink=state.sink, reason=state.failure)
