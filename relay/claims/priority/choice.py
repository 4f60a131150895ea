"""One choice of messages: higher priorities go first, but each lower one is guaranteed a share. Within a priority,
groups take turns. The choice only reads, and the claim checks each message again.
"""

import math
from collections import defaultdict, deque
from collections.abc import Collection
from dataclasses import replace
from itertools import islice

from relay.claims.priority.groups import Groups, View
from relay.claims.priority.ordinary_rows import OrdinaryRows
from relay.claims.priority.shares import NO_GROUP, NORMAL, PRIORITIES, RING, Candidate, Share, Shares
from relay.config.settings import SinkSettings

MAX_TURNS = 100
"""The number of turns into which a full batch is divided if many groups wait. In one turn, one group adds messages to
the batch. Fewer and longer turns cost fewer index searches for each message.
"""
MAX_READS = 8
"""The maximum number of reads per priority to fill one claim. Several reads are needed if groups have too few messages
to fill their turns.
"""


class ChoiceCache:
    """The state that a worker keeps between choices. It is valid for one generation of the watermarks."""

    def __init__(self, shards: int, generation: int) -> None:
        self.generation = generation
        self.choices = 0
        self.groups = Groups()
        self.ordinary = OrdinaryRows(shards)
        self.lagging_keys: defaultdict[int, set[int]] = defaultdict(set)
        """For each level, the hashes of the keys that are *lagging*: at least two earlier messages of the key must be
        sent before its first chosen message of that level.
        """


