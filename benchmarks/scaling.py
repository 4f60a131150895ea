"""The rate of an ordered backlog as relays are added, when the broker's latency is the limit and the CPU is not."""

import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.deployed import server, sql
from benchmarks.report import Report, arguments
from tests.crash.brokers import section
from tests.servers import kafka
from tests.servers.base import run_server, wait_until
from tests.servers.packages import run_quietly
from tests.servers.postgres import new_database
from tests.servers.proxy import FaultProxy
from tests.servers.redis import run_redis

ROUND_TRIP_S = 0.4
BATCH_MESSAGES = 50
SETTLING_S, MEASURED_S = 6, 12
WRITE = "insert into relay.outbox (kind, key, payload) select 'm', mod(n, 1000), '{}' from generate_series(1, 200000) n"


def main():
    report = Report("scaling", check=arguments("scaling").parse_args().check)
    with server() as postgres, run_redis() as redis, kafka.new_cluster() as cluster:
        cluster.set_round_trip(ROUND_TRIP_S)
        topic = {"type": "kafka", "topic": cluster.new_topic(partitions=1), "client": cluster.proxied_client}
        with FaultProxy.before(redis.url, ROUND_TRIP_S) as proxy:
            stream = {"type": "redis-stream", "url": proxy.url(redis.url), "workers": 4}
            for name, sink in (("Kafka", topic), ("Redis, four workers each", stream)):
                rates = dict(rates_by_relays(postgres, sink))
                for relays, rate in rates.items():
                    report.add(f"{name}, relays: {relays}", rate, "messages/s")
                report.add(f"{name}, 8 relays / 1 relay", rates[8] / rates[1], "times", versus="same run", at_least=7)
    report.finish()


def rates_by_relays(postgres, sink):
    """Add relays to a running backlog. Yield their number, and the messages per second."""
    with new_database(postgres) as url, tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        file = Path(folder) / "relay.toml"
        route = '[[routes]]\nkind = "*"\nsink = "main"\n'
        file.write_text(section("main", order="key", batch_messages=BATCH_MESSAGES, **sink) + route)
        relay = [sys.executable, "-m", "relay", "--config", file]
        for command in ("migrate", "apply"):
            run_quietly(*relay, command, RELAY_DATABASE_URL=url)
        sql(url, WRITE)
        for relays in range(1, 9):
            stack.enter_context(run_server([*relay, "run"], ready=lambda: True, env={"RELAY_DATABASE_URL": url}))
            if relays in (1, 4, 8):
                wait_until(lambda relays=relays: len(sql(url, "select from relay.relays")) == relays, timeout=120)
                time.sleep(SETTLING_S)
                yield relays, rate_of(url)


def rate_of(url):
    waiting = "select count(*), date_part('epoch', now()) from relay.outbox"
    ((before, started),) = sql(url, waiting)
    time.sleep(MEASURED_S)
    ((after, ended),) = sql(url, waiting)
    return (before - after) / (ended - started)


if __name__ == "__main__":
    main()
