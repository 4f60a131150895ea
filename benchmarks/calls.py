"""Backlogs of the sinks whose messages end one by one, beside job libraries, bare loops and earlier releases.

One process drains each backlog. The contestants of a row take turns. `--cloud` uses that profile.
"""

import json
import re
import secrets
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

import psycopg

from benchmarks.deployed import add_release_option, deployed, server, sql
from benchmarks.peers.contestants import NODE, conda_program
from benchmarks.report import Report, arguments
from benchmarks.sinks.sns import TOPIC
from tests.compat.releases import TREE, install
from tests.servers.base import LOCALHOST, run_server, wait_until
from tests.servers.fast_receiver import run_fast_receiver
from tests.servers.moto import KEYS
from tests.servers.nginx import run_nginx
from tests.servers.node import npm_package
from tests.servers.postgres import new_database
from tests.servers.profile import LOCAL, add_option
from tests.servers.sqs_stub import run_stub

JOBS = Path(__file__).with_name("handlers") / "quick_jobs.py"
RELEASE = "the release"
RELEASE_MARK = 0.95
"""The pass mark beside the release, in the cloud profile. It allows for noise."""
HANDLERS = "our plain handlers"
"""The handlers without `@job`, which parse no payload. Earlier releases run only these, and are compared with them."""
NUMBERS = "generate_series(1, %(messages)s)"


class Table(NamedTuple):
    """The statements that fill a product's queue, and that find an unfinished job."""

    insert: str
    unfinished: str
    name: str


OUTBOX = Table(
    f"insert into relay.outbox (kind, payload) select 'main', %(payload)s::json from {NUMBERS}",
    "select from relay.outbox where sink = 'main' and run_at is null order by shard desc, id desc limit 1",
    "relay.outbox",
)
PGQUEUER = Table(
    "insert into pgqueuer (priority, status, entrypoint, payload)"
    f" select 0, 'queued', 'main', convert_to(%(payload)s, 'UTF8') from {NUMBERS}",
    "select from pgqueuer order by id desc limit 1",
    "pgqueuer",
)
GRAPHILE = Table(
    "select count(*) from graphile_worker.add_jobs(array(select"
    f" ('main', %(payload)s::json, null, null, null, null, null, null)::graphile_worker.job_spec from {NUMBERS}))",
    "select from graphile_worker._private_jobs order by id desc limit 1",
    "graphile_worker._private_jobs",
)


class Row(NamedTuple):
    """One kind of work."""

    name: str
    messages: int
    sink: dict
    bare_loop: list | None = None
    at_least: float | None = None
    """The pass mark, relative to PgQueuer."""
    limit: int | None = None
    """The most messages a second that the concurrency allows."""


