"""Kafka's compression codecs beside lz4: the rate of a backlog, and the CPU time of the relay and the broker."""

import statistics
import time

from benchmarks.deployed import cpu_seconds, deployed, server
from benchmarks.report import Report, arguments
from tests.servers import kafka
from tests.servers.base import autocommit, wait_until

CODECS = {
    "lz4": {"compression.type": "lz4"},
    "none": {"compression.type": "none"},
    "gzip": {"compression.type": "gzip", "compression.level": 1},
}
FIGURES = ("messages per second", "the relay's CPU", "the broker's CPU")
WRITE = """
insert into relay.outbox (kind, payload)
select %s, (select json_object_agg('field_' || f, md5(n || ' ' || f)) from generate_series(1, %s / 48) f)
  from generate_series(1, %s) n
"""
"""Payloads of a given number of bytes. A codec would have too little work if they were all alike."""
WAITING = "select from relay.outbox where sink = %s and run_at is null order by shard desc, id desc limit 1"


def main():
    parser = arguments("kafka_codecs")
    parser.add_argument("--messages", type=int, default=40_000, help="in a backlog of small ones (default: 40,000)")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    report = Report("kafka_codecs", check=options.check)
    with server() as postgres, kafka.new_cluster() as cluster:
        sinks = {
            name: {"type": "kafka", "topic": cluster.new_topic(partitions=3), "client": cluster.client | client}
            for name, client in CODECS.items()
        }
        with deployed(postgres, sinks) as url, autocommit(url) as conn:
            conn.execute("set enable_seqscan = off; set enable_bitmapscan = off; set enable_sort = off")
            ((relay_name,),) = conn.execute("select worker from relay.relays")
            pids = (int(relay_name.split(":")[1]), cluster.brokers[0].server.pid)
            for size, count in ((300, options.messages), (4000, options.messages // 5)):
                _warm_up, *rounds = (
                    {codec: drain(conn, codec, size, count, pids) for codec in rotated(list(CODECS), number)}
                    for number in range(options.rounds + 1)
                )
                for codec in ("none", "gzip"):
                    for index, figure in enumerate(FIGURES):
                        ratio = statistics.median(found[codec][index] / found["lz4"][index] for found in rounds)
                        report.add(f"{size} bytes, {codec}: {figure}", ratio, "times", versus="lz4")
    report.finish()


def rotated(items, steps):
    steps %= len(items)
    return items[steps:] + items[:steps]


def drain(conn, sink, size, count, pids):
    """The `FIGURES` of one backlog."""
    conn.execute("vacuum relay.outbox")
    with conn.transaction():
        conn.execute(WRITE, [sink, size, count])
        before = [cpu_seconds(pid) for pid in pids]
    started = time.perf_counter()
    wait_until(lambda: not conn.execute(WAITING, [sink]).rowcount, timeout=600, interval=0.02)
    rate = count / (time.perf_counter() - started)
    return rate, *(cpu_seconds(pid) - earlier for pid, earlier in zip(pids, before, strict=True))


if __name__ == "__main__":
    main()
