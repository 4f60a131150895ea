"""Every page of the dashboard, with five million messages waiting, a million dead, and every core busy.

A relay runs and stores the figures. One session for each core computes without a pause. A page must appear within a
second. A search shows its first step in that time; the time of all its steps is reported too.
"""

from __future__ import annotations

import os
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import psycopg

from benchmarks.report import Report, arguments
from relay.dashboard.app import PAGES
from tests.harness.command import SINKS
from tests.harness.dashboard import PASSWORD, USERS, Client, Stage, links, next_page
from tests.harness.large import KEY, large_stage
from tests.servers.base import free_port, port_open, run_server, wait_until
from tests.servers.postgres import DEFAULT_VERSION

BUSY = b"do $$ begin loop end loop; end $$"
FILTERED = (
    "/?hours=24",
    "/sinks/orders",
    f"/search?q={KEY}",
    "/search?q=tenant=7",
    "/messages?sink=orders&kind=none",
    "/messages?sink=emails&state=retrying",
    "/messages?sink=orders&state=later",
    "/messages?sink=orders&state=keys",
    "/messages?sink=orders&state=held",
    "/dead?sink=orders&kind=Send3",
    "/dead?error=none",
)


def main() -> None:
    parser = arguments("dashboard")
    parser.add_argument("--messages", type=int, default=5_000_000)
    parser.add_argument("--requests", type=int, default=20, help="for each page")
    options = parser.parse_args()
    report = Report("dashboard", check=options.check)
    report.versions["postgresql"] = str(DEFAULT_VERSION)
    with large_stage(options.messages) as stage:
        measure_all(report, stage, options.requests)
    report.finish()


@contextmanager
def running(stage: Stage) -> Iterator[Client]:
    """A relay and a dashboard, each a process; gives an operator who is signed in."""
    port = free_port()
    (stage.folder / "relay.toml").write_text(SINKS + USERS)
    env = {
        "RELAY_DATABASE_URL": stage.url,
        "RELAY_DASHBOARD_ADDRESS": f"127.0.0.1:{port}",
        "RELAY_DASHBOARD_URL": stage.url_of("viewer"),
        "RELAY_DASHBOARD_OPERATOR_URL": stage.url_of("operator"),
    }
    relay = [sys.executable, "-m", "relay"]
    with (
        run_server([*relay, "run"], ready=lambda: stage.count("figures"), env=env, cwd=stage.folder),
        run_server([*relay, "dashboard"], ready=lambda: port_open(port), env=env, cwd=stage.folder),
    ):
        client = Client(f"http://127.0.0.1:{port}")
        client.post("/login", name="olga", password=PASSWORD)
        yield client


@contextmanager
def busy(stage: Stage) -> Iterator[None]:
    with ExitStack() as stack:
        for _ in range(os.cpu_count() or 1):
            conn = stack.enter_context(closing(psycopg.connect(stage.url, autocommit=True)))
            conn.pgconn.send_query(BUSY)
            stack.callback(stage.sql, "select pg_terminate_backend(%s)", conn.info.backend_pid)
        computing = "select pid from pg_stat_activity where query like 'do $$ begin loop%' and state = 'active'"
        wait_until(lambda: len(stage.sql(computing)) == (os.cpu_count() or 1))
        yield


def measure_all(report: Report, stage: Stage, requests: int) -> None:
    with running(stage) as client, busy(stage):
        details = [links(client.page(path), f"{path}/")[0] for path in ("/messages", "/dead")]
        for path in [*(path for path in PAGES if "{" not in path), *FILTERED, *details, client.count("discard")]:
            times = [milliseconds(partial(client.page, path)) for _ in range(requests)]
            name, median = re.sub(r"/\d+.*", "/ID", path), f"median {statistics.median(times):.0f} ms"
            report.add(f"{name}: page, p95", p95(times), "ms", versus=median, at_most=1000)
        for text in (KEY, "tenant=7"):
            report.add(f"search for {text}: all steps", milliseconds(partial(search, client, text)) / 1000, "s")


def search(client: Client, text: str) -> None:
    path: str | None = f"/search?q={text}"
    while path:
        path = next_page(client.page(path))


def milliseconds(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return (time.perf_counter() - started) * 1000


def p95(values: list[float]) -> float:
    return statistics.quantiles(values, n=20, method="inclusive")[-1]


if __name__ == "__main__":
    main()
