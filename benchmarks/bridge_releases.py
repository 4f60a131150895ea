"""The rate at which the working tree and an earlier release drain a table to Redis, by the type of its payload."""

import re
import secrets
import statistics
import time
from contextlib import ExitStack
from functools import partial

from benchmarks.deployed import add_release_option, deployed, server, sql
from benchmarks.report import Report, arguments
from tests.compat.releases import TREE, install, title
from tests.harness.sql_path import OLD_HASH
from tests.servers.base import autocommit, wait_until
from tests.servers.profile import add_option
from tests.servers.redis import run_redis

TABLE = """
create table events (id bigserial primary key, kind text not null default 'paid', key text, payload {} not null,
                     created_at timestamptz not null default now(), sent_at timestamptz)
  with (autovacuum_enabled = off);
create index on events (id) where sent_at is null;
create trigger relay_wake after insert on events execute function relay.wake_adoption()
"""
ADD = """
truncate events, relay.outbox;
insert into events (key, payload)
select n % 1000, ('{{"n": ' || n || ', "text": "{}"}}')::{} from generate_series(1, {}) n
"""
LEFT = (
    "select from events where sent_at is null order by id desc limit 1",
    "select from relay.outbox where sink = 'main' and run_at is null order by shard desc, id desc limit 1",
)
ADOPTION = {
    "library": "table", "table": "events", "sink": "main", "native_workers": "none", "kind": "kind", "key": "key",
    "created_at": "created_at", "empty": ["sent_at"], "done": {"sent_at": "now()"},
}  # fmt: skip
CASES = {
    "json": ("json", {}),
    "jsonb": ("jsonb", {}),
    "text": ("text", {}),
    "jsonb in another zone": ("jsonb", {"time_zone": "Europe/Oslo", "body": {"sql": "coalesce(payload, '{}')"}}),
    "jsonb, not as a bridge": ("jsonb", {"native_workers": "stop"}),
}
FIRST_SCHEMA_WITHOUT_HASH = 55
BACKLOG_BYTES = 30_000_000


def main():
    parser = arguments("bridge_releases")
    add_option(parser)
    add_release_option(parser)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--bytes", type=int, nargs="+", default=[300, 4000], help="sizes of the payloads")
    parser.add_argument("--only", default="", help="a pattern for the names of figures")
    asked = parser.parse_args()
    report = Report("bridge_releases", check=asked.check)
    releases = (TREE, install(asked.release))
    with server(asked.profile) as postgres, run_redis() as redis, asked.profile.to_broker(redis.url) as redis_url:
        sinks = {"main": {"type": "redis-stream", "url": redis_url, "order": "key", "maxlen": 5000}}
        for name, (column_type, settings) in CASES.items():
            if not re.search(asked.only, name):
                continue
            with ExitStack() as stack:
                prepare = partial(sql, text=TABLE.format(column_type))
                ours, earlier = (
                    stack.enter_context(
                        deployed(postgres, sinks, asked.profile, one, adoptions(one, column_type, settings), prepare)
                    )
                    for one in releases
                )
                for size in asked.bytes:
                    turns = ((ours, earlier)[:: (-1) ** n] for n in range(asked.pairs))
                    pairs = [{url: drain(url, column_type, size) for url in turn} for turn in turns]
                    ratios = sorted(pair[ours] / pair[earlier] for pair in pairs)
                    figure = f"{name}, {size:,} bytes"
                    report.add(figure, statistics.median(pair[ours] for pair in pairs), "rows a second")
                    versus = f"{title(asked.release)}; {ratios[0]:.2f} to {ratios[-1]:.2f}"
                    report.add(f"{figure}, ratio", statistics.median(ratios), "times", versus=versus)
    report.finish()


def adoptions(release, column_type, settings):
    """The settings that the release's `relay init` writes, without the wait for an old reader."""
    adoption = ADOPTION | settings
    if release is TREE or release.schema >= FIRST_SCHEMA_WITHOUT_HASH:
        adoption["takeover_wait"] = 0
    elif column_type != "text" and adoption["native_workers"] == "none":
        adoption["message_id"] = {"sql": OLD_HASH}
    return {"events": adoption}


def drain(url, column_type, size):
    rows = BACKLOG_BYTES // size
    with autocommit(url) as conn:
        conn.execute(ADD.format(secrets.token_hex(size // 2 - 12), column_type, rows).encode())
        started = time.perf_counter()
        conn.execute("set enable_seqscan = off; set enable_bitmapscan = off")
        for query in LEFT:
            wait_until(lambda query=query: not conn.execute(query).rowcount, timeout=600, interval=0.02)
    return rows / (time.perf_counter() - started)


if __name__ == "__main__":
    main()
