"""Three relays under load; kills, freezes, slow and cut connections to the brokers and to the database; then the count.

Every message goes to every sink. A part of the transactions is rolled back. A key has one writer, so its messages'
numbers rise with their ids.
"""

from __future__ import annotations

import argparse
import random
import secrets
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from itertools import pairwise
from pathlib import Path

from benchmarks.report import Report
from tests.crash import bridge, faults
from tests.crash.brokers import ALL, Broker, Copy, brokers
from tests.crash.load import Writers
from tests.crash.relays import LEASE_S, Launch, Relays
from tests.harness.snapshots import snapshot_held
from tests.servers.base import autocommit, wait_until
from tests.servers.postgres import DEFAULT_VERSION, migrate, new_cluster, new_database
from tests.servers.profile import LOCAL, Profile, add_option
from tests.servers.proxy import FaultProxy

RELAYS = 3
CLAIM_TIME_LIMIT_S = 120
"""The writers never pause, so a claim always comes. With a short limit, a slow machine kills relays as they start."""
HEAD = """
[log]
format = "json"
"""

COMMON = """
lease = "{lease}s"
send_timeout = "{send}s"
backoff = {{ base = "100ms", max = "1s" }}
max_attempts = 10000
"""


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.crash")
    parser.add_argument("--kills", type=int, default=200)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="repeats the same choices")
    parser.add_argument("--sinks", default=",".join(ALL), help="comma-separated: " + ", ".join(ALL))
    parser.add_argument("--rate", type=int, default=100, help="messages written a second")
    parser.add_argument("--keep", action="store_true", help="leave benchmarks/results alone")
    parser.add_argument("--snapshot", action="store_true", help="hold a snapshot all the time")
    parser.add_argument("--bridge", action="store_true", help="write to a bridged table, and restrict the relays' role")
    parser.add_argument("--postgres", type=int, default=DEFAULT_VERSION, help="version")
    add_option(parser)
    asked = parser.parse_args()
    print(f"crash test: {asked.kills} kills, seed {asked.seed}", flush=True)
    report = Report("crash", module="tests.crash", save=not asked.keep)
    with (
        brokers(asked.sinks.split(","), asked.profile) as sinks,
        database(asked.profile, asked.postgres) as url,
        bridge.installed(url) if asked.bridge else nullcontext() as bridge_url,
        snapshot_held(url) if asked.snapshot else nullcontext(),
        tempfile.TemporaryDirectory() as folder,
    ):
        relays, written = run(
            asked.kills, asked.rate, random.Random(asked.seed), sinks, url, Path(folder), asked.profile, bridge_url
        )
        report.add("kills", asked.kills, "relays", versus=f"seed {asked.seed}")
        # Were it fewer, the test would not show what it is for.
        report.add("killed while holding messages", relays.killed_holding, "relays", at_least=asked.kills / 3)
        report.add("frozen while holding messages", relays.frozen_holding, "relays")
        report.add("committed", len(written), "messages", versus=f"to each of {len(sinks)} sinks")
        for path, rows in bridge.rows_by_path(url).items() if asked.bridge else ():
            report.add(f"on the {path} path", rows, "rows", at_least=1)
        for sink in sinks:
            count(report, sink, written)
    report.finish()


@contextmanager
def database(profile: Profile = LOCAL, version: int = DEFAULT_VERSION) -> Iterator[str]:
    with new_cluster(version) as cluster, cluster.run(**profile.postgres), new_database(cluster.url()) as url:
        migrate(url)
        yield url


