"""The two kinds of round: a backlog that is delivered as fast as possible, and a steady rate."""

import random
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from typing import NamedTuple

import psycopg

from benchmarks.peers.contestants import Contestant
from benchmarks.peers.destinations import RedisKey, Topic, check
from benchmarks.peers.meters import cpu_seconds, exact_cpu_seconds, memory_mib, suspended, tree
from tests.servers.base import wait_until

TRANSACTION_MESSAGES = 1000
"""Messages in each transaction of a backlog. Debezium would get nothing until a single huge one is decoded."""
WRITERS = 4
"""Connections that write the messages of a steady round. It divides the number of keys, so each key has one writer."""
SETTLE_S = 1
"""The first seconds of a steady round, which do not count."""
STALL_S = 60.0
"""Seconds without an arrival after which a round fails."""
MEMORY_INTERVAL_S = 0.5
SUSPENSION_S = 1.2
"""The least suspension before a timed backlog. Every contestant's poll is due by then, so all begin at once."""


class Backlog(NamedTuple):
    """The result of a backlog round. CPU times are in microseconds a message."""

    messages_per_s: float
    sender_us: float
    postgres_us: float
    broker_us: float
    memory_mib: float


class Steady(NamedTuple):
    """The result of a steady round. CPU times are in microseconds a message; PostgreSQL's includes the inserts."""

    p50_ms: float
    p99_ms: float
    sender_us: float
    postgres_us: float
    broker_us: float
    sessions_us: float
    """The part of `postgres_us` that the contestant's own sessions take."""


def backlog_round(contestant: Contestant, messages: int, suspension_s: float = SUSPENSION_S) -> Backlog:
    """Write a backlog while the contestant is suspended, and time it from its resumption to its last delivery."""
    processes = contestant.processes()
    with suspended(processes + contestant.wal_senders()):
        resume_at = time.monotonic() + suspension_s
        for first in range(1, messages + 1, TRANSACTION_MESSAGES):
            last = min(first + TRANSACTION_MESSAGES - 1, messages)
            contestant.conn.execute(contestant.insert, [first, last], prepare=False)
        contestant.conn.execute("analyze")
        time.sleep(max(0.0, resume_at - time.monotonic()))
        cpu = _cpu_seconds(contestant)
        started = time.monotonic()
    memory = count = 0
    sampled_at = progress_at = started
    while True:
        before, count = count, contestant.destination.count()
        now = time.monotonic()
        if count >= messages and not _has_unfinished(contestant):
            break
        if count > before:
            progress_at = now
        elif now - progress_at > STALL_S:
            raise RuntimeError(f"{contestant.name} stalls at {count} of {messages}; its log ends:\n{contestant.log()}")
        if now - sampled_at > MEMORY_INTERVAL_S:
            memory, sampled_at = max(memory, memory_mib(processes)), now
        # Counting costs CPU time too, so it is frequent only near the end.
        remaining_s = (now - started) * (messages - count) / count if count else 0.1
        time.sleep(min(max(remaining_s / 3, 0.01), 0.25))
    costs = _costs_us(contestant, cpu, messages)
    memory = max(memory, memory_mib(processes))
    check(contestant.name, contestant.destination.take(), messages, ordered=contestant.ordered)
    _clean(contestant)
    return Backlog(messages / (now - started), *costs, memory)


def steady_round(contestant: Contestant, seconds: float, rate: int) -> Steady:
    """Write `rate` messages a second, and time each from the return of its commit to its arrival at a consumer.

    Each message has a transaction of its own. They come evenly for Kafka, and at random times for Redis.
    """
    destination = contestant.destination
    assert isinstance(destination, Topic | RedisKey)
    skipped, messages = rate * SETTLE_S, round(rate * (SETTLE_S + seconds))
    chance = random.Random(rate)
    gaps = [1 / rate if isinstance(destination, Topic) else chance.expovariate(rate) for _ in range(messages)]
    due = list(accumulate(gaps, initial=0.0))
    committed: dict[int, float] = {}
    arrivals: list[tuple[int, float]] = []

    def write(first: int) -> None:
        with psycopg.connect(contestant.url, autocommit=True, options="-c plan_cache_mode=force_generic_plan") as conn:
            for number in range(first, messages + 1, WRITERS):
                time.sleep(max(0.0, started + due[number] - time.monotonic()))
                conn.execute(contestant.insert, [number, number], prepare=True)
                committed[number] = time.monotonic()

    with destination.arrivals(STALL_S / 2) as receive, ThreadPoolExecutor(WRITERS) as pool:
        sessions_s = {one: exact_cpu_seconds(one) for one in contestant.sessions()}
        cpu, started = _cpu_seconds(contestant), time.monotonic() + 0.1
        writers = pool.map(write, range(1, WRITERS + 1))
        while len(arrivals) < messages and (numbers := receive()):
            arrivals += [(number, time.monotonic()) for number in numbers]
        list(writers)  # Raises their errors.
        wait_until(lambda: not _has_unfinished(contestant))
        used_s = sum(exact_cpu_seconds(one) - sessions_s.get(one, 0) for one in contestant.sessions())
        # The time of the writers' sessions counts once these have ended.
        time.sleep(0.05)
        costs = _costs_us(contestant, cpu, messages)
    check(contestant.name, [number for number, _ in arrivals], messages, ordered=contestant.ordered)
    _clean(contestant)
    latencies_ms = [max(0.0, at - committed[number]) * 1000 for number, at in arrivals if number > skipped]
    percentiles = statistics.quantiles(latencies_ms, n=100)
    return Steady(percentiles[49], percentiles[98], *costs, used_s / messages * 1e6)


def _has_unfinished(contestant: Contestant) -> bool:
    return bool(contestant.unfinished and contestant.conn.execute(contestant.unfinished).rowcount)


def _cpu_seconds(contestant: Contestant) -> list[float]:
    """Return the CPU time so far of the sender, of PostgreSQL without the benchmark's session, and of the broker."""
    server = [one for one in tree(contestant.postgres.pid) if one.pid != contestant.conn.info.backend_pid]
    return [cpu_seconds(part) for part in (contestant.processes(), server, tree(*contestant.destination.pids))]


def _costs_us(contestant: Contestant, before: list[float], messages: int) -> list[float]:
    return [(now - then) / messages * 1e6 for now, then in zip(_cpu_seconds(contestant), before, strict=True)]


def _clean(contestant: Contestant) -> None:
    """Remove what a round leaves, so that autovacuum does not do it during another contestant's round."""
    if contestant.truncate:
        contestant.conn.execute(f"truncate {contestant.truncate}")
    contestant.conn.execute("vacuum")
