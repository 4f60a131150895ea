"""A bridged table beside `relay.outbox`: backlogs, latency, and pages read."""

import json
import random
import re
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from functools import partial

import psycopg
from confluent_kafka import Consumer, TopicPartition

from benchmarks.dead_rows import PAGES, SETTLE_S, STEP, steadily
from benchmarks.deployed import cpu_seconds, deployed, release_name, server, sql
from benchmarks.report import Report, arguments
from benchmarks.stage import PAYLOAD_BYTES
from tests.compat.releases import RELEASES, TREE, install
from tests.integration.adopt import procrastinate
from tests.servers import kafka
from tests.servers.base import autocommit, wait_until
from tests.servers.profile import add_option
from tests.servers.redis import run_redis

TABLES = """
create table events (id bigserial primary key, topic text not null, aggregate_id text, payload jsonb not null,
                     created_at timestamptz not null default now(), published_at timestamptz);
create index on events (id) where published_at is null;
create trigger relay_wake after insert on events execute function relay.wake_adoption();
create table jobs (id bigserial primary key, kind text not null, account text, payload jsonb not null,
                   status text not null default 'new', run_at timestamptz not null default now());
create index on jobs (run_at, id) where status = 'new';
create trigger relay_wake after insert on jobs execute function relay.wake_adoption();
"""
ADOPTIONS = {
    "events": {
        "library": "table", "table": "events", "native_workers": "none", "kind": "topic", "key": "aggregate_id",
        "created_at": "created_at", "empty": ["published_at"], "done": {"published_at": "now()"},
    },
    "jobs": {
        "library": "table", "table": "jobs", "kind": "kind", "run_at": "run_at", "state": "status", "waiting": ["new"],
        "done": {"status": "done"},
    },
    "procrastinate": {"library": "procrastinate"},
}  # fmt: skip
WITH_ATTRIBUTE = {
    "native_workers": "none",
    "headers": {"sql": "jsonb_build_object('sidekiq', jsonb_build_object('account', account))"},
}
TARGETS = {
    "outbox": "relay.outbox (kind, key, payload)",
    "events": "events (topic, aggregate_id, payload)",
    "jobs": "jobs (kind, account, payload)",
    "procrastinate": "procrastinate_jobs (task_name, queue_name, args)",
}
LAST_WAITING = {
    "events": "select from events where published_at is null order by id desc limit 1",
    "jobs": "select from jobs where status = 'new' order by run_at desc, id desc limit 1",
    "procrastinate": "select from (table procrastinate_jobs order by id desc limit 1) j where status = 'todo'",
    "outbox": "select from relay.outbox where sink = 'main' and run_at is null order by shard desc, id desc limit 1",
}
ROWS = """
select 'main', floor(random() * 1000)::text, jsonb_build_object('at', %s::float8, 'text', %s::text)
  from generate_series(1, %s)
"""
BACKLOGS = [
    ("events", "redis", 0.25),
    ("events", "kafka", 0.25),
    ("jobs", "sidekiq", 0.25),
    ("procrastinate", "redis", None),
]
"""Each source with its broker, and the lowest ratio to `relay.outbox` that is not a regression."""


