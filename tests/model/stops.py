"""Worlds in which jobs snooze, time out, and hang where no interrupt reaches them.

Such jobs are mixed in while faults happen, and all other invariants must still hold. A fault can delay any one job, so
progress is judged by a last trial, after the world is healed. One relay remains for it, as others would hide a stall.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from functools import partial

from tests.model import jobs
from tests.model.sinks import LocalDestination
from tests.model.world import World

HEALTHY = 6
PADDING = "x" * 8192
"""With this, one hanging job has more bytes than the smaller `batch_bytes` allows a whole worker."""
WRITE = """
insert into relay.outbox (kind, key, payload)
select %s, 'stop-' || n, (jsonb_build_array(n, 'stop-' || n) || %s::jsonb)::json from unnest(%s::bigint[]) n
"""
LEFT = "select count(*) from relay.outbox where sink = %s and (payload ->> 0)::bigint = any(%s)"


def hang(world: World, chance: random.Random) -> None:
    """A service stops answering for a while, and some jobs call it without a time limit of their own."""
    world.gate.close()
    _write(world, chance.choice(_sinks(world)), chance.randint(1, 3), "hang", PADDING)
    world.later(chance.uniform(2.0, 8.0), world.gate.open)


def trial(world: World) -> Iterator[tuple[str, str]]:
    """Let jobs hang beside healthy ones, and then end the hanging. Yield each broken promise, and how."""
    world.relays.keep_only_first()
    world.gate.close()
    try:
        yield from _as_many_as_a_sink_bears(world)
        yield from _more_than_a_sink_bears(world)
    finally:
        world.gate.open()
    if not world.comes_true(lambda: world.relays.answers("livez")):
        yield "no recovery", "/livez fails although no job hangs any more"


def _as_many_as_a_sink_bears(world: World) -> Iterator[tuple[str, str]]:
    """Up to `concurrency` stuck jobs keep no other job waiting."""
    hanging = {sink: _write(world, sink, sink.concurrency, "hang", PADDING) for sink in _sinks(world)}
    for sink, numbers in hanging.items():
        if not world.comes_true(partial(_have_begun, world, sink, numbers)):
            yield from world.stalled(f"{sink.name}: not all of {sink.concurrency} hanging jobs have begun")
    healthy = {sink: _write(world, sink, HEALTHY) for sink in hanging}
    for sink, numbers in healthy.items():
        if not world.comes_true(partial(_have_left, world, sink, numbers)):
            yield from world.stalled(f"{sink.name}: healthy jobs wait beside {sink.concurrency} that hang")


def _more_than_a_sink_bears(world: World) -> Iterator[tuple[str, str]]:
    """Stuck threads may take all slots, but then a check must fail. Child processes are killed, and never stuck."""
    workers = world.plan.relays[0]["workers"]
    for sink in (sink for sink in _sinks(world) if sink.has_threads):
        _write(world, sink, 2 * workers * sink.concurrency, "hang")
        if not world.comes_true(partial(_have_left_or_are_seen, world, sink, _write(world, sink, HEALTHY))):
            yield "no alarm", f"{sink.name}: healthy jobs wait behind stuck ones, and every check passes"


def _sinks(world: World) -> list[LocalDestination]:
    return [sink for sink in world.sinks if isinstance(sink, LocalDestination)]


def _write(world: World, sink: LocalDestination, count: int, *what: str) -> list[int]:
    numbers = [world.writers.number() for _ in range(count)]
    world.sql(WRITE, f"to.{sink.name}", json.dumps(what), numbers)
    return numbers


def _have_begun(world: World, sink: LocalDestination, numbers: list[int]) -> bool:
    return all((world.folder / jobs.HANGING.format(sink=sink.name, number=number)).exists() for number in numbers)


def _have_left(world: World, sink: LocalDestination, numbers: list[int]) -> bool:
    if sink.entry is not sink:
        return {*numbers} <= {copy.number for copy in sink.held()}
    return world.sql(LEFT, sink.name, numbers) == [(0,)]


def _have_left_or_are_seen(world: World, sink: LocalDestination, numbers: list[int]) -> bool:
    return _have_left(world, sink, numbers) or world.raises_alarm(sink.name)
