"""One choice of messages: higher priorities go first, but each lower one is guaranteed a share. Within a priority,
groups take turns. The choice only reads, and the claim checks each message again.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection
from dataclasses import replace
from itertools import islice

from relay.claims.priority.groups import Groups, View
from relay.claims.priority.ordinary_rows import OrdinaryRows
from relay.claims.priority.shares import NO_GROUP, NORMAL, PRIORITIES, RING, Candidate, Share, Shares
from relay.config.settings import SinkSettings

MOST_TURNS = 100
"""The number of turns into which a full batch is divided if many groups wait. In one turn, one group adds messages to
the batch. Fewer and longer turns cost fewer index searches for each message.
"""
MOST_READS = 8
"""The most reads that fill a claim from one priority. A read is short if groups have fewer messages than a turn."""


class Memory:
    """What a worker has learned in its earlier choices. It holds for one generation of the watermarks."""

    def __init__(self, shards: int, generation: int) -> None:
        self.generation = generation
        self.choices = 0
        self.groups = Groups()
        self.ordinary = OrdinaryRows(shards)
        self.behind: defaultdict[int, set[int]] = defaultdict(set)
        """For each level, the hashes of the keys that are *behind*: at least two earlier messages of the key must be
        sent before its first chosen message of that level.
        """


class Choice:
    """Up to `limit` chosen messages. Making it notes their turns in `shares`, and raises as `View.query` does."""

    def __init__(self, settings: SinkSettings, view: View, memory: Memory, shares: Shares, limit: int) -> None:
        self.view, self.memory, self.shares, self.limit = view, memory, shares, limit
        self._is_ordered = settings.ordered
        self.quantum = max(limit // MOST_TURNS, 1) if limit == settings.batch_messages else 1
        """The number of messages that a group gets in one turn, if more groups wait than the claim has turns."""
        self._rings: dict[int, deque[int]] = {}
        """For each level, the groups that have the next turns."""
        self._complete_levels: set[int] = set()
        """The levels whose `_rings` have all their groups."""
        self._exhausted_shares: set[Share] = set()
        """The shares that have no further message for this choice."""
        self._search(range(len(PRIORITIES)), limit // self.quantum + 1)
        self.is_contested = sum(map(len, self._rings.values())) > 1
        """False if at most one share has messages, so that the oldest are the right ones."""
        self.levels = [level for level, ring in self._rings.items() if ring]
        self.messages = self._fill() if self.is_contested else []
        """The chosen messages. A claim that cannot take all of them must take them from the start of this list, because
        only that order keeps the guarantees of the priorities.
        """

    def _fill(self) -> list[Candidate]:
        room, queues = self.limit, {level: list[Candidate]() for level in self.levels}
        for level in self.levels[1:]:
            room -= self._serve(level, min(self.shares.guaranteed(level, self.limit), room), queues[level])
        for level in self.levels:
            room -= self._serve(level, room, queues[level])
            if 20 * room <= self.limit:
                # `_serve` may leave up to 5 % of its room empty although the level has more messages. Lower levels must
                # not get that room.
                break
        return list(self.shares.merge(queues))

    def _search(self, levels: Collection[int], count: int) -> None:
        """Find the `count` groups that have the next turns in each of these levels."""
        found = self.memory.groups.following(self.view, {level: self.shares.served[level] for level in levels}, count)
        if not self._rings:
            if not any(found.values()):
                return
            self.memory.ordinary.find(self.view)
        for level, groups in found.items():
            if len(groups) < count:
                self._complete_levels.add(level)
            groups += [NO_GROUP] if level == NORMAL and self.memory.ordinary.firsts else []
            in_turn = sorted(((self.shares.served[level] - 1 - group) % RING, group) for group in groups)[:count]
            self._rings[level] = deque(group for _, group in in_turn)

    def _serve(self, level: int, room: int, queue: list[Candidate]) -> int:
        """Add up to `room` messages of one level to its `queue`: first what its groups are owed, and then their next
        turns. Return the number of messages.
        """
        left = room
        owed = {
            share[1]: min(count, room) for share, count in self.shares.owed.items() if share[0] == level and count > 0
        }
        if owed and room:
            left -= self._take(level, owed, left, queue, is_turn=False)
        for read in range(MOST_READS):
            # A remainder of a few messages is not worth a statement.
            if 20 * left <= room or not (quotas := self._next(level, left, read)):
                break
            left -= self._take(level, quotas, left, queue, is_turn=True)
        return room - left

    def _take(self, level: int, quotas: dict[int, int], room: int, queue: list[Candidate], *, is_turn: bool) -> int:
        """Add the quota of each group to the `queue`, until `room` messages are added. Return their number."""
        left, (found, firsts) = room, self._read(level, quotas)
        for group, quota in quotas.items():
            if not left:
                break
            share, messages = (level, group), found[group][:left]
            queue += messages
            self.view.skip.update([one.id for one in messages])
            left -= len(messages)
            self.shares.owed[share] += (quota if is_turn else 0) - len(messages)
            if is_turn:
                self.shares.served[level] = group
                self._rings[level].remove(group)
                self._rings[level] += [group] if level in self._complete_levels else []
            if len(messages) == len(found[group]) < quota:
                self._exhausted_shares.update([share] if is_turn else [])
                # A share keeps the rest of its turn only if its messages are in a shard that another worker has.
                if not (self._is_ordered and firsts.get(group) and firsts[group] not in self.view.skip):
                    del self.shares.owed[share]
        return room - left

    def _next(self, level: int, room: int, read: int) -> dict[int, int]:
        """Return the groups of a level that have the next turns, each with its number of messages. After short reads
        it returns more groups than `room` needs.
        """
        turns = -(-room // self.quantum)
        count = min(turns << 2 * read, max(room, MOST_TURNS))
        spent = {group for of_level, group in self._exhausted_shares if of_level == level}
        if level not in self._complete_levels and len(set(self._rings[level]) - spent) < turns:
            self._search([level], count + len(spent))
        groups = [group for group in self._rings[level] if group not in spent]
        if level in self._complete_levels and 0 < len(groups) <= room:
            return dict.fromkeys(groups, room // len(groups))
        return dict.fromkeys(islice(groups, count), 1 if level in self._complete_levels else self.quantum)

    def _read(self, level: int, quotas: dict[int, int]) -> tuple[dict[int, list[Candidate]], dict[int, int]]:
        """Return the messages of each group, up to its quota, and the id of its very first message."""
        found: dict[int, list[Candidate]] = {group: [] for group in quotas}
        view, behind = self.view, self.memory.behind[level]
        firsts = {NO_GROUP: min(self.memory.ordinary.firsts.values(), default=0)} if level == NORMAL else {}
        # Half of the choices first read only the keys that are not `behind`. The parity of the bit count selects that
        # half, because it has no period. With simple alternation, a group that has a turn in every second choice would
        # always be read in the same way.
        for keys in (behind, ()) if behind and self.memory.choices.bit_count() % 2 else ((),):
            short = {group: quota - len(found[group]) for group, quota in quotas.items() if len(found[group]) < quota}
            messages = []
            if level == NORMAL and NO_GROUP in short:
                messages = self.memory.ordinary.read(view, short.pop(NO_GROUP), keys)
            if short:
                indexed, indexed_firsts = self.memory.groups.read(view, level, short, keys)
                messages, firsts = messages + indexed, firsts | indexed_firsts
            for one in messages:
                found[one.group].append(one)
            view = replace(view, skip=view.skip | {one.id for one in messages}) if keys else view
        return found, firsts
