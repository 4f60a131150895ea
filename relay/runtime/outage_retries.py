"""The backoff of the process itself while the database, a broker or a thread keeps failing.

`Backoff` computes the delays. A loop with its own state uses `Backoff` directly, and `retrying` uses it to repeat one
call through tenacity. For the retries of a message, see `retry` and `stick_keys` in `sql/claims/settle.sql`.
"""

import random
from collections.abc import Callable

from tenacity import RetryCallState, Retrying, retry_if_exception_type, stop_never


class Stopped(Exception):
    """The process was told to stop during the pause between two attempts."""


def retrying(
    errors: type[BaseException],
    *,
    base: float,
    cap: float,
    wait: Callable[[float], bool],
    failed: Callable[[BaseException, int], None],
    stop: Callable[[RetryCallState], bool] = stop_never,
) -> Retrying:
    """A callable that runs a function until it raises none of `errors`. It raises `Stopped` if `wait` ends a pause.

    Args:
        base, cap: as for `Backoff`.
        wait: waits up to the given seconds for the stop event, and returns True if the event is set.
        failed: called before each pause, with the error and the number of the attempt, from 1 on.
        stop: a condition of tenacity; if it holds, the last error is raised.
    """

    def sleep(seconds: float) -> None:
        if wait(seconds):
            raise Stopped

    def before_sleep(state: RetryCallState) -> None:
        if (error := last_error(state)) is not None:
            failed(error, state.attempt_number)

    return Retrying(
        retry=retry_if_exception_type(errors),
        wait=lambda state: Backoff(base, cap).delay_s(state.attempt_number),
        stop=stop,
        sleep=sleep,
        before_sleep=before_sleep,
        reraise=True,
    )


def last_error(state: RetryCallState) -> BaseException | None:
    """The error of the latest attempt, if it failed."""
    return state.outcome.exception() if state.outcome else None


class Backoff:
    """The delays of one operation that keeps failing. They double with each failure, until `reset`.

    Random jitter takes up to half of each delay.

    Args:
        base: the first delay, in seconds.
        cap: the longest delay, in seconds.
    """

    def __init__(self, base: float, cap: float) -> None:
        self._base = base
        self._cap = cap
        self.failures = 0

    def next(self) -> float:
        """Count a failure, and return the seconds to wait."""
        self.failures += 1
        return self.delay_s(self.failures)

    def delay_s(self, failures: int) -> float:
        """Return the seconds to wait after this many failures in a row."""
        # Cap the exponent first, because 2.0 ** 1100 raises `OverflowError`.
        return min(self._cap, self._base * 2.0 ** min(failures - 1, 60)) * random.uniform(0.5, 1.0)

    def reset(self) -> None:
        self.failures = 0
