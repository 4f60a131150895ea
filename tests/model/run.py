"""One seed: a world is made, lives, is healed and drained, and then everything is counted."""

from __future__ import annotations

import math
import random
import shutil
import tempfile
import time
import traceback
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

from tests.harness.snapshots import snapshot_held
from tests.model import evidence, liveness, replays, schedules, source_tables, stops, turns
from tests.model.check import Violation, check
from tests.model.plan import Plan
from tests.model.stage import Stage
from tests.model.steps import STEPS, servers
from tests.model.steps.commands import finish
from tests.model.world import PATIENCE_S, World, new_world
from tests.servers.base import wait_until

STOPPED_WITHIN_S = 60.0
LEFT = """
select (select count(*) from relay.outbox) + (select count(*) from relay.claims)
     + (select count(*) from relay.stuck_keys)
"""
STUCK = """
select (select count(*) from relay.dead where sink = %s),
       (select count(*) from relay.stuck_keys where sink = %s and retry_at is null)
"""
COUNTS = """
select (select count(distinct (sink, number)) from public.model_audit
         where what = 'live' and sink <> 'unrouted' and coalesce(dedupe_key, '') not like 'consumed:%'),
       (select count(*) from public.model_enqueued where answer is null)
"""


@dataclass(frozen=True)
class Result:
    """What became of a seed."""

    plan: Plan
    committed: int
    """Messages, each counted once a sink."""
    refused: int
    """Messages that were not written, as another one had their dedupe_key."""
    caught: int
    """Kills and freezes of a relay while it held messages."""
    violations: list[Violation]
    folder: Path | None
    """Where its logs are kept; None: nothing was wrong."""


def run(
    plan: Plan, stage: Stage, tree: Path | None = None, patience_s: float = PATIENCE_S, *, snapshot: bool = False
) -> Result:
    """Go through it all.

    Args:
        tree: the relays run this copy of the product.
        patience_s: the wait for progress, after which the work counts as stalled.
        snapshot: hold a snapshot while the world lives and heals.
    """
    folder = Path(tempfile.mkdtemp(prefix=f"relay-model-{plan.seed}-"))
    violations: list[Violation] = []
    committed = refused = caught = 0
    try:
        with new_world(plan, stage, folder, tree, patience_s) as world:
            try:
                with snapshot_held(world.url) if snapshot else nullcontext():
                    live(world)
                violations += [Violation(name, "the last trials", (how,)) for name, how in trials(world)]
                drained = left(world) == 0
                stop(world)
                violations += check(world, drained)
                if violations:
                    evidence.keep(world)
                [(committed, refused)] = world.sql(COUNTS)
                caught = world.relays.killed_holding + world.relays.frozen_holding
            finally:
                (folder / "plan").write_text(f"{plan}\n")
                (folder / "log").write_text("\n".join(world.log) + "\n")
    except Exception:  # noqa: BLE001 - the other seeds are still to be tried
        violations.append(Violation("crashed", "the checker itself", (traceback.format_exc(),)))
    if not violations:
        shutil.rmtree(folder)
    return Result(plan, committed, refused, caught, violations, folder if violations else None)


def live(world: World) -> None:
    """Let the plan's steps happen, then heal."""
    for step in world.plan.steps:
        world.at(step.at, lambda step=step: _do(world, step.name, step.chance))  # type: ignore[misc]
    world.live(world.plan.seconds)
    world.note("all is healed")
    heal(world)
    world.end_work()
    finish(world)
    replays.finish(world)


def trials(world: World) -> Iterator[tuple[str, str]]:
    """Drain the healed world, and hold the trials of its parts. Yield each broken promise, and how."""
    if "schedules" in world.plan.parts:
        for how in schedules.finish(world):
            yield from world.stalled(how)
    drained = drain(world)
    # The last one leaves a single relay.
    for part, trial in {"refusals": liveness.trial, "turns": turns.race, "stops": stops.trial}.items():
        if drained and part in world.plan.parts:
            yield from trial(world) or ()
            drained = drain(world)
    if not drained:
        yield from world.stalled("messages are left, and none is delivered")


def _do(world: World, name: str, seed: int) -> None:
    world.note(name)
    STEPS[name].do(world, random.Random(seed))


def heal(world: World) -> None:
    """End all that is wrong."""
    world.rest()
    servers.heal(world)
    world.wires.heal()
    world.relays.thaw()
    world.writers.stop()
    world.consumers.hurry.set()
    (world.folder / "down").unlink(missing_ok=True)
    (world.folder / "healed").touch()


def unblock(world: World, sink: str) -> None:
    """Put back what is dead; then let go what nobody else lets go."""
    for dead, blocked in world.sql(STUCK, sink, sink):
        if dead:
            world.command("dead", "requeue", "--sink", sink, "--yes")
            # One stays dead while another one has its dedupe_key; and that one may wait for this one's key.
            if blocked and world.sql(STUCK, sink, sink) == [(dead, blocked)]:
                world.releases.add(sink)
                world.command("keys", "release", "--all", "--sink", sink)
        elif blocked:
            world.command("keys", "release", "--all", "--sink", sink)


def left(world: World) -> float:
    """The number of all that has yet to end, in the tables and in consumed brokers. Infinite without an answer."""

    def in_tables() -> float:
        query = LEFT + source_tables.LEFT * (source_tables.PART in world.plan.parts)
        return min((count for (count,) in world.sql(query)), default=math.inf)

    # A message passes from the tables to a broker, and may come back.
    return in_tables() + world.lag() or in_tables()


def drain(world: World) -> bool:
    """Wait until nothing is left to deliver; whether that came true. A slow machine may take its time, as long as it
    gets on."""
    fewest, since = math.inf, time.monotonic()
    while time.monotonic() < since + world.patience_s:
        world.relays.keep_alive()
        for sink in world.sinks:
            if sink.blocks:
                unblock(world, sink.name)
        if (count := left(world)) == 0:
            return True
        if count < fewest:
            fewest, since = count, time.monotonic()
        time.sleep(0.3)
    return False


def stop(world: World) -> None:
    """Ask all relays to end, and wait until they did."""
    for _ in world.relays.pids:
        world.relays.leave()
    asked = [relay for _, relay in world.relays.left]
    try:
        wait_until(lambda: all(relay.poll() is not None for relay in asked), timeout=STOPPED_WITHIN_S, interval=0.1)
    except TimeoutError:
        world.note("a relay that got SIGTERM goes on")
