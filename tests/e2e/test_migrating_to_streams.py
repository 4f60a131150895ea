"""The pages of the libraries that are not Ruby's, and a custom table, followed until their jobs have moved."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import psycopg
import pytest
import redis

from tests.harness.libraries.bullmq import BullMqSide
from tests.harness.libraries.graphile_worker import GraphileWorker13Side, GraphileWorkerSide
from tests.harness.libraries.oban import ObanSide
from tests.harness.libraries.pgboss import PgBossSide
from tests.harness.libraries.pgmq import DeletingPgmqSide
from tests.harness.libraries.pgqueuer import PgQueuerSide
from tests.harness.libraries.procrastinate import ProcrastinateSide
from tests.harness.libraries.river import RiverSide
from tests.harness.library_pages import follow, role
from tests.harness.outbox import Outbox
from tests.harness.redis_sinks import jobs
from tests.servers.base import wait_until

__all__ = ["role"]  # fixtures

CUSTOM_TABLE = """
    create table jobs (tenant_id integer, number bigint, primary key (tenant_id, number), payload jsonb not null,
                       available_at bigint not null, status text not null, attempts integer not null,
                       max_attempts integer not null default 5, finished_at timestamptz)
"""
CUSTOM_SETTINGS = {
    "library": "table",
    "table": "jobs",
    "sink": "jobs",
    "id": ["tenant_id", "number"],
    "kind": {"sql": "payload ->> 'task'"},
    "body": {"sql": "jsonb_build_array(tenant_id) || (payload -> 'arguments')"},
    "run_at": {"sql": "to_timestamp(available_at)"},
    "attempts": "attempts",
    "max_attempts": "max_attempts",
    "state": "status",
    "waiting": ["new", "retry"],
    "running": ["running"],
    "where": "attempts < max_attempts",
    "done": {"status": "done", "finished_at": "now()"},
}


class UnprefixedPgQueuerSide(PgQueuerSide):
    prefix = ""


TABLES: dict[str, Any] = {
    "procrastinate": ProcrastinateSide,
    "pgqueuer": UnprefixedPgQueuerSide,
    "graphile_worker": GraphileWorkerSide,
    "pgboss": PgBossSide,
    "bullmq": BullMqSide,
    "river": RiverSide,
    "oban": ObanSide,
    "pgmq": DeletingPgmqSide,
}


@pytest.mark.parametrize("library", TABLES)
@pytest.mark.one_case
def test_page_can_be_followed(
    library: str, outbox: Outbox, role: str, redis_url: str, redis_client: redis.Redis, tmp_path: Path
) -> None:
    tables = TABLES[library]()
    tables.create(outbox.url)
    with psycopg.connect(outbox.url, autocommit=True) as conn:
        tables.add(conn, 30)
        tables.add(conn, 5, attempts=2)
        tables.add(conn, 5, due_in=3600)
    name = follow(library, outbox, tmp_path, redis_url)
    url = outbox.url.replace("postgres@", f"{role}@")
    counted = outbox.run_relay("adopt", "inventory", name, "--json", RELAY_DATABASE=json.dumps({"url": url}))
    assert counted.returncode == 0, counted.stderr
    rows = json.loads(counted.stdout)["counts"]
    assert [sum(row[state] for row in rows) for state in ("due", "scheduled", "retrying")] == [35, 5, 5]
    with outbox.relay(url=url):
        wait_until(lambda: redis_client.xlen(tables.kinds[0]) == 35)
        status = json.loads(outbox.run_relay("status", "--json").stdout)
        assert [one["adoptions"][name]["waits"] for one in status["relays"]] == [None]
    entries: Any = [fields for _, fields in redis_client.xrange(tables.kinds[0]) or ()]
    assert len({fields[b"header:native_id"] for fields in entries}) == 35
    assert outbox.count() == 0


def test_cutover_finds_the_tables_of_an_older_release(outbox: Outbox) -> None:
    tables = GraphileWorker13Side()
    tables.create(outbox.url)
    adopt = {"jobs": {"library": "graphile_worker", "sink": "main", "scheduled": "now"}}
    outbox.configure(adopt=adopt, cutover={"jobs": {}})
    with psycopg.connect(outbox.url, autocommit=True) as conn:
        tables.add(conn, 3, due_in=3600)
    for command in ("cutover start jobs", "cutover set jobs 100", "run --drain"):
        done = outbox.run_relay(*command.split())
        assert done.returncode == 0, done.stderr
    assert "3 jobs went back" in outbox.run_relay("cutover", "rollback", "jobs", "--yes").stdout
    assert outbox.sql("select count(*) from graphile_worker.jobs") == [(3,)]


def test_a_custom_table_moves_with_a_composite_id_and_expressions(
    outbox: Outbox, role: str, redis_url: str, redis_client: redis.Redis
) -> None:
    outbox.sql(CUSTOM_TABLE)
    outbox.sql("grant select, insert, update, delete on jobs to relay_worker")
    sinks = {"jobs": {"type": "sidekiq", "url": redis_url, "naming": "PascalCase"}}
    outbox.configure(sinks, adopt={"jobs": CUSTOM_SETTINGS}, cutover={"jobs": {"auto_start": True}})
    done = outbox.run_relay("cutover", "set", "jobs", "100")
    assert done.returncode == 0, done.stderr
    outbox.sql(
        "insert into jobs (tenant_id, number, payload, status, attempts, available_at)"
        " select n % 2, n / 2, jsonb_build_object('task', 'send_receipt', 'arguments', jsonb_build_array(n)),"
        " case when n % 10 = 0 then 'retry' when n % 10 = 1 then 'running' else 'new' end,"
        " case n % 10 when 3 then 5 when 9 then 1 else 0 end,"
        " floor(extract(epoch from now())) + case when n % 10 = 2 then 3600 else 0 end"
        " from generate_series(1, 100) n"
    )
    with outbox.relay(url=outbox.url.replace("postgres@", f"{role}@")):
        wait_until(lambda: len(jobs(redis_client)) == 70)
    found = sorted((job["args"], job["class"]) for job in jobs(redis_client))
    assert found == sorted(([n % 2, n], "SendReceipt") for n in range(1, 101) if n % 10 not in (1, 2, 3))
    assert outbox.sql("select status, count(*), count(finished_at) from jobs group by 1 order by 1") == [
        *(("done", 70, 70), ("new", 20, 0), ("running", 10, 0)),
    ]
