"""What an ordinary installation costs its database: idle, and at ten messages a second, beside two job queues."""

import json
import os
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.contestants import NUMBERS, Contestant, GraphileWorker, PgBoss, Servers
from benchmarks.peers.destinations import KEY, PAYLOAD, RedisKey, check
from benchmarks.peers.meters import tree
from benchmarks.report import Report, arguments
from benchmarks.stage import cpu_of
from relay.process.sleep import KEEPALIVE_S
from tests.servers.base import wait_until
from tests.servers.packages import run_quietly

RATE = 10
"""Messages a second, each in a transaction of its own."""
SETTLE_S = 12
"""The quiet seconds before the totals are read. A session reports its transactions up to ten seconds late."""
WARM_UP_S = 5


class Installation(Contestant):
    """Relays with sinks of Redis streams, of which every third is ordered."""

    name, title = "relay", "2 relays, 3 sinks"
    relays, sinks, sinks_with_traffic = 2, 3, 3
    postgres_settings = {"max_connections": "500"}  # noqa: RUF012 - never changed

    def start(self) -> None:
        self.destination = RedisKey(self.servers.redis, self.name, stream=True)
        stream = {"type": "redis-stream", "url": self.servers.redis.url, "stream": self.name}
        sinks = {f"s{number}": stream | {"order": "none" if number % 3 else "key"} for number in range(self.sinks)}
        settings = {
            "RELAY_DATABASE_URL": self.url,
            "RELAY_SINKS": json.dumps(sinks),
            "RELAY_ROUTES": json.dumps([{"kind": name, "sink": name} for name in sinks]),
        }
        self.insert = (
            "insert into relay.outbox (kind, key, payload)"
            f" select 's' || mod(n, {self.sinks_with_traffic}), {KEY}, ({PAYLOAD})::json from {NUMBERS}"
        )
        for command in ("migrate", "apply"):
            run_quietly(sys.executable, "-P", "-m", "relay", command, **settings)
        for _ in range(self.relays):
            self.run(sys.executable, "-P", "-m", "relay", "run", **settings)
        served = "select count(*) from relay.relays, jsonb_each(sinks) s where s.value ->> 'waits' is null"
        wait_until(lambda: self.conn.execute(served).fetchone() == (self.relays * self.sinks,), timeout=180, interval=1)


class WideInstallation(Installation):
    name, title = "wide", "2 relays, 20 sinks, one with traffic"
    relays, sinks, sinks_with_traffic = 2, 20, 1


class LargeInstallation(Installation):
    name, title = "large", "16 relays, 20 sinks, one with traffic"
    relays, sinks, sinks_with_traffic = 16, 20, 1


CONTESTANTS = {one.name: one for one in (Installation, WideInstallation, LargeInstallation, GraphileWorker, PgBoss)}


class Cost(NamedTuple):
    """What the database did, besides the writer's inserts."""

    transactions: float
    cpu_ms: float


def main() -> None:
    parser = arguments("footprint")
    parser.add_argument("--only", nargs="+", choices=CONTESTANTS, default=CONTESTANTS, metavar="NAME")
    parser.add_argument("--seconds", type=int, default=60, help="length of each measurement (default: 60)")
    options = parser.parse_args()
    report = Report("footprint", check=options.check)
    os.environ["JOURNAL_INTERVAL_MS"] = "1"
    for name in options.only:
        with tempfile.TemporaryDirectory(prefix="relay-footprint-") as folder, ExitStack() as stack:
            contestant = CONTESTANTS[name](Servers(stack, Path(folder), 15))
            report.versions |= contestant.versions
            idle, loaded, latency_s = measure(contestant, options.seconds)
        title, is_ours = contestant.title, name == Installation.name
        report.add(f"{title}, idle", idle.transactions, "transactions/s", at_most=10 if is_ours else None)
        report.add(f"{title}, idle: PostgreSQL's CPU", idle.cpu_ms, "ms/s")
        report.add(
            f"{title}, {RATE} a second",
            loaded.transactions / RATE,
            "transactions/message",
            at_most=3 if is_ours else None,
        )
        added = (loaded.transactions - idle.transactions) / RATE
        report.add(f"{title}, {RATE} a second, above idle", added, "transactions/message")
        report.add(f"{title}, {RATE} a second: PostgreSQL's CPU", loaded.cpu_ms, "ms/s")
        report.add(f"{title}, {RATE} a second: median latency", latency_s * 1e3, "ms")
    report.finish()


def measure(contestant: Contestant, seconds: int) -> tuple[Cost, Cost, float]:
    """Return the cost of an idle second, that of a second with traffic, and the median latency in seconds."""
    write(contestant, WARM_UP_S)
    # A session reports its transactions only if it has read a table. A worker's first ping reads the catalog, and later
    # ones do not. Counting it in the idle period alone would make a message look cheaper than it is.
    time.sleep(KEEPALIVE_S + SETTLE_S)
    first = used(contestant, 0)
    time.sleep(seconds)
    second = used(contestant, 0)
    latency_s = write(contestant, seconds)
    time.sleep(SETTLE_S)
    idle, with_pause = cost(first, second, seconds), cost(second, used(contestant, RATE * seconds), seconds)
    loaded = Cost(*(total - quiet * SETTLE_S / seconds for total, quiet in zip(with_pause, idle, strict=True)))
    return idle, loaded, latency_s


def write(contestant: Contestant, seconds: int) -> float:
    """Write `RATE` messages a second. Return the median seconds from a commit to an arrival."""
    messages = RATE * seconds
    committed: list[float] = []
    arrived: list[float] = []
    started = time.monotonic()

    def watch() -> None:
        while len(arrived) < messages and time.monotonic() < started + messages / RATE + 60:
            if len(arrived) < len(committed):
                arrived.extend([time.monotonic()] * (contestant.destination.count() - len(arrived)))
            time.sleep(0.0003)

    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch)
        for number in range(1, messages + 1):
            time.sleep(max(0.0, started + number / RATE - time.monotonic()))
            contestant.conn.execute(contestant.insert, [number, number], prepare=False)
            committed.append(time.monotonic())
        watcher.result()
    check(contestant.name, contestant.destination.take(), messages, ordered=False)
    return statistics.median(end - start for start, end in zip(committed, arrived, strict=True))


def used(contestant: Contestant, written: int) -> Cost:
    """Return the totals so far, without the writer's process and its `written` transactions."""
    contestant.conn.execute("select pg_stat_force_next_flush()")
    counted = "select xact_commit + xact_rollback from pg_stat_database where datname = current_database()"
    ((transactions,),) = contestant.conn.execute(counted)
    cpu_s = 0.0
    for process in tree(contestant.postgres.pid):
        with suppress(FileNotFoundError, ProcessLookupError):
            cpu_s += cpu_of(process.pid) if process.pid != contestant.conn.info.backend_pid else 0.0
    return Cost(transactions - written, cpu_s * 1e3)


def cost(before: Cost, after: Cost, seconds: int) -> Cost:
    # Two of the transactions are those of `used`.
    return Cost((after.transactions - before.transactions - 2) / seconds, (after.cpu_ms - before.cpu_ms) / seconds)


if __name__ == "__main__":
    main()
