"""Worlds in which brokers refuse certain messages as they would in an outage.

Writers mix such messages in while faults happen, and all other invariants must still hold. A fault can delay any one
message, so progress, recovery and bounded harm are judged by a last trial, after the world is healed.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

from relay.claims.outages import circuit, destinations
from tests.model import jobs
from tests.model.sinks import Destination
from tests.model.world import PATIENCE_S, World
from tests.servers.base import wait_until

REFUSED = 60
ACCEPTED = 30
WRITE = """
insert into relay.outbox (kind, key, payload)
select %s, 'trial-' || n, json_build_array(n, 'trial-' || n, %s::text) from unnest(%s::bigint[]) n
"""
LEFT = "select count(*) from relay.outbox where sink = %s and payload ->> 2 = %s"
SESSIONS = """
select count(*) from pg_stat_activity where datname = current_database() and application_name like 'outbox-relay%%'
"""
OTHER_SESSIONS = 10
"""The most sessions of a relay besides those of its workers."""
OUTAGE_CODES = ("sink_unavailable", "sink_recovered", "destination_unavailable", "destination_recovered")


def trial(world: World) -> Iterator[tuple[str, str]]:
    """Write refused messages, and others behind them; then end the refusals. Yield each broken promise, and how."""
    sinks = [sink for sink in world.sinks if sink.refuses]
    began, logged = time.monotonic(), _outage_lines(world)
    (world.folder / jobs.REFUSING).touch()
    for sink in sinks:
        _write(world, sink, "refused", REFUSED)
    # The others come only when the refusals have had their effect.
    wait_until(lambda: all(_refusals(world, sink) for sink in sinks), timeout=PATIENCE_S, what="the first refusals")
    for sink in sinks:
        _write(world, sink, "accepted", ACCEPTED)
    yield from _waiting(world, sinks, "accepted", "no progress")
    yield from (("unbounded harm", text) for text in _harm(world, sinks, time.monotonic() - began, logged))
    (world.folder / jobs.REFUSING).unlink()
    yield from _waiting(world, sinks, "refused", "no recovery")


def _write(world: World, sink: Destination, what: str, count: int) -> None:
    world.sql(WRITE, f"to.{sink.name}", what, [world.writers.number() for _ in range(count)])


def _waiting(world: World, sinks: list[Destination], what: str, invariant: str) -> Iterator[tuple[str, str]]:
    def waiting() -> list[str]:
        return [sink.name for sink in sinks if world.sql(LEFT, sink.name, what) != [(0,)]]

    if not world.comes_true(lambda: not waiting()):
        yield from world.stalled(f"{what} messages of {waiting()} wait after {world.patience_s:g} s", invariant)


def _harm(world: World, sinks: list[Destination], seconds: float, logged: int) -> Iterator[str]:
    relays = len(world.plan.relays)
    # Each relay may probe after the shortest pause, each time with a search, and may send each message on its own.
    probes = relays * (1 + 2 * seconds / circuit.FIRST_PROBE_S)
    workers = sum(keys["workers"] for keys in world.plan.relays)
    for sink in sinks:
        most = (workers + 2) * REFUSED + 2 * ACCEPTED + 2 * circuit.PROBE_MESSAGES * probes
        if (refusals := _refusals(world, sink)) > most:
            yield f"{sink.name}: {refusals} refused sends in {seconds:.0f} s"
    each_minute = 2 * circuit.MAX_LOGS_PER_MINUTE + destinations.MAX_LOGS_PER_MINUTE
    if (lines := _outage_lines(world) - logged) > relays * len(sinks) * each_minute * (2 + seconds // 60):
        yield f"{lines} log lines about outages in {seconds:.0f} s"
    for (sessions,) in world.sql(SESSIONS):
        if "pooler" not in world.plan.parts and sessions > workers * (len(world.sinks) + 1) + relays * OTHER_SESSIONS:
            yield f"{sessions} sessions of {relays} relays"


def _refusals(world: World, sink: Destination) -> int:
    file = world.folder / f"{sink.name}.refusals"
    return file.stat().st_size if file.exists() else 0


def _outage_lines(world: World) -> int:
    log = world.relays.log()
    return sum(log.count(json.dumps(code)) for code in OUTAGE_CODES)
