"""What the application pays: its commits a second and their p99, while 32 connections write orders and messages.

Each case alternates bursts with and without `relay.notify = off`, and reports the median of the pairs.
"""

import secrets
import statistics
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from procrastinate.schema import SchemaManager

from benchmarks.deployed import deployed, server, sql
from benchmarks.peers.contestants import EVENTS, WAKE_TRIGGER
from benchmarks.report import Report, arguments
from benchmarks.stage import SERVER, cpu_of
from tests.harness.pgbench import ORDERS, message, pgbench
from tests.servers.base import LOCALHOST, autocommit, free_port, wait_until
from tests.servers.profile import CLOUD
from tests.servers.redis import run_redis
from tests.servers.standby import STANDBY_NAME, new_pair
from tests.servers.webhooks import run_receiver

PAYLOAD = f"'[\"{secrets.token_hex(CLOUD.payload_bytes // 2 - 2)}\"]'"
PLAIN = "create table plain (id bigint generated always as identity primary key, kind text, payload json)"
JOB = f"('default', 'made', 0, null, null, {PAYLOAD}, null)::procrastinate_job_to_defer_v1"
DEFER = f"select procrastinate_defer_jobs_v1(array[{JOB}])"
PAUSE = "update relay.sinks set paused_at = now(), paused_reason = 'benchmark'"
WARM_UP_S = 2
"""The first seconds of a burst, which do not count, because each new connection loads its catalog and plans."""
NEW_CONNECTIONS = 50
IS_BUSY = "select from relay.relays r, jsonb_each(r.sinks) s where s.value ->> 'watch' <> 'listens'"


def main():
    parser = arguments("application")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="of each burst")
    parser.add_argument("--only", default="", help="a part of the name of a case")
    asked = parser.parse_args()
    report = Report("application", check=asked.check)
    with run_redis() as redis, run_receiver() as receiver, CLOUD.to_broker(redis.url) as far:
        receiver.answer = lambda request: time.sleep(0.1) or 204
        stream = {"type": "redis-stream", "url": far, "maxlen": 1000}
        cases = {
            "one healthy sink": ({"main": stream}, {}),
            "Redis stopped": ({"main": stream | {"url": f"redis://{LOCALHOST}:{free_port()}"}}, {}),
            "paused": ({"main": stream}, {}),
            "all scheduled": ({"main": stream}, {"run_at": "now() + interval '1 hour'"}),
            "webhook of 100 ms": ({"main": {"type": "http", "url": receiver.url}}, {}),
            "twenty sinks": ({f"s{n}": stream for n in range(20)}, {"sink": "'s' || :n"}),
            "two of three sinks": (dict.fromkeys("abc", stream), {"sink": "'a,b'"}),
        }
        for place, start in {"cloud": lambda: server(CLOUD), "synchronous standby": with_standby}.items():
            for case, (sinks, columns) in cases.items():
                if asked.only in (name := f"{place}, {case}"):
                    with start() as postgres, deployed(postgres, sinks, CLOUD) as url:
                        sql(url, f"{ORDERS}; {PAUSE if case == 'paused' else ''}")
                        compare(report, name, url, message(payload=PAYLOAD, **columns), asked)
        if asked.only in "peers":
            with server(CLOUD) as postgres, deployed(postgres, {"main": stream}, CLOUD) as url:
                peers(report, url, asked)
    report.finish()


@contextmanager
def with_standby():
    settings = {"synchronous_standby_names": STANDBY_NAME, "max_prepared_transactions": 0, "wal_level": "replica"}
    with new_pair(**SERVER | settings) as pair:
        yield pair.primary


def burst(url, write, seconds, notify="on"):
    """Commits a second, and their p99 in milliseconds. It begins with an empty outbox and a listening relay."""
    sql(url, f"alter database {url.rpartition('/')[2]} set relay.notify = {notify}")
    sql(url, "truncate relay.outbox, orders")
    sql(url, "checkpoint")
    wait_until(lambda: not sql(url, IS_BUSY), interval=0.1)
    with tempfile.TemporaryDirectory() as name:
        with pgbench(url, Path(name), write, f"-T{WARM_UP_S + seconds}", "--log"):
            pass
        (log,) = Path(name).glob("pgbench_log.*")
        lines = map(str.split, log.read_text().splitlines())
        commits = [(int(end_s) + int(end_us) / 1e6, int(took_us)) for _, _, took_us, _, end_s, end_us in lines]
    warm_from = max(commits)[0] - seconds
    times = sorted(took_us for ended, took_us in commits if ended > warm_from)
    return len(times) / seconds, times[len(times) * 99 // 100] / 1000


def compare(report, name, url, write, asked):
    runs = {"on": [], "off": []}
    burst(url, write, 1)
    for pair in range(asked.pairs):
        for notify in sorted(runs, reverse=pair % 2 == 0):
            runs[notify].append(burst(url, write, asked.seconds, notify))
    ratios = sorted(on[0] / off[0] for on, off in zip(*runs.values(), strict=True))
    spread = f"relay.notify = off; {ratios[0]:.2f} to {ratios[-1]:.2f}"
    report.add(f"{name}: commits kept", statistics.median(ratios), "times", versus=spread, at_least=0.9)
    add_medians(report, name, runs["on"])


def peers(report, url, asked):
    """Nothing is delivered, so that only the writers use the machine."""
    sql(url, f"{ORDERS}; {PLAIN}; {EVENTS}; {WAKE_TRIGGER}; {PAUSE}; {SchemaManager.get_schema()}")
    writes = {
        "plain table": f"insert into plain (kind, payload) values ('made', {PAYLOAD})",
        "bridged table": f"insert into events (topic, payload) values ('made', {PAYLOAD})",
        "outbox": message(payload=PAYLOAD),
        "Procrastinate": DEFER,
    }
    rounds = [[burst(url, write, asked.seconds) for write in writes.values()] for _ in range(asked.pairs)]
    for name, runs in zip(writes, zip(*rounds, strict=True), strict=True):
        add_medians(report, name, runs)
    rounds = [[first_insert_ms(url, write) for write in writes.values()] for _ in range(NEW_CONNECTIONS)]
    for name, times in zip(writes, zip(*rounds, strict=True), strict=True):
        report.add(f"{name}: server CPU of a connection's first insert", statistics.median(times), "ms")


def first_insert_ms(url, write):
    """The server's CPU time for the first statement of a new connection, in milliseconds."""
    with autocommit(url) as conn:
        before = cpu_of(conn.info.backend_pid)
        conn.execute(write.encode())
        return 1000 * (cpu_of(conn.info.backend_pid) - before)


def add_medians(report, name, runs):
    rate, p99 = map(statistics.median, zip(*runs, strict=True))
    report.add(f"{name}: commits", rate, "a second")
    report.add(f"{name}: p99", p99, "ms")


if __name__ == "__main__":
    main()
