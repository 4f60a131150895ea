"""Finds the groups and messages that are in the index `outbox_turns`: those with a priority or a group.

While a session holds an old snapshot, delivered messages stay in the index. To skip them, a worker keeps a *hint* for
each level and group that it has read: the id after which the next read starts. Like a watermark, a hint stays at or
below the commit horizon. If a message has become ready again under an old id, reads start at `View.returned_after`
where that is lower than the hint.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from itertools import islice, pairwise
from typing import Any

from relay.claims.ctid import Ids
from relay.claims.priority.shares import PRIORITIES, RING, Candidate
from relay.claims.watermarks import Snapshot

MAX_HINTS = 10_000
"""The number of groups of each level whose hints are kept."""
RECENT_GROUPS = 32
"""The number of most recently read groups whose hints `Groups.next_groups` uses. It checks each of these groups
separately from its hint on, and leaves them out of its walk over the other groups. So it does not read their delivered
messages again.
"""
SCAN_ROWS = 4000
"""The total number of rows that one read may scan to find eligible messages."""


@dataclass(slots=True)
class View:
    """A worker's view of the backlog during one choice."""

    query: Callable[[str, dict[str, Any]], list[tuple[Any, ...]]]
    """Runs a statement of `sql/claims/turns.sql`. Raises as `Database.query` does."""
    watermarks: Snapshot
    returned_after: int | None
    """The id just below the first message that has become ready again under an old id, as after a retry."""
    busy_shards: set[int]
    """The shards that other workers have claimed."""
    busy_keys: Collection[int]
    """The hashes of the keys that are being sent, in shards that are not busy."""
    skip_ids: set[int] = field(default_factory=set)
    """The ids that are chosen already, or that an earlier try could not claim."""

    def exclusion_params(self, skip_keys: Collection[int]) -> dict[str, Any]:
        """Return the parameters that exclude `skip_ids`, whatever is busy, and the given keys from a read."""
        keys = Ids([*self.busy_keys, *skip_keys])
        return {"skip": Ids(self.skip_ids), "busy_shards": Ids(self.busy_shards), "keys": keys}


class Groups:
    """One worker's reads of `outbox_turns`."""

    def __init__(self) -> None:
        self._hints: list[dict[int, int]] = [{} for _ in PRIORITIES]
        """For each level and group, the id after which the next read starts. The most recently read group comes last.
        """

    def next_groups(self, view: View, last_served: Mapping[int, int], count: int) -> dict[int, list[int]]:
        """Return, for each level, up to `count` groups that have ready messages and follow the last served group."""
        ranges: list[tuple[int, int, int, int]] = []
        min_watermark = min(view.watermarks.after)
        for level, last_group in last_served.items():
            recent_groups = list(islice(reversed(self._hints[level]), RECENT_GROUPS))
            bounds = sorted(
                {-RING // 2, last_group, RING // 2, *recent_groups, *(group + 1 for group in recent_groups)}
            )
            for _, low, high in sorted(((last_group - high) % RING, low, high) for low, high in pairwise(bounds)):
                hint = self._hints[level].get(low, 0) if high == low + 1 else 0
                ranges.append((level, low, high, max(min_watermark, hint)))
        levels, lows, highs, afters = zip(*ranges, strict=True)
        params = {"of_levels": Ids(levels), "lows": Ids(lows), "highs": Ids(highs), "afters": Ids(afters)}
        groups_by_level: dict[int, list[int]] = {level: [] for level in last_served}
        for level, group in view.query("find_groups", params | {"groups": count, "returned": view.returned_after}):
            groups_by_level[level].append(group)
        return groups_by_level

    def read(
        self, view: View, level: int, quotas: Mapping[int, int], skip_keys: Collection[int]
    ) -> tuple[list[Candidate], dict[int, int]]:
        """Return each group's first eligible messages, up to its quota and excluding `skip_keys`. Also return the id of
        each group's first message, whether eligible or not.
        """
        hints = self._hints[level]
        min_watermark = min(view.watermarks.after)
        horizon = view.watermarks.commit_horizon
        params = {
            "level": level,
            "fair_groups": Ids(quotas),
            "quotas": Ids(quotas.values()),
            "afters": Ids([max(min_watermark, hints.pop(group, 0)) for group in quotas]),
            "returned": view.returned_after,
            "window": SCAN_ROWS // len(quotas),
        }
        rows = view.query("read_groups", params | view.exclusion_params(skip_keys))
        first_ids = {row[-1]: row[1] for row in rows if row[0] is None}
        for group in quotas:
            hints[group] = min(first_ids[group] - 1, horizon) if group in first_ids else horizon
        for group in list(islice(hints, max(len(hints) - MAX_HINTS, 0))):
            del hints[group]
        candidates = [tuple.__new__(Candidate, row) for row in rows if row[0] is not None]
        return candidates, first_ids