def main():
    parser = arguments("calls")
    add_option(parser)
    add_release_option(parser)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", help="a pattern for the names of rows")
    parser.add_argument("--beside", default="", help="a pattern for the names of the other contestants")
    asked = parser.parse_args()
    profile, report = asked.profile, Report("calls", check=asked.check)
    payload = json.dumps({"text": secrets.token_hex((max(300, profile.payload_bytes) - 12) // 2)})
    with ExitStack() as stack:
        postgres, sqs = stack.enter_context(server(profile)), stack.enter_context(run_stub())
        nginx = stack.enter_context(run_nginx("keepalive_requests 1000000; location / { return 204; }"))
        hook = stack.enter_context(profile.to_broker(f"http://{LOCALHOST}:{nginx}")) + "/hook"
        client = sqs.client | {"endpoint_url": stack.enter_context(profile.to_broker(sqs.url))}
        sns = {
            **KEYS,
            "endpoint_url": stack.enter_context(profile.to_broker(stack.enter_context(run_fast_receiver()).url)),
        }
        for row in [
            Row("empty plain functions, 16 at once", 20_000, local("plain", 16), at_least=2),
            Row("empty async functions, 1,000 at once", 30_000, local("empty", 1000), at_least=2),
            Row("plain functions of 1 ms, 16 at once", 12_000, local("working", 16)),
            Row("async functions of 100 ms, 1,000 at once", 40_000, local("waiting", 1000), limit=10_000),
            Row("webhooks to nginx, 16 at once", 15_000, {"type": "http", "url": hook}, ["aiohttp", hook]),
            Row("SQS", 15_000, {"type": "sqs", "queue": "jobs", "client": client}, ["boto3", json.dumps(client)]),
            Row("SNS", 6000, {"type": "sns", "topic": TOPIC, "size_limit": "256KiB", "client": sns}),
        ]:
            if re.search(asked.only, row.name):
                messages = row.messages if profile is LOCAL else row.messages // 4
                compare(report, asked, postgres, row._replace(messages=messages), payload, sqs)
    report.finish()


def local(handler, concurrency):
    return {"type": "local", "handlers": {"*": f"quick_jobs:{handler}"}, "concurrency": concurrency}


def compare(report, asked, postgres, row, payload, sqs):
    profile, sinks, threads, ours = asked.profile, {"main": row.sink}, [], {}
    others = {RELEASE: partial(in_release, postgres, sinks, profile, asked.release)}
    if row.bare_loop:
        others["the bare loop"] = partial(in_bare_loop, row.bare_loop)
    elif row.sink["type"] == "local":
        job = [row.sink["handlers"]["*"].partition(":")[2], str(row.sink["concurrency"])]
        ours[HANDLERS] = partial(in_release, postgres, sinks, profile, None)
        sinks = {"main": row.sink | {"handlers": {"*": f"decorated_jobs:{job[0]}"}}}
        others["PgQueuer"] = partial(
            in_library, postgres, profile, PGQUEUER, lambda: [sys.executable, JOBS, "pgqueuer", *job]
        )
        others["Graphile Worker"] = partial(
            in_library,
            postgres,
            profile,
            GRAPHILE,
            lambda: [conda_program("node", "nodejs", NODE), JOBS.with_suffix(".cjs"), *job],
        )
    with ExitStack() as stack:
        url = stack.enter_context(deployed(postgres, sinks, profile))
        pid = sql(url, "select split_part(worker, ':', 2) from relay.relays")[0][0]
        drains = {
            "ours": partial(drain, url, OUTBOX, lambda: threads.append(len(list(Path(f"/proc/{pid}/task").iterdir()))))
        }
        chosen = ours | {name: one for name, one in others.items() if re.search(asked.beside, name)}
        drains |= {name: stack.enter_context(one()) for name, one in chosen.items()}
        rates = {name: [] for name in drains}
        for number in range(asked.rounds + 1):
            for name in list(drains)[:: (-1) ** number]:
                # The first round warms up.
                rates[name].append(drains[name](payload, row.messages if number else row.messages // 10))
                for kept in (sqs.calls, sqs.sent, sqs.taken):
                    kept.clear()
    report_row(report, row, profile, {name: found[1:] for name, found in rates.items()}, max(threads))


def report_row(report, row, profile, rates, threads):
    title, ours, is_local = f"{profile.name}, {row.name}", rates.pop("ours"), profile is LOCAL
    least = 0.85 * row.limit if row.limit and is_local else None
    report.add(title, statistics.median(ours), "messages a second", at_least=least)
    report.add(f"{title}: threads", threads, "threads", at_most=29 if row.limit else None)
    for name, theirs in rates.items():
        same_work = rates.get(HANDLERS, ours) if name == RELEASE else ours
        ratios = sorted(one / other for one, other in zip(same_work, theirs, strict=True))
        least = ({"PgQueuer": row.at_least} if is_local else {RELEASE: RELEASE_MARK}).get(name)
        versus = f"{statistics.median(theirs):.0f} a second; {ratios[0]:.2f} to {ratios[-1]:.2f}"
        report.add(f"{title}: to {name}", statistics.median(ratios), "times", versus=versus, at_least=least)


@contextmanager
def in_release(postgres, sinks, profile, schema):
    with deployed(postgres, sinks, profile, TREE if schema is None else install(schema)) as url:
        yield partial(drain, url, OUTBOX, lambda: None)


@contextmanager
def in_library(postgres, profile, table, argv):
    listens = "select from pg_stat_activity where datname = current_database() and query ~* '^listen'"
    with new_database(postgres) as url, profile.to_database(url) as far:
        environment = {"DATABASE_URL": far, "NO_LOG_SUCCESS": "1"}
        if table is GRAPHILE:
            environment["NODE_PATH"] = str(npm_package("graphile-worker", "0.18.0"))
        exists = f"select from {table.name} limit 0"
        with run_server(
            argv(), ready=lambda: sql(url, exists) == [] and (table is PGQUEUER or sql(url, listens)), env=environment
        ):
            yield partial(drain, url, table, lambda: None)


@contextmanager
def in_bare_loop(loop):
    def rate(payload, messages):
        argv = [sys.executable, JOBS, *loop, payload, str(messages)]
        return messages / float(subprocess.run(argv, capture_output=True, check=True).stdout)

    yield rate


def drain(url, table, meanwhile, payload, messages):
    """Return the messages a second, from the commit of a backlog until none is left."""
    sql(url, f"vacuum analyze {table.name}")
    with psycopg.connect(url, autocommit=True, options="-c enable_seqscan=off -c enable_bitmapscan=off") as conn:
        conn.execute(table.insert, {"payload": payload, "messages": messages})
        started = time.perf_counter()
        wait_until(lambda: meanwhile() or not conn.execute(table.unfinished).rowcount, timeout=600, interval=0.02)
    return messages / (time.perf_counter() - started)


if __name__ == "__main__":
    main()
