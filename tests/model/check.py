"""What must hold in the end, whatever happened."""

from __future__ import annotations

import json
import signal
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from tests.crash.brokers import Copy
from tests.model import audit, duplicates, jobs, overlaps, replays, schedules, source_tables, turns, waiting
from tests.model.audit import Committed
from tests.model.sinks import SEEDED, Destination, source_of
from tests.model.world import World
from tests.model.writers import SHARED

INVARIANTS = (
    "lost", "ghosts", "out of order", "second copies", "duplicates", "dead without reason", "stranded", "status untrue",
    "crashed", "window exceeded", "replays", "cancelled and sent", "held and sent", "expiry", "unfair",
    "no progress", "no recovery", "no alarm", "unbounded harm", "ticks", "two at once",
)  # fmt: skip
SHOWN = 20
FORGOTTEN_S = 40.0


@dataclass(frozen=True)
class Violation:
    """One invariant that does not hold."""

    invariant: str
    where: str
    what: tuple[object, ...]
    """Messages (number, id, key), or texts."""

    def __str__(self) -> str:
        more = f" and {len(self.what) - SHOWN} more" if len(self.what) > SHOWN else ""
        shown = "\n    ".join(map(str, self.what[:SHOWN]))
        return f"{self.invariant}, {self.where}: {len(self.what)}\n    {shown}{more}"


def check(world: World, drained: bool) -> Iterator[Violation]:
    """Look at everything. The relays have stopped writing, or never will."""
    committed = audit.read(world.url, {sink.entry.name: sink.name for sink in world.sinks})
    changed = waiting.read(world.url) if "waiting" in world.plan.parts else waiting.Changed()
    if not drained:
        yield from _stranded(world)
    for sink in world.sinks:
        yield from _check_sink(world, sink, committed[sink.name], changed)
        if drained and source_tables.PART in world.plan.parts:
            found = source_tables.wrong(world, sink, committed[sink.name])
            yield from (Violation(name, f"source tables, {sink.name}", tuple(rows)) for name, rows in found if rows)
    if wrong := list(duplicates.wrong(world.url, {sink.name: sink.entry.name for sink in world.sinks})):
        yield Violation("duplicates", "dedupe_key", tuple(wrong))
    if too_deep := tuple(world.consumers.wrong()):
        yield Violation("window exceeded", "consumers", too_deep)
    if "history" in world.plan.parts:
        yield from _check_history(world, committed[source_of(world.sinks).name])
    if drained and "turns" in world.plan.parts and (late := tuple(turns.wrong(world))):
        yield Violation("unfair", "the last flood", late)
    if ticks := tuple(schedules.wrong(world)):
        yield Violation("ticks", "schedules", ticks)
    yield from _status(world)
    if world.untrue:
        yield Violation("status untrue", "operators", tuple(world.untrue))
    yield from _crashes(world)


def _check_history(world: World, committed: Committed) -> Iterator[Violation]:
    """A sink that was seeded is held to all that its source was promised."""
    source = source_of(world.sinks)
    if (world.folder / SEEDED).exists():
        yield from _check_sink(world, source.seeded(), committed, waiting.Changed())

    def overtaken(copies: list[Copy]) -> set[int]:
        return set(_overtaken(copies, committed.unordered, committed.ids, source.strict)) if source.ordered else set()

    if wrong := tuple(replays.wrong(world, overtaken)):
        yield Violation("replays", source.name, wrong)


def _check_sink(world: World, sink: Destination, committed: Committed, changed: waiting.Changed) -> Iterator[Violation]:
    held = list(sink.held())
    (world.folder / f"held-{sink.name}").write_text("".join(f"{copy.number} {copy.key}\n" for copy in held))
    copies = Counter(copy.number for copy in held)
    entry, names = sink.entry.name, [sink.name, sink.entry.name]
    left = {number for (number,) in world.sql(LEFT, names, names)}
    dead = dict(world.sql(DEAD, names))

    def found(invariant: str, numbers: set[int], note: dict[int, str] | None = None) -> Iterator[Violation]:
        if numbers:
            what = ((number, f"id {committed.ids.get(number)}", (note or {}).get(number)) for number in sorted(numbers))
            yield Violation(invariant, sink.name, tuple(what))

    excused = left | world.discarded(sink.name, committed.died) | changed.excused(sink.name) | changed.excused(entry)
    yield from found("lost", committed.ids.keys() - copies.keys() - excused - committed.dropped)
    # A FIFO queue drops second copies, but cannot be asked about a first one.
    fenced = sink.exact and not sink.name.startswith("sqs")
    for invariant, numbers in changed.wrong(entry, copies, committed.died, fenced=fenced):
        yield from found(invariant, numbers)
    yield from found("ghosts", copies.keys() - committed.ids.keys())
    innocent = {number for number, error in dead.items() if not sink.may_die or error == jobs.SNOOZED}
    yield from found("dead without reason", innocent, dead)
    if sink.exact:
        yield from found("second copies", {number for number, count in copies.items() if count > 1})
    passed_over = committed.unordered | (set() if sink.blocks and not world.released(sink.name) else committed.died)
    passed_over |= changed.unordered(sink.name) | changed.unordered(entry)
    if at_once := tuple(overlaps.wrong(world.folder, sink, passed_over)):
        yield Violation("two at once", sink.name, at_once)
    if sink.ordered:
        overtaken = set(_overtaken(held, passed_over, committed.ids, sink.strict))
        if sink.strict:
            overtaken |= set(_overtaken(held, passed_over, committed.times, shared=True))
        yield from found("out of order", overtaken)


