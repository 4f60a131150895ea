"""The working tree beside the last release: latency, backlogs and the cost of a write. `--cloud` uses that profile.

Both have their default settings.
"""

import re
import secrets
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg

from benchmarks.application import burst
from benchmarks.deployed import add_release_option, deployed, server, sql
from benchmarks.report import Report, arguments
from benchmarks.stage import cpu_of
from tests.compat.releases import TREE, install, title
from tests.harness.pgbench import ORDERS, message
from tests.servers import kafka
from tests.servers.base import wait_until
from tests.servers.fast_receiver import run_fast_receiver
from tests.servers.profile import add_option
from tests.servers.redis import run_redis
from tests.servers.sqs_stub import run_stub

INSERT = "insert into relay.outbox (kind, key, payload) select %s, n::text, %s from generate_series(%s::integer, %s) n"
INSERT_KEYLESS = INSERT.replace("n::text", "null")
EMPTY = "alter table relay.outbox set (autovacuum_enabled = off); truncate relay.outbox"
BACKLOG_BYTES = 60_000_000
STEADY_S = 4
WRITES = 10_000
WHOLE_BATCHES = ("redis", "kafka")


def main():
    parser = arguments("releases")
    add_option(parser)
    add_release_option(parser)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--only", default="", help="a pattern for the names of figures")
    asked = parser.parse_args()
    profile, report = asked.profile, Report("releases", check=asked.check)
    payload = f'"{secrets.token_hex(max(300, profile.payload_bytes) // 2)}"'
    with ExitStack() as stack:
        postgres, redis, cluster = map(stack.enter_context, (server(profile), run_redis(), kafka.new_cluster()))
        cluster.set_round_trip(profile.broker_s)
        client = cluster.proxied_client if profile.broker_s else cluster.client
        hooks = stack.enter_context(profile.to_broker(stack.enter_context(run_fast_receiver()).url))
        sqs = stack.enter_context(run_stub())
        sinks = {
            "redis": {"type": "redis-stream", "url": stack.enter_context(profile.to_broker(redis.url)), "maxlen": 5000},
            "kafka": {"type": "kafka", "topic": cluster.new_topic(partitions=6), "client": client},
            "http": {"type": "http", "url": f"{hooks}/hook"},
            "sqs": {
                "type": "sqs",
                "queue": "jobs",
                "client": sqs.client | {"endpoint_url": stack.enter_context(profile.to_broker(sqs.url))},
            },
            "local": {"type": "local", "handlers": {"*": "builtins:id"}, "concurrency": 16},
        }
        ours, last = (
            stack.enter_context(deployed(postgres, sinks, profile, one)) for one in (TREE, install(asked.release))
        )

        def compare(name, unit, measure, *args, **bar):
            if not re.search(asked.only, name):
                return
            pairs = [
                {url: measure(url, payload, *args) for url in (ours, last)[:: (-1) ** n]} for n in range(asked.pairs)
            ]
            ratios = sorted(pair[ours] / pair[last] for pair in pairs)
            report.add(f"{profile.name}, {name}", statistics.median(pair[ours] for pair in pairs), unit)
            versus = f"{title(asked.release)}; {ratios[0]:.2f} to {ratios[-1]:.2f}"
            report.add(f"{profile.name}, {name}, ratio", statistics.median(ratios), "times", versus=versus, **bar)

        compare("p50 at 10 a second", "ms", latency, redis, 10, at_most=1.25)
        compare("p50 at 200 a second", "ms", latency, redis, 200)
        compare("a writer's server CPU", "µs a message", write_cpu_us, at_most=1.1)
        compare("commits of 32 writers", "a second", commits, at_least=0.9)
        unit = "messages a second"
        for sink in sinks:
            compare(f"backlog to {sink}", unit, backlog, sink, INSERT)
            compare(f"keyless backlog to {sink}", unit, backlog, sink, INSERT_KEYLESS, at_least=0.95)
            compare(f"keyless backlog to {sink}, behind a writer", unit, behind_writer, sink, at_least=0.95)
    report.finish()


def latency(url, payload, redis, rate):
    """The median milliseconds from the start of the insert to a consumer."""
    written, arrived, client = [], [], redis.client()
    client.flushall()

    def read():
        last = "0"
        while len(arrived) < rate * STEADY_S:
            for _, entries in client.xread({"redis": last}, block=1000):
                last = entries[-1][0]
                arrived.extend([time.perf_counter()] * len(entries))

    with ThreadPoolExecutor() as pool, psycopg.connect(url, autocommit=True) as conn:
        reader, start = pool.submit(read), time.perf_counter()
        for number in range(rate * STEADY_S):
            time.sleep(max(0.0, start + number / rate - time.perf_counter()))
            written.append(time.perf_counter())
            conn.execute(INSERT, ["redis", payload, number, number])
        reader.result()
    return 1000 * statistics.median(end - begin for begin, end in zip(written, arrived, strict=True))


def write_cpu_us(url, payload):
    """The microseconds of CPU time that the writer's backend needs for a transaction with one routed message."""
    with psycopg.connect(url, autocommit=True, options="-c synchronous_commit=off") as conn:
        before = cpu_of(conn.info.backend_pid)
        for number in range(WRITES):
            conn.execute(INSERT, ["redis", payload, number, number], prepare=True)
        return 1e6 * (cpu_of(conn.info.backend_pid) - before) / WRITES


def commits(url, payload):
    """The commits a second of writers at full load, while the relay delivers."""
    sql(url, f"drop table if exists orders; {ORDERS}")
    rate, _ = burst(url, message(sink="'redis'", payload=f"'{payload}'"), STEADY_S)
    return rate


def behind_writer(url, payload, sink):
    """As `backlog`, while a transaction that has written a message stays open."""
    sql(url, EMPTY)
    with psycopg.connect(url) as writer:
        writer.execute(INSERT_KEYLESS, [sink, payload, 1, 1])
        rate = drain(url, payload, sink, INSERT_KEYLESS)
        writer.rollback()
    return rate


def backlog(url, payload, sink, insert):
    sql(url, EMPTY)
    return drain(url, payload, sink, insert)


def drain(url, payload, sink, insert):
    messages = BACKLOG_BYTES // len(payload) // (1 if sink in WHOLE_BATCHES else 20)
    with psycopg.connect(url, autocommit=True, options="-c enable_seqscan=off -c enable_bitmapscan=off") as conn:
        conn.execute(insert, [sink, payload, 1, messages])
        started = time.perf_counter()
        left = "select from relay.outbox where sink = %s and run_at is null order by shard desc, id desc limit 1"
        wait_until(lambda: not conn.execute(left, [sink]).rowcount, timeout=600, interval=0.02)
    return messages / (time.perf_counter() - started)


if __name__ == "__main__":
    main()
