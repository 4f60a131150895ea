"""Order by key within one batch.

If `SinkConfig.ordered` is true, a sink must not send a message after an undelivered message with the same key.
`BatchOutcomes` enforces this: when a message fails, the later messages of its key immediately get the outcome
`AFTER_FAILURE`. A sink that sends one message at a time needs only this loop::

    outcomes = BatchOutcomes(batch.messages, ordered=self.config.ordered)
    for position in outcomes.undecided():
        outcomes[position] = self._send_one(batch.messages[position])
    return outcomes.complete()
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final

from sinks.base import DELIVERED, Defer, Delivered, Message, Outcome, Retry

AFTER_FAILURE: Final = Retry("not sent: an earlier message of its key was not delivered", counted=False)
"""The outcome of a message that is not sent because an earlier one of its key was not delivered."""

NOT_SENT: Final = Defer("not sent")


class BatchOutcomes:
    """Collects the outcomes of a batch, indexed by message position. An outcome is None until it is set.

    Args:
        ordered: if True, setting any outcome but `Delivered` also sets `AFTER_FAILURE` for the later messages of that
            key that have no outcome yet, so that they are not sent.
    """

    def __init__(self, messages: Sequence[Message], *, ordered: bool) -> None:
        self._messages = messages
        self._ordered = ordered
        self._outcomes: list[Outcome | None] = [None] * len(messages)
        self._first_failure_by_key: dict[str, int] = {}
        """The position of each key's first undelivered message."""

    def __getitem__(self, position: int) -> Outcome | None:
        return self._outcomes[position]

    def __iter__(self) -> Iterator[Outcome | None]:
        return iter(self._outcomes)

    def __setitem__(self, position: int, outcome: Outcome) -> None:
        self._outcomes[position] = outcome
        key = self._messages[position].key
        if not self._ordered or key is None or isinstance(outcome, Delivered):
            return
        if self._first_failure_by_key.get(key, position + 1) <= position:
            return
        self._first_failure_by_key[key] = position
        for later_position in self._positions_by_key[key]:
            if later_position > position and self._outcomes[later_position] is None:
                self._outcomes[later_position] = AFTER_FAILURE

    def delivered(self, positions: Iterable[int]) -> None:
        """Set the outcomes at these positions to `DELIVERED`."""
        for position in positions:
            self._outcomes[position] = DELIVERED

    def undecided(self) -> Iterator[int]:
        """Yield the positions without an outcome, in order, skipping any that get one during the iteration."""
        return (position for position, outcome in enumerate(self._outcomes) if outcome is None)

    def waves(self) -> Iterator[list[int]]:
        """Yield the positions without an outcome in *waves*: groups of messages that may be in flight together. Use
        this for a broker that can refuse one message and accept the next. If `ordered` is true, a wave has at most one
        message of each key. Otherwise there is a single wave. Set a wave's outcomes before you take the next wave.
        """
        waves: defaultdict[int, list[int]] = defaultdict(list)
        last_wave_by_key: dict[str, int] = {}
        for position in self.undecided():
            key = self._messages[position].key
            wave_index = 0
            if self._ordered and key is not None:
                wave_index = last_wave_by_key[key] = last_wave_by_key.get(key, -1) + 1
            waves[wave_index].append(position)
        for wave in waves.values():
            if undecided := [position for position in wave if self._outcomes[position] is None]:
                yield undecided

    def left(self) -> int:
        """Return the number of messages without an outcome."""
        # `count` would compare each outcome with None, which takes nine times as long.
        return len([outcome for outcome in self._outcomes if outcome is None])

    def complete(self, rest: Outcome = NOT_SENT) -> list[Outcome]:
        """Return one outcome for each message, in order.

        Args:
            rest: the outcome of messages that have none yet.
        """
        return [outcome or rest for outcome in self._outcomes]

    @cached_property
    def _positions_by_key(self) -> dict[str, list[int]]:
        positions: dict[str, list[int]] = {}
        for position, message in enumerate(self._messages):
            if message.key is not None:
                positions.setdefault(message.key, []).append(position)
        return positions