DEAD = "select (payload ->> 0)::bigint, error from relay.dead where sink = any(%s) and not expired"
LEFT = """
select (payload ->> 0)::bigint from relay.outbox where sink = any(%s)
union all select (payload ->> 0)::bigint from relay.dead where sink = any(%s)
"""


def _overtaken(held: list[Copy], passed_over: set[int], place: Mapping[int, int], shared: bool) -> Iterator[int]:
    """First copies that come after a later message of their key.

    Args:
        passed_over: numbers of those that do not count: without a place in the order, or dead at some time, so that
            others of their key went on without them.
        place: in the order, by number: the id; or the time of the commit, which is the same for messages of one
            transaction.
        shared: keys that several writers write count too: their transactions follow each other.
    """
    seen: set[int] = set()
    highest: dict[str, int] = {}
    for number, key, *_ in held:
        if number in seen or number in passed_over or not key or number not in place:
            continue
        if key.startswith(SHARED) and not shared:
            continue
        seen.add(number)
        if place[number] < highest.get(key, 0):
            yield number
        highest[key] = max(place[number], highest.get(key, 0))


def _stranded(world: World) -> Iterator[Violation]:
    rows = [
        *world.sql(
            "select 'message', sink, shard, id, key, run_at::text, due_at::text, attempts, prior_tokens, last_error"
            " from relay.outbox order by id"
        ),
        *world.sql("select 'claim', token, sink, shards, worker, locked_until::text, ids from relay.claims"),
        *world.sql("select 'stuck key', sink, key, upto, retry_at::text, destination, reason from relay.stuck_keys"),
        *world.sql("select 'sink', name, paused_reason, resharding from relay.sinks"),
        *world.sql("select 'hand-over', id, old_sink, new_sink, buckets, unsent from relay.handovers"),
        ("lag", world.lag()),
    ]
    yield Violation("stranded", "database", tuple(" ".join(map(str, row)) for row in rows))


def _status(world: World) -> Iterator[Violation]:
    """Compare what it says with the tables. A relay that was killed is counted for another half a minute."""
    deadline = time.monotonic() + FORGOTTEN_S
    while wrong := list(_untrue(world)):
        if time.monotonic() > deadline:
            yield Violation("status untrue", "relay status", tuple(wrong))
            return
        time.sleep(2)


def _untrue(world: World) -> Iterator[str]:
    done = world.command("status", "--json")
    if done.returncode:
        yield done.stderr
        return
    said = json.loads(done.stdout)["sinks"]
    for name, dead, live, paused in world.sql(
        "select name, (select count(*) from relay.dead d where d.sink = s.name and not d.expired),"
        " (select count(*) from relay.outbox o where o.sink = s.name), paused_reason from relay.sinks s"
    ):
        has = said.get(name, {})
        if has.get("dead") != dead:
            yield f"{name}: {dead} are dead, it says {has}"
        if sum(has.get(part, 0) for part in ("due", "scheduled", "claimed")) != live:
            yield f"{name}: {live} are live, it says {has}"
        if has.get("paused") != paused:
            yield f"{name}: paused {paused!r}, it says {has}"
        if has.get("circuit") == "open" and not live:
            yield f"{name}: nothing is left, and its circuit is open: {has}"


def _crashes(world: World) -> Iterator[Violation]:
    """Relays that ended by themselves, or did not end when asked to; tracebacks anywhere."""
    wrong = [
        f"{log.name}: a relay ended by itself with {code}" for log, code in world.relays.ended if not world.resharded
    ]
    for log, relay in world.relays.left:
        # The signal itself: it came before Python was up.
        if relay.poll() not in (0, -signal.SIGTERM):
            wrong.append(f"{log.name}: a relay that got SIGTERM ended with {relay.poll()} (none: not at all)")
    for launch in world.relays.launches:
        lines = launch.log.read_text(errors="replace").splitlines()
        wrong += [
            f"{launch.log.name}: {line[:200]} … {line[-1500:]}"
            for line in lines
            # The traceback of a job that fails on purpose is no crash.
            if ("Traceback" in line and '"handler_failed"' not in line) or '"sink_failed"' in line
        ]
    for done in world.answers:
        if "Traceback" in done.stderr or done.returncode not in (0, 1, 3):
            wrong.append(f"{done.args[3:]}: {done.returncode}, {done.stderr[-600:]}")
    if wrong:
        yield Violation("crashed", "processes", tuple(wrong))