def main():
    parser = arguments("bridge")
    add_option(parser)
    parser.add_argument("--only", default="", help="a pattern for the names of figures")
    parser.add_argument("--rows", type=int, default=60_000, help="rows of each backlog (default: 60,000)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--release", type=release_name, choices=RELEASES, help="measure this release")
    parser.add_argument("--postgres", type=int, default=15, help="major version of PostgreSQL (default: 15)")
    options = parser.parse_args()
    report = Report("bridge", check=options.check)
    profile, release = options.profile, install(options.release) if options.release else TREE

    def measured(measure, source, broker, **settings):
        sink = {"type": "redis-stream", "url": redis_url, "order": "key"}
        if broker == "sidekiq":
            sink = {"type": "sidekiq", "url": redis_url, "naming": "PascalCase"}
            sink |= {"queue": "default", "retry": True, "active_job": False}
        elif broker == "kafka":
            client = brokers.proxied_client if profile.broker_s else brokers.client
            sink = {"type": "kafka", "topic": brokers.new_topic(), "order": "key", "client": client}
        redis.client().flushall()
        adopt = {source: ADOPTIONS[source] | {"sink": "main", **settings}} if source in ADOPTIONS else {}
        if release is TREE and adopt.get(source, {}).get("native_workers") == "none":
            adopt[source]["takeover_wait"] = 0
        with deployed(postgres, {"main": sink}, profile, release, adopt, create_tables) as url, autocommit(url) as conn:
            found = measure(Run(url, conn, source, sink))
            assert not sql(url, "select from relay.dead"), "the sink has refused messages"
            return found

    def compare(name, unit, measure, source, broker, rounds=options.rounds, **bar):
        if not re.search(options.only, name := f"{name}, {source} to {broker}"):
            return
        pairs = [[measured(measure, one, broker) for one in ("outbox", source)] for _ in range(rounds)]
        add_pairs(report, name, unit, ("relay.outbox", "adopted"), pairs, **bar)

    with (
        server(profile, options.postgres) as postgres,
        run_redis() as redis,
        profile.to_broker(redis.url) as redis_url,
        kafka.new_cluster() as brokers,
    ):
        brokers.set_round_trip(profile.broker_s)
        for source, broker, least in BACKLOGS:
            compare("backlog", "rows/s", lambda run: run.backlog(options.rows), source, broker, at_least=least)
        if re.search(options.only, name := "CPU, jobs with an attribute to sidekiq"):
            measure = partial(Run.cpu_us_per_row, rows=options.rows)
            times = [measured(measure, "jobs", "sidekiq", **WITH_ATTRIBUTE) for _ in range(options.rounds)]
            report.add(name, statistics.median(times), "µs/job")
        compare("latency", "ms", lambda run: run.latency_ms(brokers.client), "events", "kafka", at_most=3.3)
        for source, broker, most in (("events", "redis", None), ("jobs", "sidekiq", 4.5)):
            compare("snapshot", "pages/row", Run.pages_per_row, source, broker, rounds=1, at_most=most)
    report.finish()


def add_pairs(report, name, unit, ways, pairs, **bar):
    for way, values in zip(ways, zip(*pairs, strict=True), strict=True):
        report.add(f"{name}: {way}", statistics.median(values), unit)
    report.add(f"{name}: ratio", statistics.median(second / first for first, second in pairs), "times", **bar)


def create_tables(url):
    sql(url, TABLES)
    procrastinate.create(url)
    sql(url, "create trigger relay_wake after insert on procrastinate_jobs execute function relay.wake_adoption()")


@dataclass
class Run:
    """The measurements of one source, whose relay is running."""

    url: str
    conn: psycopg.Connection
    source: str
    sink: dict

    def __post_init__(self):
        self.conn.execute("set enable_seqscan = off; set enable_bitmapscan = off; set enable_sort = off")
        self.backlog(STEP)  # Connections and plans are made now.

    def write(self, rows):
        text = random.randbytes(PAYLOAD_BYTES // 2 - 20).hex()
        self.conn.execute(f"insert into {TARGETS[self.source]} {ROWS}".encode(), [time.time(), text, rows])

    def backlog(self, rows):
        """Rows per second, from the commit of a backlog until all of it is delivered."""
        self.write(rows)
        started = time.perf_counter()
        for query in (LAST_WAITING[self.source], LAST_WAITING["outbox"]):
            wait_until(lambda query=query: not self.conn.execute(query).rowcount, timeout=600, interval=0.02)
        return rows / (time.perf_counter() - started)

    def cpu_us_per_row(self, rows):
        """The relay's CPU time for a backlog, in microseconds per row."""
        ((relay_name,),) = self.conn.execute("select worker from relay.relays")
        pid = relay_name.split(":")[1]
        before = cpu_seconds(pid)
        self.backlog(rows)
        return 1e6 * (cpu_seconds(pid) - before) / rows

    def latency_ms(self, client, rate=100, seconds=10):
        """The median time from the start of an insert until a Kafka consumer has its record."""
        topic = self.sink["topic"]
        with closing(Consumer({**client, **kafka.QUIET, "group.id": topic})) as consumer, ThreadPoolExecutor() as pool:
            consumer.assign([TopicPartition(topic, 0, STEP)])
            pool.submit(steadily, self.write, rate, seconds)
            written = (json.loads(consumer.poll(60).value())["at"] for _ in range(rate * seconds))
            return 1e3 * statistics.median([time.time() - at for at in written][2 * rate :])

    def pages_per_row(self, rate=50, seconds=30, dead_rows=180_000):
        """The pages that PostgreSQL reads at a steady rate, after many rows were sent behind an open snapshot."""
        with autocommit(self.url) as holder:
            holder.execute("begin isolation level repeatable read; select count(*) from pg_class")
            for _ in range(10):
                self.backlog(dead_rows // 10)
            steadily(self.write, rate, SETTLE_S)
            ((before,),) = self.conn.execute(PAGES)
            steadily(self.write, rate, seconds)
            ((after,),) = self.conn.execute(PAGES)
        return (after - before) / (rate * seconds)


if __name__ == "__main__":
    main()
