"""What `fair_by` costs with 1,000 tenants, and whether the size of the backlog changes a claim.

`--backlog 10000000` is the full size of the second part. It takes minutes, and several GB of disk.
"""

import os
import statistics
import tempfile
import time
from pathlib import Path

from benchmarks.report import Report, arguments
from benchmarks.stage import PAYLOAD_BYTES, Stage, resident_mib, stage
from sinks.base import DELIVERED
from tests.servers.redis import RedisServer, run_redis

TENANTS = 1000
MESSAGES = 100_000
ROUNDS = 5
BATCH = 1000
CLAIMS = 40
SMALL_BACKLOG = 2 * CLAIMS * BATCH
POSTGRES = 18

SINKS = {
    "plain": "",
    "fair": 'fair_by = "{header.tenant}"',
    "plain-large": "batch_messages = 5000",
    "fair-large": 'batch_messages = 5000\nfair_by = "{header.tenant}"',
    "plain-ordered": 'order = "key"',
    "fair-ordered": 'order = "key"\nfair_by = "{header.tenant}"',
}
SINK = '[sinks.{name}]\ntype = "redis-stream"\nurl = "{url}"\nstream = "{name}"\n{keys}\n'
WRITE = """
insert into relay.outbox (sink, kind, key, headers, payload)
select %(sink)s, 'made', n %% 10000, jsonb_build_object('tenant', n %% %(tenants)s),
       json_build_array(n, repeat('x', %(bytes)s))
  from generate_series(1, %(messages)s) n
"""
FLOOD = """
insert into relay.outbox (sink, shard, fair_group, kind, payload)
select 'fair', 0, 1, 'made', '1' from generate_series(1, %s)
"""
"""One group's backlog. With its shard it skips the routing trigger, which halves the time."""


def main() -> None:
    parser = arguments("fairness")
    parser.add_argument("--backlog", type=int, default=500_000, help="messages that wait in the second part")
    parser.add_argument("--only", choices=["throughput", "backlog"], help="run one part")
    asked = parser.parse_args()
    report = Report("fairness", check=asked.check)
    with tempfile.TemporaryDirectory() as folder, run_redis("redis:7.0") as redis:
        configuration = "".join(SINK.format(name=name, url=redis.url, keys=keys) for name, keys in SINKS.items())
        with stage(POSTGRES, configuration, Path(folder)) as here:
            if asked.only != "backlog":
                throughput(report, here, redis, ("plain", "fair"), "without order")
                throughput(report, here, redis, ("plain-large", "fair-large"), "without order, batches of 5,000")
                throughput(report, here, redis, ("plain-ordered", "fair-ordered"), "in order")
            if asked.only != "throughput":
                backlog(report, here, asked.backlog)
    report.finish()


def write(here: Stage, sink: str, messages: int, tenants: int, size: int) -> None:
    here.conn.execute(WRITE, {"sink": sink, "messages": messages, "tenants": tenants, "bytes": size})


def throughput(report: Report, here: Stage, redis: RedisServer, sinks: tuple[str, str], what: str) -> None:
    """Drain the same backlog to a Redis stream without and with `fair_by`, in turns. CPU time is that of the relay and
    PostgreSQL.
    """
    plain, fair = sinks
    engines = {sink: here.engines(sink, 1) for sink in (plain, fair)}
    seconds: dict[str, list[float]] = {plain: [], fair: []}
    cpu: dict[str, list[float]] = {plain: [], fair: []}
    for sink in (plain, fair) * ROUNDS:
        here.empty()
        with redis.client() as client:
            client.flushall()
        write(here, sink, MESSAGES, TENANTS, PAYLOAD_BYTES - 15)
        used = here.server_cpu() + time.process_time()
        seconds[sink].append(here.run(engines[sink]))
        cpu[sink].append(here.server_cpu() + time.process_time() - used)
    here.close_engines()
    for unit, taken in (("messages/s", seconds), ("messages/s of CPU", cpu)):
        without, with_turns = (MESSAGES / statistics.median(taken[sink]) for sink in (plain, fair))
        report.add(f"yardstick: {TENANTS:,} tenants without fair_by, {what}", without, unit)
        report.add(f"with fair_by, {what}, {unit}", with_turns / without, "times", versus="same run", at_least=0.8)


def backlog(report: Report, here: Stage, messages: int) -> None:
    """Claim from 1,000 tenants, with and without another's large backlog of small messages."""
    here.empty()
    write(here, "fair", SMALL_BACKLOG, TENANTS, 1)
    small_ms, small_mib = claims(here)
    here.empty()
    here.conn.execute(FLOOD, [messages - SMALL_BACKLOG])
    write(here, "fair", SMALL_BACKLOG, TENANTS, 1)
    large_ms, large_mib = claims(here)
    report.add(f"yardstick: CPU of a claim of {BATCH:,}, {SMALL_BACKLOG:,} waiting", small_ms, "ms")
    report.add(f"CPU of a claim, {messages:,} waiting", large_ms / small_ms, "times", versus="same run", at_most=1.5)
    report.add(f"yardstick: memory of the relay, {SMALL_BACKLOG:,} waiting", small_mib, "MiB")
    report.add(f"memory, {messages:,} waiting", large_mib / small_mib, "times", versus="same run", at_most=1.1)


def claims(here: Stage) -> tuple[float, float]:
    """The median CPU time of a new worker's claims in ms, server included; and this process's MiB after them."""
    queue, cpu = here.claims("fair"), []
    queue.database.connection()
    for _ in range(CLAIMS):
        server = here.server_cpu()
        own = time.process_time()
        claim = queue.claim(BATCH)
        cpu.append(time.process_time() - own + here.server_cpu() - server)
        if claim is not None:
            queue.settle(claim, queue.decide(claim, [DELIVERED] * len(claim.messages)))
    queue.close()
    return statistics.median(cpu) * 1000, resident_mib(os.getpid())


if __name__ == "__main__":
    main()
