"""Worlds with schedules. Each tick is written once, and its message is then held to all that others are promised.

All ticks of a schedule have the same payload, so a trigger gives each its own number before it is routed.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import pairwise

from relay.maintenance.ticks import MISSED_AFTER
from tests.model.files import UNSCHEDULED, configure
from tests.model.world import World

TICKS = """
select extract(epoch from tick)::bigint, extract(epoch from written_at)::float8
  from public.model_ticks where schedule = %s order by tick
"""


def finish(world: World) -> Iterator[str]:
    """Wait until each schedule has caught up, and remove it, so that the world can drain. Yield those that do not."""
    healed_at = time.time()
    for name in world.plan.schedules:
        if not world.comes_true(lambda name=name: any(tick >= healed_at for tick, _ in world.sql(TICKS, name))):
            yield f"schedule {name} does not tick"
    (world.folder / UNSCHEDULED).touch()
    configure(world.plan, world.sinks, world.folder)
    world.command("apply", "--yes")


def wrong(world: World) -> Iterator[str]:
    """Yield the ticks that were written twice, early or off the timetable, and those that are missing."""
    for name, schedule in world.plan.schedules.items():
        ticks = world.sql(TICKS, name)
        for tick, written_at in ticks:
            if tick % schedule.every_s or written_at < tick:
                yield f"{name}: a tick of {tick} was written at {written_at}"
        for (before, _), (tick, written_at) in pairwise(ticks):
            may_skip = written_at - before > MISSED_AFTER.total_seconds()
            if tick == before or (tick > before + schedule.every_s and not may_skip):
                yield f"{name}: the tick of {tick} follows that of {before}"
