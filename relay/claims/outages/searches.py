"""Searches: claims that take the newest or random messages, because the oldest ones keep failing.

A search follows each probe of the circuit that was completely refused, and each batch in a series of failing batches.
So failing messages at the head of the queue, however many, cannot block the messages behind them.
"""

import time
from collections.abc import Sequence
from typing import NamedTuple

from relay.claims.batch_size import UNSENT
from relay.claims.outages.circuit import PROBE_MESSAGES
from relay.runtime.timers import period_s
from sinks.base import DELIVERED, Outcome, Reject

FAILING_BATCHES = 3
"""Once this many batches in a row have failed, each failing batch is followed by a search."""
MAX_SEARCH_MESSAGES = 512
"""After a successful search, the next search takes twice as many of the newest messages, up to this limit."""
TIME_SHARE = 0.05
"""The maximum fraction of a worker's time that is spent claiming for failing searches. In an ordered sink, such a claim
is expensive because it scans a shard.
"""
SLOW_S = 0.1
"""`TIME_SHARE` delays the next search only if the claim of a search took longer than this many seconds."""
SAMPLE_WINDOW = 1000
"""The number of neighbouring messages from which random ones are drawn."""


class Search(NamedTuple):
    """The messages that a search takes."""

    newest: int
    random: int = 0
    skip_id: int = 0
    """The id of a message to leave out."""
    is_probe: bool = False
    """True if the circuit is open."""


SAMPLE = Search(1, PROBE_MESSAGES - 1)
CYCLE = (Search(1), SAMPLE, Search(0, 1), SAMPLE)
"""The searches that are tried in turn while searches fail. Some take a single message, because one bad message can fail
a whole batch.
"""


class SearchHit(NamedTuple):
    """A ready message that a search found."""

    id: int
    ctid: bytes
    shard: int
    key_hash: int


class Searches:
    """Decides for one worker whether its next claim is a search."""

    def __init__(self) -> None:
        self._next_search: Search | None = None
        self._failing_batches = 0
        self._failed_searches = 0
        self._not_before = 0.0

    @property
    def is_planned(self) -> bool:
        """True if `take` may return a search."""
        return self._next_search is not None

    def take(self) -> Search | None:
        """Return the search that the next claim must make, if any."""
        search, self._next_search = self._next_search, None
        return search if search is not None and time.monotonic() >= self._not_before else None

    def claimed(self, seconds: float) -> None:
        """Note the time that the claim of a search took."""
        self._not_before = time.monotonic() + period_s(seconds, TIME_SHARE) if seconds > SLOW_S else 0.0

    def after_probe(self, first_id: int, earlier_probes: int) -> None:
        """Plan a search, because the broker refused all messages of a probe.

        Args:
            first_id: the id of the first message of that probe. The search leaves it out.
            earlier_probes: the number of earlier probes of this outage that were completely refused. It selects the
                search from `CYCLE`.
        """
        self._next_search = CYCLE[earlier_probes % len(CYCLE)]._replace(skip_id=first_id, is_probe=True)

    def after_batch(self, search: Search | None, outcomes: Sequence[Outcome]) -> None:
        """Record the outcomes of a batch that left the circuit closed. The batch counts as failing if most of its sent
        messages were neither delivered nor rejected.
        """
        if search is not None:
            self.after_search(search, outcomes.count(DELIVERED))
            return
        failures = [
            outcome
            for outcome in outcomes
            if outcome is not DELIVERED and outcome is not UNSENT and not isinstance(outcome, Reject)
        ]
        is_failing = bool(failures) and 2 * len(failures) > len(outcomes) - outcomes.count(UNSENT)
        self._failing_batches = self._failing_batches + 1 if is_failing else 0
        if self._failing_batches >= FAILING_BATCHES:
            self._next_search = CYCLE[self._failed_searches % len(CYCLE)]

    def after_search(self, search: Search, delivered: int) -> None:
        """Note the number of messages that a search delivered."""
        if not delivered:
            self._failed_searches += 1
            return
        self._not_before = 0.0
        if not search.is_probe and search.newest <= delivered and search.newest < MAX_SEARCH_MESSAGES:
            self._next_search = Search(max(1, 2 * search.newest))
