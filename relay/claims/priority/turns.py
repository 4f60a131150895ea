"""Chooses the messages of the next claim while a sink has a backlog.

Higher priorities go first, but each lower one is guaranteed a share. Within a priority, groups take turns. The choice
only reads: the claim checks each message again, and without a choice it takes the oldest.

A sink with a rate or a window keeps its `Shares` in `relay.paces`. They are stored by the statement that allows a
batch, so all relays together choose as one worker would. In other sinks, each worker keeps its own.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any

from relay.claims.claim import NextShares, Row, size_of
from relay.claims.open_claims import OpenClaims
from relay.claims.priority.groups import Groups, View
from relay.claims.priority.ordinary_rows import OrdinaryRows
from relay.claims.priority.shares import NO_GROUP, NORMAL, PRIORITIES, RING, Candidate, Lane, Shares
from relay.claims.watermarks import Watermarks
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.statements import statement

CHOICES = 3
"""The most choices for one claim. If other workers were quicker with all of them, it takes the oldest messages."""
MOST_TURNS = 100
"""The number of groups that share a whole batch. Longer turns cost fewer index searches for each message."""
MOST_READS = 8
"""The most reads that fill a claim from one priority. A read is short if groups have fewer messages than a turn."""
FORGET_EVERY = 4096
"""The number of choices after which all searches begin anew, and so find what somebody made ready by hand."""


class Turns:
    """One worker's choice of messages. Call `choose` before each claim. After it, call `claimed` if it took chosen
    messages, and `oldest` otherwise. Methods raise as `Database.query` does.
    """

    def __init__(self, database: Database, settings: SinkSettings, open_claims: OpenClaims, marks: Watermarks) -> None:
        self._database = database
        self._settings = settings
        self._open_claims = open_claims
        self._watermarks = marks
        self._is_paced = bool(settings.rate or settings.window)
        self.is_used = settings.fair_by is not None
        """True once the sink is known to have priorities or groups. Until then, `choose` runs no statement."""
        self.held: set[int] = set()
        """The shards that the last choice had to leave to other workers."""
        self._has_backlog = True
        self._is_contested = False
        self._own = Shares().dumps()
        self._connections = self._choices = 0
        self._known: tuple[int, int] | None = None

    @property
    def is_watching(self) -> bool:
        """True if a claim of the oldest must take nothing when it sees a priority or a group, and call `use`."""
        return not self.is_used and (self._is_paced or self._has_backlog)

    @property
    def is_exact(self) -> bool:
        """True if a rate or a window keeps the claim small, so that exact shares matter more than speed."""
        return self._is_paced and self._quantum == 1

    def use(self) -> None:
        """Note that the sink has a message with a priority or a group."""
        self.is_used = self._has_backlog = True

    def choose(self, limit: int, skip: Collection[int] = (), held: Collection[int] = ()) -> list[Candidate]:
        """Return up to `limit` messages for the next claim, or none if it should take the oldest. If the claim cannot
        take all, it must take the first ones.

        Args:
            skip, held: ids and shards to leave out, because an earlier try could not claim them.
        """
        self._is_contested, self.held = False, set()
        if not (self.is_used and (self._is_paced or self._has_backlog) and self._begin(limit, skip, held)):
            return []
        self._search(range(len(PRIORITIES)), limit // self._quantum + 1)
        self._is_contested = sum(map(len, self._rings.values())) > 1
        if not self._is_contested:
            return []
        self.held = self.view.held
        queues: dict[int, list[Candidate]] = {level: [] for level, ring in self._rings.items() if ring}
        room, self._lower = limit, list(queues)[1:]
        for level in self._lower:
            room -= self._serve(level, min(self.shares.guaranteed(level, limit), room), queues[level])
        for level, queue in queues.items():
            room -= self._serve(level, room, queue)
        self._chosen = list(self.shares.merge(queues))
        return self._chosen

    def claimed(self, sent: Sequence[Candidate], limit: int) -> NextShares | None:
        """Charge the lanes of these messages. Return the result if the sink's limiter has to store it."""
        after = self.shares.turn if self.is_exact else None
        self.shares.charge(self._chosen, sent, self._lower, limit)
        self._own = self.shares.dumps()
        return NextShares(self._own, after) if self._is_paced else None

    def oldest(self, rows: Sequence[Row], limit: int, *, more: bool = False) -> None:
        """Note a claim of up to `limit` of the oldest messages. One that is over half full may have left a backlog.

        Args:
            more: it is known to have left messages behind.
        """
        is_full = bool(rows) and (2 * len(rows) > limit or rows[0].unread is not None)
        self._has_backlog = self._is_contested or more or is_full or 2 * size_of(rows) > self._settings.batch_bytes

    def _begin(self, limit: int, skip: Collection[int], held: Collection[int]) -> bool:
        """Set up the state of one choice. Return False if there can be none, as in a paused sink."""
        if not (state := self._query("state", {})):
            return False
        ((stored, returned, claimed),) = state
        if self._connections != self._database.connections:
            # A new connection may lead to a server that has drawn fewer ids.
            self._connections = self._database.connections
            self._watermarks.forget()
        self._watermarks.advance(self._database)
        self.view = View(self._query, self._watermarks.snapshot, returned, {*claimed, *held}, set(skip))
        self._choices += 1
        if self._known != (known := (self.view.watermarks.generation, self._choices // FORGET_EVERY)):
            self._known, self._groups = known, Groups()
            self.ordinary = OrdinaryRows(len(self.view.watermarks.after))
            self.behind: defaultdict[int, set[int]] = defaultdict(set)
            """For each level, the keys whose first message there waits for several earlier ones."""
        self.shares = Shares.loads(stored if self._is_paced and stored else self._own)
        self._quantum: int = max(limit // MOST_TURNS, 1) if limit == self._settings.batch_messages else 1
        """The messages of a turn if there are more groups than the claim has turns."""
        self._rings: dict[int, deque[int]] = {}
        """For each level, the groups that have the next turns."""
        self._whole: set[int] = set()
        """The levels whose `_rings` have all their groups."""
        self._spent: set[Lane] = set()
        """The lanes that have no further message for this choice."""
        return True

    def _query(self, name: str, params: dict[str, Any]) -> list[tuple[Any, ...]]:
        sink = {"sink": self._settings.name, "ordered": self._settings.ordered, "priorities": list(PRIORITIES)}
        return self._database.query(statement(f"turns/{name}"), sink | params | self._open_claims.params())

    def _search(self, levels: Collection[int], count: int) -> None:
        """Find the `count` groups that have the next turns in each of these levels."""
        found = self._groups.following(self.view, {level: self.shares.served[level] for level in levels}, count)
        if not self._rings:
            if not any(found.values()):
                return
            self.ordinary.find(self.view)
        for level, groups in found.items():
            if len(groups) < count:
                self._whole.add(level)
            ordinary, last = [NO_GROUP] if level == NORMAL and self.ordinary.firsts else [], self.shares.served[level]
            in_turn = sorted(((last - 1 - group) % RING, group) for group in groups + ordinary)[:count]
            self._rings[level] = deque(group for _, group in in_turn)

    def _serve(self, level: int, room: int, queue: list[Candidate]) -> int:
        """Add up to `room` messages of one level to its `queue`: first what its groups are owed, and then their next
        turns. Return the number of messages.
        """
        left = room
        owed = {lane[1]: min(count, room) for lane, count in self.shares.owed.items() if lane[0] == level and count > 0}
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
            lane, messages = (level, group), found[group][:left]
            queue += messages
            self.view.skip.update([one.id for one in messages])
            left -= len(messages)
            self.shares.owed[lane] += (quota if is_turn else 0) - len(messages)
            if is_turn:
                self.shares.served[level] = group
                self._rings[level].remove(group)
                self._rings[level] += [group] if level in self._whole else []
            if len(messages) == len(found[group]) < quota:
                self._spent.update([lane] if is_turn else [])
                # A lane keeps the rest of its turn only if its messages are in a shard that another worker has.
                if not (self._settings.ordered and firsts.get(group) and firsts[group] not in self.view.skip):
                    del self.shares.owed[lane]
        return room - left

    def _next(self, level: int, room: int, read: int) -> dict[int, int]:
        """Return the groups of a level that have the next turns, each with its number of messages. After short reads
        it returns more groups than `room` needs.
        """
        turns = -(-room // self._quantum)
        count = min(turns << 2 * read, max(room, MOST_TURNS))
        spent = {group for of_level, group in self._spent if of_level == level}
        if level not in self._whole and len(set(self._rings[level]) - spent) < turns:
            self._search([level], count + len(spent))
        groups = [group for group in self._rings[level] if group not in spent]
        if level in self._whole and 0 < len(groups) <= room:
            return dict.fromkeys(groups, room // len(groups))
        return dict.fromkeys(islice(groups, count), 1 if level in self._whole else self._quantum)

    def _read(self, level: int, quotas: dict[int, int]) -> tuple[dict[int, list[Candidate]], dict[int, int]]:
        """Return the messages of each group, up to its quota, and the id of its very first message."""
        found: dict[int, list[Candidate]] = {group: [] for group in quotas}
        view, firsts = self.view, {NO_GROUP: min(self.ordinary.firsts.values(), default=0)} if level == NORMAL else {}
        # Every other choice prefers the keys that are not `behind`. Plain parity could keep step with a group's turns.
        is_passing = self.behind[level] and self._choices.bit_count() % 2
        for keys in (self.behind[level], ()) if is_passing else ((),):
            short = {group: quota - len(found[group]) for group, quota in quotas.items() if len(found[group]) < quota}
            messages = []
            if level == NORMAL and NO_GROUP in short:
                messages = self.ordinary.read(view, short.pop(NO_GROUP), keys)
            if short:
                indexed, indexed_firsts = self._groups.read(view, level, short, keys)
                messages, firsts = messages + indexed, firsts | indexed_firsts
            for one in messages:
                found[one.group].append(one)
            view = replace(view, skip=view.skip | {one.id for one in messages}) if keys else view
        return found, firsts
