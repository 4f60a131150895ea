"""Runs the contestants in turns, and reports the medians of their rounds."""

import argparse
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.deployed import add_release_option
from benchmarks.peers.contestants import (
    CONTESTANTS,
    OVER_NETWORK,
    WITH_BACKLOG,
    WITH_STEADY_FLOW,
    Contestant,
    Servers,
)
from benchmarks.peers.destinations import PARTITIONS, PAYLOAD_BYTES, Topic
from benchmarks.peers.meters import resume, suspend
from benchmarks.peers.results import NETWORK_TARGETS, TARGETS, Results
from benchmarks.peers.rounds import Backlog, Steady, backlog_round, steady_round
from benchmarks.report import RESULTS, Report, arguments
from tests.servers.profile import LOCAL, NETWORK

WAKE_UP_MESSAGES = 1000
"""The size of an untimed round after each suspension, in which a contestant can renew what has timed out."""
WARM_UP_MESSAGES = 20_000
"""The size of a round by which a contestant without a timed backlog is warmed up."""
JVM_WARM_UP_S = 15
"""The seconds of each warm-up at a steady rate to Kafka. Its JVM compiles for about half a minute in all."""
STARTED = time.monotonic()


def main() -> None:
    options = parse()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Leave no suspended process behind.
    report = Report("peers-network" if options.network else "peers", check=options.check)
    report.versions["postgresql"] = str(options.postgres)
    with_backlog = [one for one in WITH_BACKLOG if one.name in options.only and options.messages]
    by_rate = {rate: [one for one in WITH_STEADY_FLOW[rate] if one.name in options.only] for rate in options.rates}
    with_flow = dict.fromkeys(one for ones in by_rate.values() for one in ones if options.seconds)
    messages = {one.name: max(1, round(options.messages * one.share)) for one in with_backlog}
    steady: dict[int, dict[str, Steady]] = {}
    with tempfile.TemporaryDirectory(prefix="relay-peers-") as folder, ExitStack() as stack:
        profile = NETWORK if options.network else LOCAL
        servers = Servers(
            stack,
            Path(folder),
            options.postgres,
            options.partitions,
            profile,
            options.bytes,
            options.type,
            options.release,
        )
        running = {}
        for kind in dict.fromkeys((*with_backlog, *with_flow)):
            running[kind] = contestant = kind(servers)
            report.versions |= contestant.versions
            with turn(contestant):
                size = max(1, round(messages.get(kind.name, WARM_UP_MESSAGES) * kind.warm_up))
                say(kind.name, "warm-up", backlog_round(contestant, size))
        contestants = [running[kind] for kind in with_backlog]
        backlog = medians(contestants, options.rounds, lambda one: backlog_round(one, messages[one.name]))
        for contestant in map(running.__getitem__, with_flow):
            with turn(contestant):
                contestant.tune_for_latency()
                seconds = JVM_WARM_UP_S if isinstance(contestant.destination, Topic) else 1
                say(contestant.name, "warm-up", steady_round(contestant, seconds, 1000))
        for rate, kinds in by_rate.items() if options.seconds else ():
            measure = partial(steady_round, seconds=options.seconds, rate=rate)
            steady[rate] = medians([running[kind] for kind in kinds], options.rounds, measure)
    results = Results(messages, backlog, steady, NETWORK_TARGETS if options.network else TARGETS)
    results.add_to(report)
    try:
        report.finish()
    finally:
        print(f"\n{results.markdown()}")
        (RESULTS / "peers.md").write_text(results.markdown(), encoding="utf-8")
        if backlog:
            results.draw(options.picture, options.bytes)


def parse() -> argparse.Namespace:
    parser = arguments("peers")
    add = parser.add_argument
    add("--only", nargs="+", choices=CONTESTANTS, default=CONTESTANTS, metavar="NAME", help=", ".join(CONTESTANTS))
    network = "run only the ordered senders to Kafka: 1 ms from the database, 5 ms from Kafka, with commits of 2 ms"
    add("--network", action="store_true", help=network)
    add("--bytes", type=int, default=PAYLOAD_BYTES, help=f"size of a payload (default and minimum: {PAYLOAD_BYTES})")
    add("--type", choices=("json", "jsonb"), default="json", help="type of a bridged table's payloads (default: json)")
    add_release_option(parser)
    add("--rounds", type=int, default=3, help="rounds of each contestant (default: 3)")
    add("--messages", type=int, default=300_000, help="size of the backlog; 0 omits it (default: 300000)")
    add("--rates", type=int, nargs="+", choices=WITH_STEADY_FLOW, default=WITH_STEADY_FLOW, help="steady rates")
    add("--seconds", type=int, default=5, help="length of a round at the steady rate; 0 omits them (default: 5)")
    add("--postgres", type=int, default=15, help="major version of PostgreSQL (default: 15)")
    add("--partitions", type=int, default=PARTITIONS, help=f"partitions of each Kafka topic (default: {PARTITIONS})")
    add("--picture", type=Path, default=RESULTS / "peers.svg", metavar="FILE", help="where to write the chart")
    options = parser.parse_args()
    if options.rounds < 1 or options.messages < 0 or options.seconds < 0:
        parser.error("expected --rounds of at least 1, and --messages and --seconds of at least 0")
    if options.bytes < PAYLOAD_BYTES:
        parser.error(f"expected --bytes of at least {PAYLOAD_BYTES}")
    if options.network:
        options.only = [name for name in options.only if name in OVER_NETWORK]
    return options


def medians[Result: (Backlog, Steady)](
    contestants: Sequence[Contestant], rounds: int, measure: Callable[[Contestant], Result]
) -> dict[str, Result]:
    """Measure the contestants in turns. Return the median of each field, by contestant."""
    results: dict[str, list[Result]] = {one.name: [] for one in contestants}
    for number in range(1, rounds + 1):
        for contestant in contestants:
            with turn(contestant):
                backlog_round(contestant, WAKE_UP_MESSAGES, suspension_s=0)
                results[contestant.name].append(result := measure(contestant))
            say(contestant.name, f"round {number}", result)
    return {name: own[0]._make(map(statistics.median, zip(*own, strict=True))) for name, own in results.items()}


@contextmanager
def turn(contestant: Contestant) -> Iterator[None]:
    """Let a contestant run for the length of a `with` block. Afterwards it is suspended, and takes no CPU time."""
    resume(contestant.processes())
    yield
    suspend(contestant.processes())


def say(name: str, what: str, result: Backlog | Steady) -> None:
    values = ", ".join(f"{field} {value:,.1f}" for field, value in result._asdict().items())
    print(f"{time.monotonic() - STARTED:4.0f} s  {name}, {what}: {values}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    main()
