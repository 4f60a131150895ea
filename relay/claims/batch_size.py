"""Chooses the size of the next claim, based on the size of recent messages and the duration of recent sends."""

import time
from collections.abc import Callable, Sequence

from sinks.base import Defer, Outcome, Retry

SEND_S = 2.0
"""The target for a send's maximum duration, in seconds, so that an urgent message does not wait long for a worker."""
STEADY_SENDS = 4
"""The number of sends after a *cut* that get twice `SEND_S`. A send is cut if its time runs out before the sink has
started all its messages. The limit then drops to the number of messages that were started.

The extra time makes another cut unlikely. That matters because a batch is in id order, so a cut takes off the newest
messages, which are often the urgent ones.
"""

UNSENT = Retry("not sent: its batch was cut short", counted=False)
"""The outcome of a message that was not sent. The settle leaves its row unchanged, so the message stays ready."""


class BatchSizer:
    """Limits the rows that a claim locks or reads: fewer while messages are large, and one after a failed claim.

    Args:
        messages: the maximum number of messages in a claim.
        size: the maximum number of bytes in a claim.
    """

    def __init__(self, messages: int, size: int) -> None:
        self._max_messages = messages
        self._max_bytes = size
        self._limit_by_bytes = messages
        """The number of messages that are expected to fit into the byte limit."""
        self._limit_after_failure: int | None = None
        """The lowered limit after a failed claim; None if there is none."""

    @property
    def limit(self) -> int:
        """The maximum number of messages in the next claim."""
        return (
            self._limit_by_bytes
            if self._limit_after_failure is None
            else min(self._limit_by_bytes, self._limit_after_failure)
        )

    @property
    def without_data(self) -> bool:
        """True if the next claim must take one message, and leave its data for a separate read."""
        return self._limit_after_failure == 1

    def took(self, messages: int, size: int) -> None:
        """Adapt `limit` after a claim that returned `messages` messages with `size` bytes in all.

        If the messages filled over half of the byte limit, the next claim takes at most twice as many. If `failed` has
        lowered the limit, each successful claim doubles it, and an empty claim removes that restriction.
        """
        if self._limit_after_failure is not None:
            doubled_limit = 2 * self._limit_after_failure
            self._limit_after_failure = doubled_limit if messages and doubled_limit < self._max_messages else None
        if messages:
            is_limited_by_bytes = size * 2 > self._max_bytes
            self._limit_by_bytes = min(self._max_messages, 2 * messages) if is_limited_by_bytes else self._max_messages

    def failed(self) -> None:
        """Lower `limit` to 1 and set `without_data`, because a message may have made the last claim fail."""
        self._limit_after_failure = 1


class SendTimer:
    """Keeps the sends of one worker short.

    A sink that sends messages one by one checks `Batch.stopping`, which turns true after `SEND_S`. Other sinks cannot
    be interrupted, so they get smaller batches during a backlog, provided that smaller batches are actually sent
    faster.

    Args:
        messages: the maximum number of messages in a claim.
        stopping: returns whether the relay is shutting down.
    """

    def __init__(self, messages: int, stopping: Callable[[], bool]) -> None:
        self.limit = self._max_messages = messages
        """The maximum number of messages in the next claim."""
        self._stopping = stopping
        self._target_s = SEND_S
        """The target duration of a send. It rises above `SEND_S` if the broker is slow regardless of the batch size."""
        self._slow_send_s: float | None = None
        """The duration of the last send if that send lowered the limit, and otherwise None."""
        self._message_s: float | None = None
        """The seconds per message in the slow send that lowered the limit, or None if no slow send has lowered it."""
        self._started_at = 0.0
        self._cut_at: float | None = None
        """The time at which `must_stop` turns true. The clock starts at the sink's first check, so that at least one
        message is sent.
        """
        self._is_cut = False
        self._steady_sends_left = 0
        """The number of sends that still get extra time after a cut. See `STEADY_SENDS`."""

    def start(self) -> None:
        """Note the start of a send."""
        self._started_at = time.monotonic()
        self._cut_at = None
        self._is_cut = False

    def must_stop(self) -> bool:
        """Return whether the sink must start no further message of this send."""
        if self._stopping():
            return True
        if not self._cut_at:
            self._cut_at = time.monotonic() + (2 * SEND_S if self._steady_sends_left else SEND_S)
        self._is_cut = time.monotonic() > self._cut_at
        return self._is_cut

    def end(self, outcomes: Sequence[Outcome], *, has_backlog: bool = True) -> Sequence[Outcome]:
        """Adapt `limit` to the send that has ended. Return its outcomes, with `UNSENT` for the messages cut off.

        Args:
            has_backlog: False if the batch contained all waiting messages. A smaller batch would then only delay some
                of them.
        """
        if self._is_cut:
            marked_outcomes = [
                UNSENT if isinstance(outcome, Defer) and outcome.destination is None else outcome
                for outcome in outcomes
            ]
            started_count = len(marked_outcomes) - marked_outcomes.count(UNSENT)
            if 0 < started_count < len(marked_outcomes):
                self.limit = started_count
                self._steady_sends_left = STEADY_SENDS
                return marked_outcomes
        seconds = time.monotonic() - self._started_at
        slow_send_s, self._slow_send_s = self._slow_send_s, None
        message_s = seconds / max(1, len(outcomes))
        if self._message_s is not None and not self._message_s / 2 < message_s < 2 * self._message_s:
            # The time per message has changed a lot, so the batch size was not what made the send slow. One slow
            # destination, for example, delays small and large batches alike.
            self.limit = self._max_messages
            self._message_s = None
            self._target_s = 2 * seconds
        elif has_backlog and self._cut_at is None and seconds > self._target_s:
            if slow_send_s is None or seconds < 0.75 * slow_send_s:
                self.limit = max(1, int(self._target_s / message_s / 2))
                self._slow_send_s = seconds
                self._message_s = message_s
                return outcomes
            self._target_s = 2 * seconds
        self._target_s = max(SEND_S, min(self._target_s, 2 * seconds))
        self._steady_sends_left = max(0, self._steady_sends_left - 1)
        # Only a larger batch shows whether a sink with long sends can work on more messages at once.
        may_grow = seconds < 0.75 * self._target_s or (self._cut_at is not None and not self._steady_sends_left)
        if may_grow and 2 * len(outcomes) > self.limit:
            self.grow()
        return outcomes

    def grow(self) -> None:
        """Double `limit`, up to the full size."""
        self.limit = min(self._max_messages, 2 * self.limit)

    def timed_out(self, messages: int) -> None:
        """Lower `limit` to a quarter of the batch that has timed out. Fast sends raise the limit again."""
        self.limit = max(1, messages // 4)
        self._message_s = None

    def start_over(self) -> None:
        """Lower `limit` to 1, from where it doubles again, because one message may have failed a whole batch."""
        self.limit = 1
        self._message_s = None
