"""`python -m tests.model --seeds 20 --seconds 60`: each seed is a world of its own, one after the other."""

from __future__ import annotations

import argparse
import secrets
import shlex
import shutil
import signal
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

from benchmarks.report import Report
from tests.model.check import INVARIANTS
from tests.model.plan import PARTS, Plan, make_plan, with_small_batches
from tests.model.planted import PLANTS, planted
from tests.model.run import Result, run
from tests.model.sinks import SINKS
from tests.model.stage import Stage, stage
from tests.model.steps import STEPS
from tests.servers.postgres import DEFAULT_VERSION
from tests.servers.profile import LOCAL, add_option
from tests.servers.redis import DEFAULT_VERSION as DEFAULT_REDIS

PLANTED_PATIENCE_S = 15.0
"""The wait for progress in a copy with a bug. A stall is expected there, so each wait runs out."""


def main() -> None:
    asked = arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers end with this process
    report = Report("model", module="tests.model", save=not asked.keep)
    first = asked.seed if asked.seed is not None else secrets.randbelow(10**6)
    seeds = range(first, first + asked.seeds)
    if asked.planted:
        search(asked, seeds, report)
    else:
        survey(asked, seeds, report)
    report.finish()


def survey(asked: argparse.Namespace, seeds: Iterable[int], report: Report) -> None:
    """Let each seed's world live."""
    plans = [decide(seed, asked) for seed in seeds]
    results = []
    with stage({sink for plan in plans for sink in plan.sinks}, asked.postgres, asked.redis, asked.profile) as servers:
        for plan in plans:
            print(f"seed {plan.seed}: {', '.join([*plan.sinks, *sorted(plan.parts)])}", flush=True)
            results.append(run(plan, servers, snapshot=asked.snapshot))
            tell(results[-1], again(plan.seed, asked), report)
    sum_up(results, report)


def search(asked: argparse.Namespace, seeds: Iterable[int], report: Report) -> None:
    """Find planted bugs."""
    with stage({sink for name in asked.planted for sink in PLANTS[name].sinks}, asked.postgres, asked.redis) as servers:
        for name in asked.planted:
            find(name, seeds, asked.seconds, servers, report)


def decide(seed: int, asked: argparse.Namespace) -> Plan:
    steps = {name: STEPS[name].needs for name in asked.steps}
    plan = make_plan(seed, asked.seconds, asked.sinks, steps, asked.parts, has_all_parts=asked.all_parts)
    return replace(plan, is_restricted=asked.restricted)


def find(name: str, seeds: Iterable[int], seconds: float, servers: Stage, report: Report) -> None:
    """Try seeds until a planted bug is found."""
    plant = PLANTS[name]
    with planted(name) as tree:
        for seed in seeds:
            steps = dict.fromkeys(plant.steps, frozenset[str]())
            plan = make_plan(seed, seconds, plant.sinks, steps, plant.parts, has_all_parts=True)
            relays = [{**keys, **plant.keys} for keys in plan.relays]
            if "turns" in plant.parts:
                relays = list(map(with_small_batches, relays))
            jobs = {sink: {**keys, **plant.keys} for sink, keys in plan.jobs.items()}
            result = run(replace(plan, relays=relays, jobs=jobs), servers, tree, PLANTED_PATIENCE_S)
            found = [violation for violation in result.violations if violation.invariant in plant.finds]
            print(f"planted: {name}: seed {seed}", *(found or result.violations), sep="\n", flush=True)
            if result.folder:
                shutil.rmtree(result.folder)
            if found:
                report.add(f"planted: {name}: found by seed", seed, "", versus=found[0].invariant)
                return
    report.add(f"planted: {name}: found", 0, "times", at_least=1)


def arguments(words: Sequence[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.model")
    parser.add_argument("--seeds", type=int, default=20, help="how many")
    parser.add_argument("--seconds", type=float, default=60.0, help="that each of them lives before it is healed")
    parser.add_argument("--seed", type=int, help="the first one; a seed repeats its decisions under the same options")
    parser.add_argument("--sinks", type=_names(SINKS), default=list(SINKS), help="comma-separated: " + ", ".join(SINKS))
    parser.add_argument("--steps", type=_names(STEPS), default=list(STEPS), help="comma-separated: " + ", ".join(STEPS))
    parser.add_argument("--parts", type=_names(PARTS), default=list(PARTS), help="comma-separated: " + ", ".join(PARTS))
    parser.add_argument("--all-parts", action="store_true", help="each world has all of --parts that fit its sinks")
    parser.add_argument(
        "--planted", type=_names(PLANTS), nargs="?", const=list(PLANTS), default=[],
        help="run copies of the product with a bug, which must be found; all, or comma-separated: " + ", ".join(PLANTS),
    )  # fmt: skip
    parser.add_argument("--snapshot", action="store_true", help="hold a snapshot all the time")
    parser.add_argument("--restricted", action="store_true", help="the relays' role is only a relay_worker")
    parser.add_argument("--postgres", type=int, default=DEFAULT_VERSION, help="version")
    parser.add_argument("--redis", default=DEFAULT_REDIS, help="version")
    parser.add_argument("--keep", action="store_true", help="leave benchmarks/results alone")
    add_option(parser)
    return parser.parse_args(words)


def _names(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        names = text.split(",")
        if unknown := [name for name in names if name not in known]:
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(unknown)}")
        return names

    return parse


def again(seed: int, asked: argparse.Namespace) -> str:
    """The command that runs this seed's plan once more: what it may choose from is part of it."""
    command = ["python", "-m", "tests.model", "--seeds", 1, "--seed", seed, "--seconds", f"{asked.seconds:g}"]
    command += ["--postgres", asked.postgres, "--redis", asked.redis, *["--cloud"] * (asked.profile != LOCAL)]
    command += ["--all-parts"] * asked.all_parts + ["--snapshot"] * asked.snapshot + ["--restricted"] * asked.restricted
    for option, every in {"sinks": SINKS, "steps": STEPS, "parts": PARTS}.items():
        if getattr(asked, option) != list(every):
            command += [f"--{option}", ",".join(getattr(asked, option))]
    return shlex.join(map(str, command))


def tell(result: Result, command: str, report: Report) -> None:
    """Print what is wrong, with the plan; note each invariant."""
    seed = result.plan.seed
    if result.violations:
        print(
            result.plan, *result.violations, f"what there is to look at: {result.folder}", command, sep="\n", flush=True
        )
    report.add(f"seed {seed}: committed", result.committed, "messages", versus=", ".join(result.plan.sinks))
    wrong = Counter[str]()
    for violation in result.violations:
        wrong[violation.invariant] += len(violation.what)
    for invariant in INVARIANTS:
        report.add(f"seed {seed}: {invariant}", wrong[invariant], "cases", at_most=0)


def sum_up(results: Sequence[Result], report: Report) -> None:
    """What all of them were."""
    report.add("all seeds: committed", sum(result.committed for result in results), "messages")
    report.add("all seeds: refused by their dedupe_key", sum(result.refused for result in results), "messages")
    report.add("all seeds: killed or frozen while they held messages", sum(each.caught for each in results), "relays")
    done = Counter(step.name for result in results for step in result.plan.steps)
    report.add("all seeds: faults and commands", done.total(), "steps")
    for name, count in sorted(done.items()):
        report.add(f"all seeds: {name}", count, "steps")


if __name__ == "__main__":
    main()