class Choice:
    """Up to `limit` chosen messages. The constructor queries the database, records the turns in `shares`, and raises as
    `View.query` does.
    """

    def __init__(self, settings: SinkSettings, view: View, cache: ChoiceCache, shares: Shares, limit: int) -> None:
        self.view = view
        self.cache = cache
        self.shares = shares
        self.limit = limit
        self._is_ordered = settings.ordered
        self.quantum = max(limit // MAX_TURNS, 1) if limit == settings.batch_messages else 1
        """The number of messages that a group gets in one turn, if more groups wait than the claim has turns."""
        self._rings: dict[int, deque[int]] = {}
        """For each level, the groups that have the next turns."""
        self._complete_levels: set[int] = set()
        """The levels for which `_rings` lists every waiting group."""
        self._exhausted_shares: set[Share] = set()
        """The shares that have no further message for this choice."""
        self._find_next_groups(range(len(PRIORITIES)), limit // self.quantum + 1)
        self.is_contested = sum(map(len, self._rings.values())) > 1
        """False if at most one share has messages. The claim can then simply take the oldest messages."""
        self.levels = [level for level, ring in self._rings.items() if ring]
        self.messages = self._fill() if self.is_contested else []
        """The chosen messages. A claim that cannot take all of them must take them from the start of this list, because
        only that order keeps the guarantees of the priorities.
        """

    def _fill(self) -> list[Candidate]:
        capacity = self.limit
        queues = {level: list[Candidate]() for level in self.levels}
        for level in self.levels[1:]:
            capacity -= self._serve(level, min(self.shares.guaranteed(level, self.limit), capacity), queues[level])
        for level in self.levels:
            capacity -= self._serve(level, capacity, queues[level])
            if 20 * capacity <= self.limit:
                # `_serve` may leave up to 5 % of its capacity unused although the level has more messages. Lower levels
                # must not get that capacity.
                break
        return list(self.shares.merge(queues))

    def _find_next_groups(self, levels: Collection[int], count: int) -> None:
        """Find the `count` groups that have the next turns in each of these levels."""
        groups_by_level = self.cache.groups.next_groups(
            self.view, {level: self.shares.served[level] for level in levels}, count
        )
        if not self._rings:
            if not any(groups_by_level.values()):
                return
            self.cache.ordinary.find(self.view)
        for level, groups in groups_by_level.items():
            if len(groups) < count:
                self._complete_levels.add(level)
            if level == NORMAL and self.cache.ordinary.first_ids:
                groups.append(NO_GROUP)
            turn_order = sorted(((self.shares.served[level] - 1 - group) % RING, group) for group in groups)[:count]
            self._rings[level] = deque(group for _, group in turn_order)

    def _serve(self, level: int, capacity: int, queue: list[Candidate]) -> int:
        """Add up to `capacity` messages of one level to `queue`, and return their number. The groups first get the
        messages that they are owed from earlier turns, and then take their next turns.
        """
        remaining = capacity
        owed_by_group = {
            share[1]: min(count, capacity)
            for share, count in self.shares.owed.items()
            if share[0] == level and count > 0
        }
        if owed_by_group and capacity:
            remaining -= self._take(level, owed_by_group, remaining, queue, is_turn=False)
        for read_index in range(MAX_READS):
            # A remainder of a few messages is not worth a statement.
            if 20 * remaining <= capacity:
                break
            quotas = self._next_quotas(level, remaining, read_index)
            if not quotas:
                break
            remaining -= self._take(level, quotas, remaining, queue, is_turn=True)
        return capacity - remaining

    def _take(self, level: int, quotas: dict[int, int], capacity: int, queue: list[Candidate], *, is_turn: bool) -> int:
        """Add the quota of each group to the `queue`, until `capacity` messages are added. Return their number."""
        remaining = capacity
        candidates, first_ids = self._read(level, quotas)
        for group, quota in quotas.items():
            if not remaining:
                break
            share = (level, group)
            messages = candidates[group][:remaining]
            queue += messages
            self.view.skip_ids.update([message.id for message in messages])
            remaining -= len(messages)
            self.shares.owed[share] += (quota if is_turn else 0) - len(messages)
            if is_turn:
                self.shares.served[level] = group
                self._rings[level].remove(group)
                if level in self._complete_levels:
                    self._rings[level].append(group)
            has_taken_all = len(messages) == len(candidates[group])
            if has_taken_all and len(messages) < quota:
                if is_turn:
                    self._exhausted_shares.add(share)
                # A share keeps the rest of its turn only if its messages wait for a busy shard or key.
                first_id = first_ids.get(group)
                is_in_busy_shard = self._is_ordered and first_id and first_id not in self.view.skip_ids
                if not is_in_busy_shard:
                    del self.shares.owed[share]
        return capacity - remaining

    def _next_quotas(self, level: int, capacity: int, read_index: int) -> dict[int, int]:
        """Return the quota of each group that has one of the level's next turns. If earlier reads came up short, return
        more groups than `capacity` requires.
        """
        turns = math.ceil(capacity / self.quantum)
        count = min(turns * 4**read_index, max(capacity, MAX_TURNS))
        exhausted_groups = {group for share_level, group in self._exhausted_shares if share_level == level}
        if level not in self._complete_levels and len(set(self._rings[level]) - exhausted_groups) < turns:
            self._find_next_groups([level], count + len(exhausted_groups))
        groups = [group for group in self._rings[level] if group not in exhausted_groups]
        if level in self._complete_levels and 0 < len(groups) <= capacity:
            return dict.fromkeys(groups, capacity // len(groups))
        return dict.fromkeys(islice(groups, count), 1 if level in self._complete_levels else self.quantum)

    def _read(self, level: int, quotas: dict[int, int]) -> tuple[dict[int, list[Candidate]], dict[int, int]]:
        """Return the messages of each group, up to its quota, and the id of its very first message."""
        candidates: dict[int, list[Candidate]] = {group: [] for group in quotas}
        view = self.view
        lagging_keys = self.cache.lagging_keys[level]
        first_ids = {NO_GROUP: min(self.cache.ordinary.first_ids.values(), default=0)} if level == NORMAL else {}
        # Half of the choices first read only the keys that are not lagging. The parity of the bit count selects that
        # half, because it has no period. With simple alternation, a group that has a turn in every second choice would
        # always be read in the same way.
        skip_keys_by_read: list[Collection[int]] = [()]
        if lagging_keys and self.cache.choices.bit_count() % 2:
            skip_keys_by_read = [lagging_keys, ()]
        for skip_keys in skip_keys_by_read:
            shortfalls = {
                group: quota - len(candidates[group])
                for group, quota in quotas.items()
                if len(candidates[group]) < quota
            }
            messages = []
            if level == NORMAL and NO_GROUP in shortfalls:
                messages = self.cache.ordinary.read(view, shortfalls.pop(NO_GROUP), skip_keys)
            if shortfalls:
                indexed_messages, indexed_first_ids = self.cache.groups.read(view, level, shortfalls, skip_keys)
                messages += indexed_messages
                first_ids |= indexed_first_ids
            for message in messages:
                candidates[message.group].append(message)
            if skip_keys:
                view = replace(view, skip_ids=view.skip_ids | {message.id for message in messages})
        return candidates, first_ids
