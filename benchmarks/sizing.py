"""A relay's peak memory, idle and for each byte of a large message or of full batches. The sizing rule rests on it."""

import re
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.deployed import server, sql
from benchmarks.report import Report, arguments
from tests.compat.releases import TREE
from tests.crash.brokers import section
from tests.servers.base import run_server, wait_until
from tests.servers.fast_receiver import run_fast_receiver
from tests.servers.packages import run_quietly
from tests.servers.postgres import new_database
from tests.servers.redis import run_redis

MIB = 2**20
LARGE_BYTES = 32 * MIB
BATCH_BYTES = 4 * MIB
INSERT = (
    "insert into relay.outbox (kind, payload) select 'a', to_json(array[repeat('x', {})]) from generate_series(1, {})"
)


def main():
    parser = arguments("sizing")
    parser.add_argument("--only", default="", help="a pattern for the names of sinks")
    asked = parser.parse_args()
    report = Report("sizing", check=asked.check)
    with ExitStack() as stack:
        postgres, redis, receiver = map(stack.enter_context, (server(), run_redis(), run_fast_receiver()))
        stream, local = {"type": "redis-stream", "url": redis.url}, {"type": "local", "handlers": {"*": "builtins:id"}}
        sinks = {
            "redis-stream": stream,
            "redis-stream with a history": stream | {"history": "1d"},
            "sidekiq": {"type": "sidekiq", "url": redis.url},
            "celery": {"type": "celery", "url": redis.url},
            "kafka": {"type": "kafka", "client": {"test.mock.num.brokers": 1, "message.max.bytes": 2 * LARGE_BYTES}},
            "http": {"type": "http", "url": f"{receiver.url}/hook"},
            "local": local | {"concurrency": 16},
        }
        for name, keys in sinks.items():
            if re.search(asked.only, name):
                idle, batches, large = peaks(postgres, keys)
                report.add(f"{name}: idle", idle / MIB, "MiB")
                report.add(f"{name}: full batches", (batches - idle) / BATCH_BYTES, "times batch_bytes")
                report.add(f"{name}: large messages", (large - idle) / LARGE_BYTES, "times the size of one")
                redis.client().flushall()
    report.finish()


def peaks(postgres, keys):
    """The peak of one worker's resident bytes after a small message, after full batches, and after large messages."""
    with new_database(postgres) as url, tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "relay.toml"
        file.write_text(section("a", **keys) + '[[routes]]\nkind = "*"\nsink = "a"\n')
        relay, environment = [TREE.python.with_name("relay"), "--config", file], {"RELAY_DATABASE_URL": url}
        for command in ("migrate", "apply"):
            run_quietly(*relay, command, **environment)
        with run_server([*relay, "run"], ready=lambda: True, env=environment) as process:
            for size, count in ((10, 1), (BATCH_BYTES // 100, 1000), (LARGE_BYTES, 3)):
                sql(url, INSERT.format(size, count))
                wait_until(lambda: not sql(url, "select from relay.outbox limit 1"), timeout=120, interval=0.1)
                assert not sql(url, "select error from relay.dead"), sql(url, "select error from relay.dead")
                yield 1024 * int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1])


if __name__ == "__main__":
    main()
