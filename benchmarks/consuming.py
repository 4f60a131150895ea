"""Empty jobs from Kafka, Redis Streams and SQS, beside the same jobs from the table, FastStream and a bare boto3 loop.

Each run is a new process that finds a backlog. It is timed from its first job to its last. Contestants take turns.
"""

import json
import re
import secrets
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from uuid import uuid4

from redis import Redis

from benchmarks.deployed import server, sql
from benchmarks.report import Report, arguments
from tests.servers import kafka
from tests.servers.base import run_server, wait_until
from tests.servers.elasticmq import run_elasticmq
from tests.servers.packages import run_quietly
from tests.servers.postgres import migrate, new_database
from tests.servers.pythons import python_with
from tests.servers.redis import run_redis

JOBS = Path(__file__).with_name("handlers") / "counted_jobs.py"
RELAY = Path(sys.executable).with_name("relay")
FASTSTREAM = "0.7.8"
CONCURRENCY = 16
MESSAGES = {"kafka": 40_000, "redis": 40_000, "sqs": 5000}
FASTSTREAM_SHARE = 1 / 8
"""The part of the backlog that FastStream is timed for, to keep the benchmark short."""
TRANSACTIONS = "select xact_commit + xact_rollback from pg_stat_database where datname = current_database()"
WINDOW_S = 10


def main():
    parser = arguments("consuming")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help="a pattern for kafka, redis, sqs and transactions")
    asked = parser.parse_args()
    report = Report("consuming", check=asked.check)
    report.versions["faststream"] = FASTSTREAM
    with server() as postgres:
        for name, start in {"kafka": in_kafka, "redis": in_redis, "sqs": in_sqs}.items():
            if re.search(asked.only, name):
                with new_database(postgres) as url, start() as (sink, peer):
                    compare(report, asked.rounds, name, Shop(url, sink, MESSAGES[name]), peer)
        if re.search(asked.only, "transactions"):
            with new_database(postgres) as url, in_redis() as (sink, _):
                count_transactions(report, Shop(url, sink, MESSAGES["redis"]))
    report.finish()


@contextmanager
def in_kafka():
    with kafka.new_cluster() as cluster:
        topic = cluster.new_topic(partitions=4)
        cluster.wait_for_coordinator("any", topic)
        yield {"type": "kafka", "topic": topic, "client": cluster.client}, ["kafka", cluster.bootstrap, topic]


@contextmanager
def in_redis():
    with run_redis() as redis:
        yield {"type": "redis-stream", "url": redis.url}, ["redis", redis.url, "orders"]


@contextmanager
def in_sqs():
    with run_elasticmq() as sqs:
        queue = sqs.new_queue()
        yield {"type": "sqs", "queue": queue, "client": sqs.client}, [json.dumps(sqs.client), queue]


class Shop:
    """A database with the sink `orders` for a broker, and the local sink `jobs`."""

    def __init__(self, url, sink, messages):
        self.url, self.sink, self.messages = url, sink, messages
        migrate(url)
        run_quietly(RELAY, "apply", **self.environment())

    def environment(self, handler="empty", **keys):
        jobs = {"type": "local", "handlers": {"*": f"counted_jobs:{handler}"}, "concurrency": CONCURRENCY, **keys}
        sinks = json.dumps({"orders": self.sink, "jobs": jobs})
        return {"RELAY_DATABASE_URL": self.url, "RELAY_SINKS": sinks, "PYTHONPATH": str(JOBS.parent)}

    def write(self, sink):
        values = f"'{sink}', 'main', '\"{secrets.token_hex(150)}\"'"
        sql(
            self.url,
            f"insert into relay.outbox (sink, kind, payload) select {values} from generate_series(1, {self.messages})",
        )

    def fill_broker(self):
        self.write("orders")
        run_quietly(RELAY, "run", "--sink", "orders", "--drain", **self.environment())

    def from_table(self, handler):
        sql(self.url, "truncate relay.outbox")
        self.write("jobs")
        sql(self.url, "vacuum analyze relay.outbox")
        return rate([RELAY, "run", "--sink", "jobs"], self.environment(handler), self.messages)

    def from_broker(self, handler):
        consume = {"sink": "orders", "group": uuid4().hex}
        return rate([RELAY, "run", "--sink", "jobs"], self.environment(handler, consume=consume), self.messages)


