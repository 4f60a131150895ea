"""What is promised of history and replay, in a world with the part "history".

Every sink then has a history. The first one in Redis is replayed into itself, and seeds one more sink. Commands are
killed at any moment; what they began is finished when the world is healed.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator

from tests.crash.brokers import Copy
from tests.model.files import configure
from tests.model.sinks import SEEDED, source_of
from tests.model.world import World

HISTORY = """
select (payload ->> 0)::bigint from relay.history
 where sink = %s and batch <= %s and not coalesce(headers ? 'relay.replay', false)
"""
ALL = 2**63 - 1


def replay(world: World, chance: random.Random) -> None:
    """Begin or continue one."""
    # After a join the two sinks would refuse duplicates each by itself.
    seeds = chance.random() < 0.5 and "duplicates" not in world.plan.parts
    rate = ["--rate", f"{chance.choice((100, 300, 10_000))}/s"]
    killed_after = chance.uniform(1.0, 6.0) if chance.random() < 0.6 else 15.0
    world.operate(lambda: (_seed if seeds else _again)(world, *rate, timeout=killed_after))


def _again(world: World, *options: str, timeout: float | None = None) -> None:
    with world.pausing["replay"]:
        world.command("replay", "--sink", source_of(world.sinks).name, "--yes", *options, timeout=timeout)


def _seed(world: World, *options: str, timeout: float | None = None) -> None:
    """Once it has begun, the relays' files get the new sink's routes."""
    with world.applying:
        if _seeding(world) == "finished":
            return
        # The join needs a moment without an open transaction.
        world.writers.brief = True
        source = source_of(world.sinks).name
        world.command("replay", "--sink", source, "--to-sink", SEEDED, "--yes", *options, timeout=timeout)
        world.writers.brief = False
        if _seeding(world):
            (world.folder / SEEDED).touch()
            configure(world.plan, world.sinks, world.folder)


def _seeding(world: World) -> str | None:
    """Waits for a database that is down."""
    state = "select bool_or(finished_at is not null) from relay.replays where target = %s"
    while not (rows := world.sql(state, SEEDED)):
        world.halt(0.5)
    return {None: None, False: "begun", True: "finished"}[rows[0][0]]


def finish(world: World) -> None:
    for (target,) in world.sql("select target from relay.replays where finished_at is null"):
        (_seed if target == SEEDED else _again)(world)


def wrong(world: World, overtaken: Callable[[list[Copy]], set[int]]) -> Iterator[str]:
    """What does not hold of the history and of the replays into the same sink.

    Args:
        overtaken: those of some copies that are out of order.
    """
    source = source_of(world.sinks)
    held = list(source.entries())
    for number, last_batch in [
        (None, ALL),
        *world.sql("select id, last_batch from relay.replays where source = target"),
    ]:
        copies = [copy for replay, copy in held if replay == number]
        got = Counter(copy.number for copy in copies)
        kept = Counter(message for (message,) in world.sql(HISTORY, source.name, last_batch))
        what = f"replay {number}" if number else "first deliveries"
        yield from (f"{what}: {message} is in the history, not in the broker" for message in kept - got)
        yield from (f"{what}: {message} is in the broker more often than in the history" for message in got - kept)
        yield from (f"{what}: {message} is out of order" for message in overtaken(copies))
    yield from (
        f"replay {number} cannot be finished"
        for (number,) in world.sql("select id from relay.replays where finished_at is null")
    )
