"""Tracks, in memory, whose turn it is among a sink's priorities and groups, and how many messages each is owed."""

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

PRIORITIES = ("urgent", "high", "normal", "low")
"""A priority's index here is its level."""
NORMAL = PRIORITIES.index("normal")
NO_GROUP = 0
"""The group of the messages without a `fair_group`."""
RING = 2**32
"""The number of possible groups, which are signed hashes. Turns go from the highest to the lowest, and then wrap
around.
"""
GUARANTEED_PERCENT = 10
"""The minimum percentage of the claimed messages that each priority gets, if it has enough messages."""
MAX_OWED_GROUPS = 200
MAX_OWED_MESSAGES = 10
"""The cap on the number of messages that a group or a priority is owed. If claims are larger, their size is the cap."""

Share = tuple[int, int]
"""A level and a group. The messages of a share are sent oldest first."""


class Candidate(NamedTuple):
    """A ready message that a claim should take."""

    ctid: bytes
    id: int
    shard: int
    key_hash: int | None
    """The `relay.hash_of` of the message's key. None if the message has no key, or the sink is unordered."""
    level: int
    group: int


def whose_turn(levels: Sequence[int], credit: Sequence[int]) -> int:
    """Return the level of the next message: the first of these sorted levels, unless a lower one is owed a message."""
    return next((level for level in levels[1:] if credit[level] + GUARANTEED_PERCENT >= 100), levels[0])


def note_turn(level: int, levels: Sequence[int], credit: list[int]) -> None:
    """Update `credit` after a message of `level` was chosen. `levels` is the sorted list of waiting levels."""
    for lower_level in levels[1:]:
        credit[lower_level] += GUARANTEED_PERCENT
        if lower_level == level:
            credit[lower_level] -= 100


@dataclass(slots=True)
class Shares:
    """The state that one choice passes on to the next."""

    turn: int = 0
    """The number of choices so far."""
    credit: list[int] = field(default_factory=lambda: [0, 25, 50, 75])
    """The amount that each level is owed, in hundredths of a message. The initial values differ, so that the lower
    levels do not all get their turns at once.
    """
    served: list[int] = field(default_factory=lambda: [RING // 2] * len(PRIORITIES))
    """The group of each level that had the last turn."""
    owed: Counter[Share] = field(default_factory=Counter)
    """The number of messages that each share could not send in its earlier turns. Owed messages go first within their
    level.
    """

    @classmethod
    def loads(cls, text: str) -> Shares:
        turn, credit, served, owed = json.loads(text)
        return cls(turn, credit, served, Counter({(level, group): count for level, group, count in owed}))

    def dumps(self) -> str:
        """Return the state as JSON. `take` in `sql/rate_limits/rate_limits.sql` compares its first element."""
        return json.dumps(
            [self.turn, self.credit, self.served, [(*share, count) for share, count in self.owed.items()]]
        )

    def guaranteed(self, level: int, limit: int) -> int:
        """Return the number of messages that a lower level is guaranteed in a claim of `limit` messages."""
        return max(self.credit[level] + limit * GUARANTEED_PERCENT, 0) // 100

    def merge(self, queues: Mapping[int, Iterable[Candidate]]) -> Iterator[Candidate]:
        """Yield the messages of all levels in one sequence. The highest priority goes first, but a lower one gets a
        message in between whenever its guaranteed part adds up to a whole message.

        So the guarantees hold for each prefix of the sequence, wherever the byte limit cuts the claim. A level whose
        message is cut off keeps its credit, so that message soon comes first in a later claim.
        """
        iterators = {level: iter(queues[level]) for level in sorted(queues)}
        credit = list(self.credit)
        while len(iterators) > 1:
            levels = list(iterators)
            level = whose_turn(levels, credit)
            if (message := next(iterators[level], None)) is None:
                del iterators[level]
                continue
            note_turn(level, levels, credit)
            yield message
        for iterator in iterators.values():
            yield from iterator

    def charge(
        self, chosen: Sequence[Candidate], sent: Sequence[Candidate], lower_levels: Iterable[int], limit: int
    ) -> None:
        """Update the credits and debts after a claim of up to `limit` messages. `sent` is the part of `chosen` that the
        claim took.

        Args:
            lower_levels: the levels that waited behind a higher one.
        """
        max_owed = max(limit, MAX_OWED_MESSAGES)
        sent_by_level = Counter([message.level for message in sent])
        for level in lower_levels:
            credit = self.credit[level] + len(sent) * GUARANTEED_PERCENT - 100 * sent_by_level[level]
            # A level gets more than its guarantee if the higher levels have too few messages. Its credit then falls to
            # minus one message at the lowest, so that the extra messages do not cancel its guarantee later.
            self.credit[level] = min(max(credit, -100), 50 * max_owed)
        chosen_by_share = Counter([(message.level, message.group) for message in chosen])
        sent_by_share = Counter([(message.level, message.group) for message in sent])
        unsent_by_share = chosen_by_share - sent_by_share
        owed = islice((unsent_by_share + self.owed).items(), MAX_OWED_GROUPS)
        self.owed = Counter({share: min(count, max_owed) for share, count in owed})
        self.turn += 1
