"""Logging, backoff and retries around a worker's calls to the database."""

from collections.abc import Callable
from typing import NamedTuple

from tenacity import RetryCallState

from relay.errors import DatabaseTooSlow, DatabaseUnavailable, RelayError, SchemaMismatch
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff, Stopped, last_error, retrying
from relay.runtime.timers import Interval

LOG_INTERVAL_S = 60.0
"""Seconds after which an unchanged database error is logged again."""


class ReadFailure(NamedTuple):
    """A failed read of a message that was claimed without its data."""

    reason: str
    is_message_error: bool
    """True if the message itself is the likely cause, so that the attempt counts."""
    wait: float
    """Seconds to wait before the next claim."""


class DatabaseCalls:
    """The error state and the backoff of one worker's database calls.

    Args:
        sink: the sink's name, for the log.
        wait: sleeps for the given number of seconds, and returns True if the process aborts.
        on_unsettled: called with the error while a claim cannot be settled, and with None afterwards.
        mismatch_s: seconds for which a settle is retried after a schema mismatch.
    """

    def __init__(
        self, sink: str, wait: Callable[[float], bool], on_unsettled: Callable[[str | None], None], mismatch_s: float
    ) -> None:
        def should_give_up(state: RetryCallState) -> bool:
            return isinstance(last_error(state), SchemaMismatch) and (state.seconds_since_start or 0) >= mismatch_s

        self.database_error: str | None = None
        """The database's last error; None after a success."""
        self.schema_fits = True
        """False while the cause of `database_error` is a schema that this release cannot use."""
        self._sink = sink
        self._on_unsettled = on_unsettled
        self._retrying = retrying(
            RelayError,
            base=0.1,
            cap=5.0,
            wait=wait,
            failed=lambda error, _: on_unsettled(str(error)),
            stop=should_give_up,
        )
        self._log_timer = Interval(LOG_INTERVAL_S)
        self._backoff = Backoff(0.1, 5.0)
        self._read_backoff = Backoff(0.1, 5.0)
        self._failed_read_id: int | None = None
        """The id of the message whose read failed last."""

    def call[T](self, work: Callable[[], T], step: str) -> T:
        """Call `work` once, and return its result. A `RelayError` sets `database_error` and `schema_fits`, is logged
        under the name `step`, and is raised again. A success resets both, and the backoff.
        """
        try:
            result = work()
        except RelayError as error:
            self._log(error, step)
            raise
        if self.database_error is not None:
            log.info("database works again", code="database_recovered", sink=self._sink)
            self.database_error = None
            self.schema_fits = True
        self._backoff.reset()
        return result

    def retry(self, write: Callable[[], None], *, lost: type[Exception]) -> bool:
        """Call `write` again after each `RelayError`, with a backoff. Return True once it succeeds; False if it raises
        `lost`, or if the process aborts.

        Raises:
            SchemaMismatch: the schema mismatch has persisted for `mismatch_s`.
        """
        try:
            self._retrying(self.call, write, "settle")
        except lost, Stopped:
            return False
        finally:
            self._on_unsettled(None)
        return True

    def read(self, row_id: int, read: Callable[[], None]) -> ReadFailure | None:
        """Call `read`, which fetches the data of the message with this id. Return None on success.

        The failure costs the message an attempt if the read times out, or fails twice in a row although claims succeed.
        """
        try:
            read()
        except DatabaseUnavailable as error:
            is_message_error = isinstance(error, DatabaseTooSlow) or row_id == self._failed_read_id
            self._failed_read_id = row_id
            return ReadFailure(
                f"it could not be read from the database: {error}", is_message_error, self._read_backoff.next()
            )
        except SchemaMismatch:
            raise
        except RelayError as error:
            self._log(error, "read")
            return ReadFailure(f"it could not be read from the database: {error}", False, self._read_backoff.next())
        self._failed_read_id = None
        self._read_backoff.reset()
        return None

    def wait(self) -> float:
        """Count a failed call, and return the seconds to wait. The wait doubles with each consecutive failure."""
        return self._backoff.next()

    def _log(self, error: RelayError, step: str) -> None:
        self.schema_fits = not isinstance(error, SchemaMismatch)
        if self.database_error != str(error) or self._log_timer.is_due():
            self.database_error = str(error)
            self._log_timer.restart()
            log.error("database refused", code="database_refused", sink=self._sink, step=step, reason=str(error))
