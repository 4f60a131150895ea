"""The errors of one batch that stop its further calls, and the adaptive limit of calls in flight."""

from __future__ import annotations

from sinks.aws.errors import ACCOUNT_WIDE, AwsError, Cause, Refused, deferral, describe
from sinks.base import Batch, Defer, Outcome, Retry, SinkUnavailable

MAX_RETRY_DELAY_S = 30.0
"""The most seconds before the retry of a message that AWS failed with an internal error while it accepted others."""


class Failures:
    """The errors of one batch so far that affect a whole destination, or all destinations."""

    def __init__(self) -> None:
        self.stopped: Defer | None = None
        """The outcome of all unsent messages once the batch may make no further call; None until then."""
        self.destinations: dict[str, Outcome] = {}
        """By destination that gets no further calls in this batch: the outcome of its unsent messages."""
        self.unavailable: SinkUnavailable | None = None
        """The error that the send raises if no message was delivered, was rejected or used up an attempt; None while
        AWS has been reachable and available.
        """
        self.bad_credentials = False
        """True if the credentials were missing or refused. The sink then replaces its client, to load new ones."""

    @property
    def queues(self) -> dict[str, Outcome]:
        """The former name of `destinations`."""
        return self.destinations

    def refused(self, error: Refused, destination: str) -> Defer:
        """Stop further calls after AWS refused one, and return the `Defer` for its messages.

        An account-wide cause sets `stopped`; any other adds `destination` to `destinations`. An unavailable service
        also sets `unavailable`, with an unknown result, and a failed login sets `bad_credentials`.
        """
        outcome = deferral(error, destination)
        if error.cause is Cause.UNAVAILABLE:
            # It may have failed after it had taken the messages.
            self.unavailable = SinkUnavailable(outcome.reason, unknown=True)
        if error.cause is Cause.AUTH:
            self.bad_credentials = True
        if error.cause in ACCOUNT_WIDE:
            self.stopped = outcome
        else:
            self.destinations[destination] = outcome
        return outcome

    def not_sent(self, error: AwsError) -> Defer:
        """Stop all further calls because AWS cannot be reached: set `stopped`, and `unavailable` unless it is set.
        Return the `Defer` for the unsent messages.
        """
        self.stopped = Defer(str(error))
        # An earlier call's unknown result must stay unknown.
        self.unavailable = self.unavailable or SinkUnavailable(str(error), unknown=False)
        return self.stopped

    def unanswered(self, error: Exception) -> Defer:
        """Set `unavailable`, with `unknown=True`, after a call whose messages may or may not have arrived. Return the
        `Defer` for those messages. Further calls are not stopped.
        """
        reason = str(error) if isinstance(error, AwsError) else describe(type(error).__name__, str(error))
        self.unavailable = SinkUnavailable(reason, unknown=True)
        return Defer(f"no answer, it may have arrived: {reason}")


class ConcurrencyLimit:
    """The adaptive limit of one destination's calls in flight, from 1 to `maximum`. It starts at 1, and grows by one
    with each successful call. Throttling halves it; from then on, a limit of N needs about N successful calls to grow
    by one.
    """

    def __init__(self, maximum: int) -> None:
        self._maximum = maximum
        self._calls = 1.0
        self.is_throttled = False

    @property
    def calls(self) -> int:
        return int(self._calls)

    def succeeded(self) -> None:
        """Raise the limit after a call whose messages were all accepted."""
        more = 1 / self._calls if self.is_throttled else 1.0
        self._calls = min(float(self._maximum), self._calls + more)

    def throttled(self) -> None:
        """Halve the limit, to no less than 1, and make it grow slowly from now on."""
        self.is_throttled = True
        self._calls = max(1.0, self._calls / 2)


def retry_later(reason: str, batch: Batch, position: int) -> Retry:
    """Return a `Retry` that does not count as an attempt, for the message at index `position`, which AWS failed with an
    internal error. The delay is a tenth of the message's age, but from 1 to 30 seconds.
    """
    age = (batch.claimed_us - batch.messages[position].created_us) / 1e6
    return Retry(reason, min(max(age / 10, 1.0), MAX_RETRY_DELAY_S), counted=False)
