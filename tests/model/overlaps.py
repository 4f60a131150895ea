"""No two copies of a consumer's job run at once, and in an ordered sink no two jobs of a key.

A relay that is frozen or dead can stop no job. So a run counts only if its relay was awake throughout, which the relay
itself notes (`resolver`). All times are those of `time.monotonic()`, which the processes of a machine share.
"""

from __future__ import annotations

import json
from bisect import bisect
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from tests.model.jobs import RUNS
from tests.model.sinks import Destination

LONGEST_GAP_S = 0.5
"""A relay that notes nothing for longer counts as frozen."""
STOPS_WITHIN_S = 0.5
"""The time that a relay gets to interrupt a job whose lease has run out."""


class Run(NamedTuple):
    """One call of a job."""

    began: float
    ended: float
    number: int
    key: str
    relay: str


def wrong(folder: Path, sink: Destination, passed_over: set[int]) -> Iterator[str]:
    """Yield each run that began beside another one. The jobs in `passed_over` have no place in their key's order."""
    file = folder / RUNS.format(sink=sink.name)
    beats_of = cache(lambda relay: [*map(float, (folder / f"beats-{relay}").read_text().split())])
    earlier: dict[int | str, list[Run]] = defaultdict(list)
    for run in sorted(Run(*json.loads(line)) for line in (file.read_text().splitlines() if file.exists() else ())):
        if _was_awake(run, beats_of(run.relay)):
            has_place = sink.ordered and run.key and run.number not in passed_over
            rivals = earlier[run.key if has_place else run.number]
            yield from (f"{run} began beside {one}" for one in rivals if one.ended > run.began + STOPS_WITHIN_S)
            rivals.append(run)


def _was_awake(run: Run, beats: Sequence[float]) -> bool:
    """Whether the relay's beats have no gap, from shortly before the run to after its end."""
    first, last = bisect(beats, run.began - LONGEST_GAP_S), bisect(beats, run.ended)
    around = beats[max(first - 1, 0) : last + 1]
    return last < len(beats) and all(after - before <= LONGEST_GAP_S for before, after in pairwise(around))