@contextmanager
def running(argv, environment, jobs):
    """Run a program, and yield the file of its report once its first job has run."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "report"
        with run_server(argv, ready=file.exists, env={**environment, "JOBS": str(jobs), "REPORT": str(file)}):
            yield file


def rate(argv, environment, jobs):
    with running(argv, environment, jobs) as file:
        wait_until(file.read_text, timeout=300, interval=0.1)
        return jobs / float(file.read_text())


def compare(report, rounds, name, shop, peer):
    runs = {
        f"{handler} functions": partial(shop.from_broker, function)
        for handler, function in (("async", "empty"), ("plain", "plain"))
    }
    if name == "sqs":
        runs["a bare boto3 loop"] = partial(rate, [sys.executable, JOBS, "boto3", *peer], {}, shop.messages)
        pairs = [(ours, "a bare boto3 loop", 0.8) for ours in ("async functions", "plain functions")]
    else:
        python = python_with(None, f"faststream[confluent,redis]=={FASTSTREAM}")
        timed = round(shop.messages * FASTSTREAM_SHARE)
        runs["FastStream"] = lambda: rate([python, JOBS, "faststream", *peer, uuid4().hex, str(CONCURRENCY)], {}, timed)
        runs["the table, async"] = partial(shop.from_table, "empty")
        runs["the table, plain"] = partial(shop.from_table, "plain")
        pairs = [
            ("async functions", "FastStream", 1),
            *((f"{one} functions", f"the table, {one}", 1) for one in ("async", "plain")),
        ]
        shop.fill_broker()
    rates = {contestant: [] for contestant in runs}
    for number in range(rounds):
        for contestant in list(runs)[:: (-1) ** number]:
            if name == "sqs":
                time.sleep(2)  # The long polls of the last contestant would swallow messages.
                shop.fill_broker()
            rates[contestant].append(runs[contestant]())
    for ours in ("async functions", "plain functions"):
        report.add(f"{name}, {ours}", statistics.median(rates[ours]), "jobs a second")
    for ours, theirs, least in pairs:
        ratios = sorted(one / other for one, other in zip(rates[ours], rates[theirs], strict=True))
        versus = f"{statistics.median(rates[theirs]):.0f} a second; {ratios[0]:.2f} to {ratios[-1]:.2f}"
        report.add(f"{name}, {ours}: to {theirs}", statistics.median(ratios), "times", versus=versus, at_least=least)


def count_transactions(report, shop):
    """Count PostgreSQL's transactions while a relay is idle, and while it reads one backlog again and again."""
    shop.fill_broker()
    with ExitStack() as stack:
        environment = shop.environment(consume={"sink": "orders"})
        file = stack.enter_context(running([RELAY, "run", "--sink", "jobs"], environment, shop.messages))
        wait_until(file.read_text, timeout=300)
        redis = stack.enter_context(Redis.from_url(shop.sink["url"]))

        def a_second(meanwhile):
            before, until = sql(shop.url, TRANSACTIONS)[0][0], time.monotonic() + WINDOW_S
            while time.monotonic() < until:
                meanwhile()
                time.sleep(0.25)
            return (sql(shop.url, TRANSACTIONS)[0][0] - before) / WINDOW_S

        time.sleep(WINDOW_S)  # A session reports its transactions up to ten seconds late.
        idle, busy = a_second(lambda: None), a_second(lambda: redis.xgroup_setid("orders", "jobs", "0"))
    report.add("transactions while consuming", busy, "a second", versus=f"idle: {idle:.1f}", at_most=idle + 1)


if __name__ == "__main__":
    main()
