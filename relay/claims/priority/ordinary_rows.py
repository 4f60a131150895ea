"""Finds ordinary messages, which have neither a priority nor a group, among the others of a backlog.

They have no index of their own, because every writer would pay for it. So a cursor in each shard passes over the other
messages once. It stays at or below the commit horizon, so that no new message can appear behind it. What lies above the
horizon, and what came back under an old id, is searched again and again, in a small step for each claim.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from operator import attrgetter
from typing import Any

from relay.claims.ctid import Ids
from relay.claims.priority.groups import WINDOW, View
from relay.claims.priority.shares import NO_GROUP, NORMAL, Candidate

CATCH_UP = 250_000
"""The most rows that the cursors pass for one claim."""

Slice = tuple[int, bool]
"""One of the two parts of a shard, as the shard and a flag. True selects the messages that came back under an old id,
as after a retry or a delay. False selects all other messages of the shard.
"""


class OrdinaryRows:
    """One worker's cursors over the ordinary messages of a sink."""

    def __init__(self, shards: int) -> None:
        self.cursors = [0] * shards
        """For each shard, an id up to which the only ordinary messages are those that came back."""
        self.firsts: dict[Slice, int] = {}
        """The id of the ordinary message that the last `find` found in each slice."""
        self._resume: dict[Slice, int] = {}
        """The id after which an unfinished search goes on."""

    def find(self, view: View) -> None:
        """Advance the cursors, and set `firsts`."""
        horizon, shards = view.watermarks.commit_horizon, range(len(self.cursors))
        self.cursors = list(map(max, self.cursors, view.watermarks.after))
        passing = {(shard, False): self.cursors[shard] for shard in shards if self.cursors[shard] < horizon}
        afters = {(shard, False): max(self.cursors[shard], self._resume.get((shard, False), 0)) for shard in shards}
        if view.returned is not None:
            afters |= {(shard, True): max(view.returned, self._resume.get((shard, True), 0)) for shard in shards}
        afters |= passing
        windows = Ids([(CATCH_UP if one in passing else WINDOW) // len(shards) + 1 for one in afters])
        found = view.query("find_ordinary", _params(afters) | {"windows": windows})
        self.firsts = {}
        for one, (message_id, is_ordinary) in zip(afters, found, strict=True):
            if is_ordinary:
                self.firsts[one] = message_id
            else:
                self._resume[one] = message_id or 0
            if one in passing:
                self.cursors[one[0]] = horizon if message_id is None else min(message_id - is_ordinary, horizon)

    def read(self, view: View, messages: int, keys: Collection[int]) -> list[Candidate]:
        """Return the oldest ordinary messages that can be chosen, up to this many, but none of these keys."""
        afters = {one: first - 1 for one, first in self.firsts.items() if one[0] not in view.busy_shards}
        found: list[Candidate] = []
        while afters and (left := messages - len(found)) > 0:
            each = min(left, 2 * left // len(afters) + 1)
            limits = {"each": each, "window": max(WINDOW // len(afters), 10 * each)}
            rows = view.query("read_ordinary", _params(afters) | limits | view.leaving_out(keys))
            found += [Candidate(row[0], row[1], row[2], row[3], NORMAL, NO_GROUP) for row in rows]
            counts = Counter([(row[2], row[4]) for row in rows])
            afters = {(row[2], row[4]): row[1] for row in rows if counts[row[2], row[4]] == each}
        return sorted(found, key=attrgetter("id"))[:messages]


def _params(afters: Mapping[Slice, int]) -> dict[str, Any]:
    shards, came_back = zip(*afters, strict=True)
    return {"shards": Ids(shards), "came_back": list(came_back), "afters": Ids(afters.values())}
