"""Every page of the dashboard, with five million messages waiting, a million dead, and every core busy.

A relay runs and stores the figures. One session for each core computes without a pause. Database time is what the
server logs for all statements of one request (`log_duration`), so it includes the waits for a core.
"""

from __future__ import annotations

import os
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import TextIO

import psycopg

from benchmarks.report import Report, arguments
from benchmarks.stage import cpu_of
from relay.dashboard.app import PAGES
from tests.command import SINKS
from tests.harness.dashboard import PASSWORD, USERS, Client, Stage, links, staged
from tests.servers.base import free_port, port_open, run_server, wait_until
from tests.servers.postgres import DEFAULT_VERSION, migrate, new_cluster, new_database

SERVER: dict[str, str | int] = {
    "shared_buffers": "512MB",
    "max_wal_size": "16GB",
    "wal_level": "minimal",
    "max_wal_senders": 0,
}
# In the transaction that empties the tables, rows need no WAL. Triggers are off, so sink and shard are given.
FILL = """
set local session_replication_role = replica;
truncate relay.outbox, relay.dead;
insert into relay.outbox (sink, shard, kind, key, payload, message_id, run_at, last_error)
select case when n % 2 = 0 then 'orders' else 'emails' end, case when n % 2 = 0 then n / 2 % 8 else 0 end,
       'order.created', n % 100000, '{{"id": 42, "total": 9.90, "currency": "EUR"}}',
       '00000000-0000-0000-0000-000000000000',
       case n % 20 when 0 then 'infinity' when 1 then now() + interval '1 day'
                   when 3 then now() + interval '1 hour' end,
       case when n % 20 = 3 then 'timed out' end
  from generate_series(1, {messages}) n;
insert into relay.dead (id, sink, shard, kind, key, payload, message_id, attempts, error, created_at)
select nextval('relay.outbox_id_seq'), case when n % 2 = 0 then 'orders' else 'emails' end, 0, 'Send' || n % 7, n,
       '{{"id": 42, "total": 9.90, "currency": "EUR"}}', '00000000-0000-0000-0000-000000000000', 20,
       'mailbox ' || n || ' is full', now()
  from generate_series(1, {messages} / 5) n;
insert into relay.stuck_keys (sink, key_hash, key, key_digest, upto, reason)
select 'orders', relay.hash_of(n::text, null), n, sha256(n::text::bytea), 0, 'its message is dead'
  from generate_series(0, 99999, 20) n;
insert into relay.audit (os_user, host, run, command, filter, changed)
select 'olga', 'web-1', gen_random_uuid(), 'relay dead requeue', '{{}}', 1 from generate_series(1, 100000);
insert into relay.figures_minutes
select date_trunc('minute', now()) - n * interval '1 minute', sink, n, n, n, n, n, n, n, n
  from generate_series(2, 1439) n, unnest(array['*', 'orders', 'emails']) sink;
update relay.sinks set paused_at = now(), paused_reason = 'the messages shall stay';
"""
BUSY = b"do $$ begin loop end loop; end $$"
FILTERED = (
    "/?hours=24",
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
    parser.add_argument("--requests", type=int, default=40, help="for each page")
    options = parser.parse_args()
    report = Report("dashboard", check=options.check)
    report.versions["postgresql"] = str(DEFAULT_VERSION)
    with ExitStack() as stack:
        cluster = stack.enter_context(new_cluster())
        server = stack.enter_context(cluster.run(**SERVER))
        url = stack.enter_context(new_database(cluster.url()))
        migrate(url)
        stage = stack.enter_context(staged(url, Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        with stage.conn.transaction():
            stage.sql(FILL.format(messages=options.messages))
        stage.sql("analyze")
        stage.sql(f"alter role viewer_{stage.conn.info.dbname} set log_duration = on")
        client = stack.enter_context(running(stage))
        stack.enter_context(busy(stage))
        log = stack.enter_context(server.log.open())
        details = [links(client.page(path), f"{path}/")[0] for path in ("/messages", "/dead")]
        for path in [*(path for path in PAGES if "{" not in path), *FILTERED, *details, client.count("discard")]:
            measure(report, stage, client, log, path, options.requests)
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


def measure(report: Report, stage: Stage, client: Client, log: TextIO, path: str, requests: int) -> None:
    client.page(path)
    pids = [pid for (pid,) in stage.sql("select pid from pg_stat_activity where application_name = 'relay dashboard'")]
    cpu, pages, databases = sum(map(cpu_of, pids)), [], []
    for _ in range(requests):
        log.read()
        started = time.perf_counter()
        client.page(path)
        pages.append((time.perf_counter() - started) * 1000)
        databases.append(sum(map(float, re.findall(r"duration: ([\d.]+) ms", log.read()))))
    cpu = (sum(map(cpu_of, pids)) - cpu) * 1000 / requests
    name = re.sub(r"/\d+.*", "/ID", path)
    report.add(f"{name}: page, p95", p95(pages), "ms", at_most=300)
    versus = f"median {statistics.median(databases):.1f} ms; CPU {cpu:.1f} ms"
    report.add(f"{name}: database, p95", p95(databases), "ms", versus=versus, at_most=20)


def p95(values: list[float]) -> float:
    return statistics.quantiles(values, n=20, method="inclusive")[-1]


if __name__ == "__main__":
    main()
