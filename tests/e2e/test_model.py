"""Short runs of the randomized checker, with fixed seeds so that a failure can be repeated. `make model` runs long."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.model.__main__ import arguments, decide
from tests.servers.postgres import DEFAULT_VERSION, OLDEST_VERSION

LOCK_TIME_LIMIT_S = 600.0
JOBS = [
    *("--sinks", "local_threads,local_processes,local_skip,stream_consumer_block"),
    *("--parts", "stops,schedules,duplicates", "--all-parts"),
]
BROKERS = [
    *("--sinks", "stream,stream_keys,jobs,jobs_keys,stream_strict,hooks_keys,local_skip"),
    *("--parts", "schedules,duplicates,waiting,shared keys,turns,window,refusals,pooler,history"),
]
WORLDS = {
    "jobs": ["--seed", "74795", "--snapshot", *JOBS],
    "changed messages": ["--seed", "15", *BROKERS],
    "brokers": ["--seed", "17", "--snapshot", *BROKERS],
    "source tables": [
        *("--seed", "2", "--snapshot", "--sinks", "stream_keys,jobs,local_block"),
        *("--parts", "source tables,waiting,pooler", "--all-parts"),
    ],
}
CONSUMERS = [
    *("--sinks", "stream_consumer,stream_consumer_skip", "--parts", "moves", "--all-parts"),
    *("--steps", "move keys,kill,freeze,reload,fail jobs"),
]
LONG_WORLDS = {"any sinks": ["--seed", "3"], "keys that move": ["--seed", "161", *CONSUMERS]}
LONG_WORLDS |= {
    f"source tables, restricted, {version}": [*WORLDS["source tables"], "--restricted", "--postgres", str(version)]
    for version in (OLDEST_VERSION, DEFAULT_VERSION)
}
SHORT = ["--seeds", "1", "--seconds", "12"]

pytestmark = pytest.mark.timeout(LOCK_TIME_LIMIT_S + 60)


def run(*arguments: str) -> tuple[int, str]:
    """Run it; return its exit code and what it said. It ends its servers also where it takes too long."""
    command = [sys.executable, "-m", "tests.model", *arguments, "--keep"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            said, _ = process.communicate(timeout=LOCK_TIME_LIMIT_S)
        except subprocess.TimeoutExpired:
            process.terminate()
            said, _ = process.communicate()
    return process.returncode, said


@pytest.mark.parametrize(
    "world",
    [*WORLDS.values(), *(pytest.param(world, marks=pytest.mark.long) for world in LONG_WORLDS.values())],
    ids=[*WORLDS, *LONG_WORLDS],
)
def test_a_random_world_keeps_every_promise(world: list[str]) -> None:
    code, said = run(*SHORT, *world)
    assert code == 0, said
    assert f"seed {world[1]}: lost: 0" in said


def test_the_seeds_still_draw_what_they_were_chosen_for() -> None:
    """A change of the plans moves every draw. Choose other seeds then."""
    plans = [decide(asked.seed, asked) for asked in (arguments([*SHORT, *world]) for world in WORLDS.values())]
    executors = {(sink == "local_skip", keys["executor"]) for plan in plans for sink, keys in plan.jobs.items()}
    assert executors >= {(False, "thread"), (False, "process"), (True, "thread")}, "plain and async jobs"
    assert any(keys.get("batch_messages") == keys["concurrency"] for plan in plans for keys in plan.jobs.values())
    assert {part for plan in plans for part in plan.parts} >= {"stops", "schedules", "refusals", "waiting", "history"}
    assert {step.name for plan in plans for step in plan.steps} >= {"hang jobs", "freeze", "crash postgres"}
    (consuming,) = (plan for plan in plans if "stream_consumer_block" in plan.sinks)
    assert {step.name for step in consuming.steps} >= {"kill", "freeze", "reload", "kill redis", "crash postgres"}


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("bug", "seeds", "seconds", "invariant"),
    [
        ("stuck jobs fill the batch", 1, 1, "no progress"),
        ("no check sees waiting jobs", 1, 1, "no alarm"),
        ("a tick without a lock", 4, 10, "ticks"),
        ("prior token dropped", 4, 15, "second copies"),
        ("a consumer ignores that a key waits", 4, 10, "out of order"),
        ("a probe always takes the oldest messages", 1, 3, "no progress"),
    ],
)
def test_a_bug_that_was_planted_is_found(bug: str, seeds: int, seconds: int, invariant: str) -> None:
    """All of them: `python -m tests.model --planted`. What a bug breaks shows within a world or two."""
    code, said = run("--planted", bug, "--seed", "1", "--seeds", str(seeds), "--seconds", str(seconds))
    assert code == 0, said
    assert invariant in said