def run(
    kills: int,
    rate: int,
    chance: random.Random,
    sinks: list[Broker],
    url: str,
    folder: Path,
    profile: Profile,
    bridge_url: str | None,
) -> tuple[Relays, set[int]]:
    """Go through it all; the relays, and the numbers of the messages that were committed.

    Args:
        bridge_url: the relays' URL if the messages are written to a bridged table.
    """
    routes = "".join(f'[[routes]]\nkind = "crash"\nsink = "{sink.name}"\n' for sink in sinks)
    sections = (sink.configuration() + COMMON.format(send=sink.send_s, lease=LEASE_S * sink.send_s) for sink in sinks)
    text = HEAD + "".join(sections) + routes + (bridge.ADOPTION if bridge_url else "")
    (folder / "relay.toml").write_text(text, encoding="utf-8")
    with (
        FaultProxy.before(url, profile.database_s) as database,
        Relays(url, launches(folder / "relay.toml", database.url(bridge_url or url)), chance) as relays,
        Writers(url, rate, chance.random(), profile, bridge.TABLE if bridge_url else "relay.outbox") as writers,
    ):
        if bridge_url:
            bridge.wait_for_both_paths(url)
        for number in range(kills):
            disturb(relays, database, sinks, chance)
            relays.kill(patience_s=CLAIM_TIME_LIMIT_S)
            if (number + 1) % 10 == 0:
                print(f"{number + 1} kills, {len(writers.committed)} messages committed", flush=True)
        writers.stop()
        relays.thaw()
        for sink in sinks:
            sink.recover()
        database.resume()
        if bridge_url:
            drain_table(relays, url)
        drain(relays)
        return relays, writers.committed


def drain_table(relays: Relays, url: str) -> None:
    with autocommit(url) as conn:
        wait_until(lambda: relays.keep_alive() or not conn.execute(bridge.WAITING).rowcount, timeout=300, interval=0.5)


def drain(relays: Relays) -> None:
    """Wait until nothing is left. A slow machine may take its time, if it halves the backlog in five minutes."""
    while left := relays.backlog():
        print(f"draining: {left} left", flush=True)
        wait_until(lambda: relays.keep_alive() or relays.backlog() <= left // 2, timeout=300, interval=0.5)


def launches(file: Path, url: str) -> list[Launch]:
    return [Launch(file, {"RELAY_DATABASE_URL": url})] * RELAYS


def disturb(relays: Relays, database: FaultProxy, sinks: list[Broker], chance: random.Random) -> None:
    """What happens between two kills."""
    until = time.monotonic() + chance.uniform(0.3, 1.5)
    while time.monotonic() < until:
        time.sleep(chance.uniform(0.02, 0.3))
        if chance.random() < 0.25:
            faults.disturb(database, chance)
        else:
            chance.choice(sinks).disturb(chance)
        if chance.random() < 0.06:
            relays.freeze()


def count(report: Report, sink: Broker, written: set[int]) -> None:
    """Compare what a broker holds with what was committed."""
    held = sink.held()
    copies = defaultdict[int, list[float]](list)
    for copy in held:
        copies[copy.number].append(copy.at)
    gaps = sorted(second - first for times in copies.values() for first, second in pairwise(times))
    late = [gap for gap in gaps if gap >= sink.forgets_s]
    report.add(f"{sink.name}: lost", len(written - copies.keys()), "messages", at_most=0)
    report.add(f"{sink.name}: never committed", len(copies.keys() - written), "messages", at_most=0)
    report.add(f"{sink.name}: second copies", len(gaps) - len(late), "messages", at_most=0 if sink.exact else None)
    if late:
        versus = f"{late[0]:.0f} to {late[-1]:.0f} s later"
        report.add(f"{sink.name}: copies after it forgot the first", len(late), "messages", versus=versus)
    if sink.ordered:
        report.add(f"{sink.name}: out of order", out_of_order(held), "messages", at_most=0)


def out_of_order(held: list[Copy]) -> int:
    """How many first copies come after a later message of their key."""
    seen: set[int] = set()
    highest: dict[str, int] = {}
    wrong = 0
    for copy in held:
        if copy.number not in seen:
            seen.add(copy.number)
            wrong += copy.number < highest.get(copy.key, -1)
            highest[copy.key] = max(copy.number, highest.get(copy.key, -1))
    return wrong


if __name__ == "__main__":
    main()
