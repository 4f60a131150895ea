"""Messages behind topics that Kafka denies: what they cost while they wait, and what others of their sink notice.

Two relays, each with a database of its own, send to one broker; only one of them has the denied messages, and
messages for an open topic go to both by turns. The broker's log tells how often it was asked for a denied topic.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import AclOperation

from benchmarks.brokers import toml
from benchmarks.relays import run_relay
from benchmarks.report import Report, arguments
from benchmarks.stage import Stage, stage
from relay.claims.outages.parking import MAX_PROBE_PAUSE_S
from tests.servers.base import wait_until
from tests.servers.kafka import QUIET, KafkaCluster, new_cluster

POSTGRES = 18
DENIED = {"unwritable": "may be described, not written to", "hidden": "may not even be described"}
MESSAGES = 20_000
"""Behind each denied topic."""
RATE = 10
SAMPLES = 50
"""Messages for an open topic in one turn."""
MOST_TURNS_A_MINUTE = 1.0
"""Where it takes long."""

CONFIGURATION = """
[sinks.kafka]
type = "kafka"
topic = "{{header.topic}}"
client = {client}
[[routes]]
kind = "*"
sink = "kafka"
"""
WRITE = "insert into relay.outbox (kind, payload, headers) values ('made', %s, %s)"
FILL = """
insert into relay.outbox (kind, payload, headers)
select 'made', to_json(n), jsonb_build_object('topic', %s::text) from generate_series(1, %s) n
"""
WRITTEN = "select n_tup_ins, n_tup_upd, n_tup_hot_upd, n_tup_del from pg_stat_user_tables where relid = %s::regclass"
TABLES = ("relay.outbox", "relay.claims", "relay.destinations")
READY = "select count(*) from relay.outbox where run_at is distinct from 'infinity'"
LEFT = "select count(*) from relay.outbox"


class Arrivals(threading.Thread):
    """When each message of the open topics came out of Kafka."""

    def __init__(self, kafka: KafkaCluster, topics: list[str]) -> None:
        super().__init__(daemon=True)
        self.at: dict[tuple[str, int], float] = {}
        self._consumer = Consumer({**kafka.client, "group.id": "benchmark", "fetch.wait.max.ms": 100, **QUIET})
        self._consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in topics])
        self._running = True

    def run(self) -> None:
        while self._running:
            record = self._consumer.poll(0.2)
            if record is not None and not record.error():
                self.at[str(record.topic()), int(record.value() or 0)] = time.perf_counter()
        self._consumer.close()

    def stop(self) -> None:
        self._running = False
        self.join()


class Turns:
    """Messages for the open topic of each database, by turns; `alone` and `beside` are the names of both."""

    def __init__(self, stages: dict[str, Stage], arrivals: Arrivals) -> None:
        self.stages = stages
        self.seconds: dict[str, list[list[float]]] = {name: [] for name in stages}
        self._numbers = dict.fromkeys(stages, 0)
        self._arrivals = arrivals
        self._order = list(stages)

    def turn(self) -> None:
        for name in self._order:
            self.seconds[name].append(self._measured(name))
        self._order.reverse()

    def _measured(self, name: str) -> list[float]:
        """Seconds from each commit to the arrival."""
        committed = {}
        with psycopg.connect(self.stages[name].url, autocommit=True) as conn:
            start = time.perf_counter()
            for sample in range(SAMPLES):
                time.sleep(max(0.0, start + sample / RATE - time.perf_counter()))
                self._numbers[name] += 1
                conn.execute(WRITE, [json.dumps(self._numbers[name]), json.dumps({"topic": name})])
                committed[name, self._numbers[name]] = time.perf_counter()
        at = self._arrivals.at
        wait_until(lambda: committed.keys() <= at.keys(), timeout=60, what="the arrival in an open topic")
        return [max(0.0, at[each] - since) for each, since in committed.items()]


def main() -> None:
    parser = arguments("denied")
    parser.add_argument("--seconds", type=int, default=240, help="how long the messages wait (default: 240)")
    options = parser.parse_args()
    report = Report("denied", check=options.check)
    with new_cluster() as kafka:
        for topic in ("alone", "beside", *DENIED):
            kafka.new_topic(topic)
        for topic in ("alone", "beside"):
            kafka.allow(topic, AclOperation.WRITE)
        kafka.allow("unwritable", AclOperation.DESCRIBE)
        arrivals = Arrivals(kafka, ["alone", "beside"])
        with served(kafka) as (alone, _), served(kafka) as (beside, folder):
            arrivals.start()
            measure(report, kafka, Turns({"alone": alone, "beside": beside}, arrivals), folder, options.seconds)
            arrivals.stop()
    report.finish()


@contextmanager
def served(kafka: KafkaCluster) -> Iterator[tuple[Stage, Path]]:
    """A database with a relay, and the folder of its configuration."""
    configuration = CONFIGURATION.format(client=toml(kafka.client_as("relay")))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        with stage(POSTGRES, configuration, folder) as here, run_relay(here, folder):
            yield here, folder


def measure(report: Report, kafka: KafkaCluster, turns: Turns, folder: Path, seconds: int) -> None:
    here = turns.stages["beside"]
    turns.turn()
    for times in turns.seconds.values():
        times.clear()
    before = written(turns)
    began = time.perf_counter()
    for topic in DENIED:
        here.conn.execute(FILL, [topic, MESSAGES])
    wait_until(lambda: named(here, folder), timeout=120, interval=0.2, what="status --check naming the topics")
    report.add("status --check names both topics after", time.perf_counter() - began, "s", at_most=30)
    wait_until(lambda: count(here, READY) <= len(DENIED), timeout=120, what="the messages being parked")
    report.add("all but a probe are parked after", time.perf_counter() - began, "s")
    while (still := began + seconds - time.perf_counter()) > 0:
        started = time.perf_counter()
        turns.turn()
        pause = started + 60 / MOST_TURNS_A_MINUTE - time.perf_counter() if seconds > 1000 else 0.0
        time.sleep(max(0.0, min(still, pause)))
    waited = time.perf_counter() - began
    asked = {topic: kafka.denials(topic) for topic in DENIED}
    versus = f"{MESSAGES:,} messages behind each of {len(DENIED)} topics for {waited:.0f} s"
    for topic, what in DENIED.items():
        # A wait is at least half of the longest one; the first ones are shorter, and a producer may ask once more.
        # A probe is two sends.
        most = 2 * round(10 + waited / (MAX_PROBE_PAUSE_S / 2))
        report.add(f"questions for the topic that {what}", asked[topic], "", versus=versus, at_most=most)
    writes(report, before, written(turns), versus)
    latency(report, turns)
    recovery(report, kafka, here)


def writes(report: Report, before: dict[str, list[int]], after: dict[str, list[int]], versus: str) -> None:
    """Beyond those that the messages for the open topic cost, which the other database tells."""
    for table in TABLES:
        inserted, updated, hot, deleted = (now - then for now, then in zip(after[table], before[table], strict=True))
        print(f"{table}: {inserted} inserted, {updated} updated ({hot} HOT), {deleted} deleted", file=sys.stderr)
        if table == "relay.outbox":
            cost = (updated + deleted) / (MESSAGES * len(DENIED))
            report.add("writes of relay.outbox a waiting message", cost, "", versus=versus, at_most=2)
        else:
            report.add(f"writes of {table}", inserted + updated + deleted, "", versus=versus)


def latency(report: Report, turns: Turns) -> None:
    p50 = {}
    for name, by_turn in turns.seconds.items():
        versus = f"{len(by_turn)} turns of {SAMPLES} messages, {RATE} a second"
        times = sorted(seconds for of_turn in by_turn for seconds in of_turn)
        p50[name] = statistics.median(times)
        report.add(f"commit to broker, {name}, p50", p50[name] * 1e3, "ms", versus=versus)
        report.add(f"commit to broker, {name}, p99", times[int(len(times) * 0.99)] * 1e3, "ms", versus=versus)
        print(name, "p50 by turn:", *(f"{statistics.median(each) * 1e3:.1f}" for each in by_turn), file=sys.stderr)
    report.add("commit to broker, p50 beside against alone", p50["beside"] / p50["alone"], "times", at_most=1.5)


def recovery(report: Report, kafka: KafkaCluster, here: Stage) -> None:
    began = time.perf_counter()
    for topic in DENIED:
        kafka.allow(topic, AclOperation.WRITE)
    wait_until(lambda: not count(here, LEFT), timeout=180, interval=0.2, what="the delivery of what waited")
    report.add("all are delivered after the topics are allowed", time.perf_counter() - began, "s")
    records = kafka.read(*DENIED)
    found = {(record.topic, record.value) for record in records}
    report.add("lost", MESSAGES * len(DENIED) - len(found), "", at_most=0)
    report.add("duplicates", len(records) - len(found), "")


def named(here: Stage, folder: Path) -> bool:
    """Whether `relay status --check` tells of both topics."""
    command = [sys.executable, "-m", "relay", "--config", str(folder / "relay.toml"), "status", "--check"]
    environment = os.environ | {"RELAY_DATABASE_URL": here.url}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    return done.returncode == 3 and all(f'destination "{topic}" is unavailable' in done.stderr for topic in DENIED)


def count(here: Stage, query: str) -> int:
    row = here.conn.execute(query).fetchone()
    return int(row[0]) if row else 0


def written(turns: Turns) -> dict[str, list[int]]:
    """By table: rows inserted, updated, of these HOT, deleted so far; of the one database, beyond the other."""
    time.sleep(2)  # a session tells of what it wrote a second later
    counts: dict[str, list[int]] = {}
    for table in TABLES:
        here, there = (turns.stages[name].conn.execute(WRITTEN, [table]).fetchone() for name in ("beside", "alone"))
        counts[table] = [ours - theirs for ours, theirs in zip(here or (), there or (), strict=True)]
    return counts


if __name__ == "__main__":
    main()
