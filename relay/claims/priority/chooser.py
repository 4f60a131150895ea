"""Decides when a worker chooses messages instead of taking the oldest, and passes the shares from claim to claim.

A sink with a rate or a window keeps its `Shares` in `relay.paces`. The rate limiter stores them in the statement that
admits a batch, so all relays together choose as one worker would. In other sinks, each worker keeps its own shares,
because at full speed a shared rotation would make workers wait for each other.
"""

from collections.abc import Collection, Sequence
from typing import Any
from uuid import UUID

from relay.basics.statements import statement
from relay.claims.claim import NextShares, Row, payload_bytes
from relay.claims.priority.choice import Choice, ChoiceCache
from relay.claims.priority.groups import View
from relay.claims.priority.shares import PRIORITIES, Candidate, Shares
from relay.claims.sink_bounds import SinkBounds
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings
from relay.database.connection import Database

MAX_CHOICES = 3
"""The maximum number of times that a worker chooses messages for one claim. If other workers claim the chosen messages
first each time, the worker takes the oldest messages instead.
"""
CACHE_LIFETIME_CHOICES = 4096
"""The number of choices after which the cache is discarded, so that the next choice also finds messages that were made
ready manually.
"""


class PriorityChooser:
    """Chooses the messages for one worker's claims. Call `choose` before each claim. Afterwards, call `charge_shares`
    if the claim took chosen messages, and `claimed_oldest` otherwise. Methods raise as `Database.query` does.
    """

    def __init__(self, database: Database, settings: SinkSettings, bounds: SinkBounds, watermarks: Watermarks) -> None:
        self._database = database
        self._settings = settings
        self.bounds = bounds
        self._watermarks = watermarks
        self._is_limited = bool(settings.rate or settings.window)
        self.is_enabled = settings.fair_by is not None
        """True once the sink is known to have priorities or groups. Until then, `choose` runs no statement."""
        self.has_backlog = True
        """True if the last claim may have left messages behind."""
        self._is_contested = False
        self._open_turn: int | None = None
        """The `Shares.turn` at the first choice for the coming claim, if `is_exact` holds for that choice; otherwise
        None. `abandon_choice` passes it to the limiter if no chosen message could be claimed.
        """
        self._shares = Shares().dumps()
        self._cache = ChoiceCache(0, generation=-1)

    @property
    def stop_if_prioritized(self) -> bool:
        """True if a claim of the oldest messages must take nothing when it sees a priority or a group. The queue then
        calls `enable` and claims again.
        """
        return not self.is_enabled and (self._is_limited or self.has_backlog)

    @property
    def is_choosing(self) -> bool:
        """True if `choose` may return a choice."""
        return self.is_enabled and (self._is_limited or self.has_backlog)

    def is_exact(self, choice: Choice) -> bool:
        """Return whether a rate or a window keeps the claim small, so that exact shares matter more than speed."""
        return self._is_limited and choice.quantum == 1

    def enable(self) -> None:
        """Choose the next batches by priority and group."""
        self.is_enabled = self.has_backlog = True

    def choose(
        self,
        limit: int,
        skip_ids: Collection[int] = (),
        busy_shards: Collection[int] = (),
        shared_tokens: Collection[UUID] = (),
        running_keys: Collection[str] = (),
    ) -> Choice | None:
        """Return the choice of up to `limit` messages for the next claim, or None if it should take the oldest.

        Args:
            skip_ids, busy_shards: ids and shards to leave out, because an earlier try could not claim them.
            shared_tokens: the claims whose shards count as free.
            running_keys: the keys in those claims, which are left out.
        """
        self._is_contested = False
        if not self.is_choosing:
            return None
        state = self._query("state", {"shared": list(shared_tokens), "running_keys": list(running_keys)})
        if not state:
            return None
        ((stored_shares, returned_after, claimed_shards, busy_keys),) = state
        self._watermarks.follow(self._database)
        self._watermarks.advance(self._database)
        busy_shards = {*claimed_shards, *busy_shards}
        view = View(self._query, self._watermarks.snapshot, returned_after, busy_shards, busy_keys, set(skip_ids))
        if self._cache.generation != view.watermarks.generation or self._cache.choices >= CACHE_LIFETIME_CHOICES:
            self._cache = ChoiceCache(len(view.watermarks.after), view.watermarks.generation)
        self._cache.choices += 1
        shares = Shares.loads(stored_shares if self._is_limited and stored_shares else self._shares)
        choice = Choice(self._settings, view, self._cache, shares, limit)
        self._is_contested = choice.is_contested
        if choice.is_contested and self.is_exact(choice) and self._open_turn is None:
            self._open_turn = shares.turn
        return choice if choice.is_contested else None

    def charge_shares(self, choice: Choice, sent: Sequence[Candidate]) -> NextShares | None:
        """Charge these messages to their priorities and groups. Return the new shares if a rate limiter must store
        them.
        """
        self._open_turn = None
        expected_turn = choice.shares.turn if self.is_exact(choice) else None
        choice.shares.charge(choice.messages, sent, choice.levels[1:], choice.limit)
        self._shares = choice.shares.dumps()
        return NextShares(self._shares, expected_turn) if self._is_limited else None

    def abandon_choice(self) -> NextShares | None:
        """Note that no chosen message was claimed. Return the condition under which the limiter lets the worker send
        the oldest messages instead, or None if there is no condition.

        The condition is that the stored turn is unchanged. If it has changed, another worker has used this turn.
        Sending the oldest messages as well would give their priority or group more than it is due.
        """
        turn, self._open_turn = self._open_turn, None
        return None if turn is None else NextShares(None, turn)

    def claimed_oldest(self, rows: Sequence[Row], limit: int, *, has_more: bool = False) -> None:
        """Note a claim of up to `limit` of the oldest messages. A claim that is over half full may have left a backlog.

        Args:
            has_more: True if the claim is known to have left messages behind.
        """
        is_full = bool(rows) and (2 * len(rows) > limit or rows[0].unread_bytes is not None)
        self.has_backlog = (
            self._is_contested or has_more or is_full or 2 * payload_bytes(rows) > self._settings.batch_bytes
        )

    def _query(self, name: str, params: dict[str, Any]) -> list[tuple[Any, ...]]:
        sink_params = {"sink": self._settings.name, "ordered": self._settings.ordered, "priorities": list(PRIORITIES)}
        return self._database.query(statement(f"claims/turns/{name}"), sink_params | params | self.bounds.params())
