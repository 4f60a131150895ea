"""Finds ordinary messages, which have neither a priority nor a group, among the others of a backlog.

Ordinary messages have no index of their own, because it would slow down every writer. Instead, each shard has a cursor
that scans past the other messages once. The cursor stays at or below the commit horizon, so no new message can appear
behind it. Messages above the horizon, and messages that came back under an old id, are scanned repeatedly, a few rows
for each claim.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from operator import attrgetter
from typing import Any

from relay.claims.ctid import Ids
from relay.claims.priority.groups import SCAN_ROWS, View
from relay.claims.priority.shares import NO_GROUP, NORMAL, Candidate

MAX_CATCH_UP_ROWS = 250_000
"""The maximum number of rows by which the cursors advance for one claim."""

Slice = tuple[int, bool]
"""One of the two parts of a shard, as the shard and a flag. True selects the messages that came back under an old id,
as after a retry or a delay. False selects all other messages of the shard.
"""


class OrdinaryRows:
    """One worker's cursors over the ordinary messages of a sink."""

    def __init__(self, shards: int) -> None:
        self.cursors = [0] * shards
        """For each shard, the id up to which no ordinary message is left, except for messages that came back under an
        old id.
        """
        self.first_ids: dict[Slice, int] = {}
        """The id of the ordinary message that the last `find` found in each slice."""
        self._resume_after: dict[Slice, int] = {}
        """For each slice, the id after which an unfinished scan resumes."""

    def find(self, view: View) -> None:
        """Advance the cursors, and set `first_ids`."""
        horizon = view.watermarks.commit_horizon
        shards = range(len(self.cursors))
        self.cursors = list(map(max, self.cursors, view.watermarks.after, strict=False))
        lagging_cursors = {(shard, False): self.cursors[shard] for shard in shards if self.cursors[shard] < horizon}
        after_ids = {
            (shard, False): max(self.cursors[shard], self._resume_after.get((shard, False), 0)) for shard in shards
        }
        if view.returned_after is not None:
            after_ids |= {
                (shard, True): max(view.returned_after, self._resume_after.get((shard, True), 0)) for shard in shards
            }
        after_ids |= lagging_cursors
        windows = Ids(
            [(MAX_CATCH_UP_ROWS if slice_ in lagging_cursors else SCAN_ROWS) // len(shards) + 1 for slice_ in after_ids]
        )
        rows = view.query("find_ordinary", _params(after_ids) | {"windows": windows})
        self.first_ids = {}
        for slice_, (message_id, is_ordinary) in zip(after_ids, rows, strict=True):
            if is_ordinary:
                self.first_ids[slice_] = message_id
            else:
                self._resume_after[slice_] = message_id or 0
            if slice_ not in lagging_cursors:
                continue
            if message_id is None:
                self.cursors[slice_[0]] = horizon
            else:
                passed_id = message_id - 1 if is_ordinary else message_id
                self.cursors[slice_[0]] = min(passed_id, horizon)

    def read(self, view: View, messages: int, skip_keys: Collection[int]) -> list[Candidate]:
        """Return up to `messages` of the oldest eligible ordinary messages, excluding `skip_keys`."""
        after_ids = {
            slice_: first_id - 1 for slice_, first_id in self.first_ids.items() if slice_[0] not in view.busy_shards
        }
        candidates: list[Candidate] = []
        while after_ids and len(candidates) < messages:
            remaining = messages - len(candidates)
            slice_limit = min(remaining, 2 * remaining // len(after_ids) + 1)
            limits = {"each": slice_limit, "window": max(SCAN_ROWS // len(after_ids), 10 * slice_limit)}
            rows = view.query("read_ordinary", _params(after_ids) | limits | view.exclusion_params(skip_keys))
            candidates += [Candidate(row[0], row[1], row[2], row[3], NORMAL, NO_GROUP) for row in rows]
            counts = Counter([(row[2], row[4]) for row in rows])
            after_ids = {(row[2], row[4]): row[1] for row in rows if counts[row[2], row[4]] == slice_limit}
        return sorted(candidates, key=attrgetter("id"))[:messages]


def _params(after_ids: Mapping[Slice, int]) -> dict[str, Any]:
    shards, came_back = zip(*after_ids, strict=True)
    return {"shards": Ids(shards), "came_back": list(came_back), "afters": Ids(after_ids.values())}
