"""Libraries whose programs do not run here, and a table of one's own: the tables and workers of the contract tests."""

from __future__ import annotations

import json
import os
import sys
import time
from typing import Any

import psycopg

from tests.drill.journal import TICK, report
from tests.drill.natives import NATIVES
from tests.harness.libraries.good_job import GoodJobSide
from tests.harness.libraries.oban import PRUNE, STAGE, ObanSide
from tests.harness.libraries.pgmq import ArchivingPgmqSide
from tests.harness.libraries.que import QueSide
from tests.harness.libraries.queue_classic import QueueClassicSide
from tests.harness.libraries.solid_queue import SolidQueueSide
from tests.harness.libraries.table import PLAIN, PlainTableSide

POLL_S = 0.05
GID = "'gid://shop/Order/1'"


class KeyedTable(PlainTableSide):
    """Its workers keep order: they take only the first job of an account."""

    made = f"""{PLAIN}; alter table jobs add account text, add state text default 'new';
        create index on jobs (account, id); create index on jobs (account) where state = 'busy'
    """
    take = """
        update jobs set state = 'busy' where id = (
          select id from jobs j where state = 'new' and (run_at is null or run_at <= now())
             and not exists (select from jobs o where o.account = j.account and o.id < j.id offset 0)
           order by id limit 1 for update skip locked) returning id::text
    """


STAND_INS: dict[str, tuple[Any, str]] = {
    "que": (QueSide, f"args = replace(args::text, {GID}, %(name)s)::jsonb"),
    "queue_classic": (QueueClassicSide, f"args = replace(args::text, {GID}, %(name)s)::jsonb"),
    "good_job": (
        GoodJobSide,
        f"serialized_params = replace(serialized_params::text, {GID}, %(name)s)::jsonb",
    ),
    "solid_queue": (SolidQueueSide, f"arguments = replace(arguments, {GID}, %(name)s)"),
    "oban": (ObanSide, "args = jsonb_build_object('name', %(name)s::text)"),
    "pgmq": (ArchivingPgmqSide, "message = jsonb_build_object('name', %(name)s::text)"),
    "table": (KeyedTable, "payload = json_build_object('name', %(name)s::text), account = %(key)s"),
}
"""Each with how a job gets its name."""
NOT_DONE = {
    "good_job": "finished_at is null or locked_by_id is not null",
    "solid_queue": "finished_at is null and id in (select job_id from solid_queue_scheduled_executions)"
    " or id in (select job_id from solid_queue_ready_executions)"
    " or id in (select job_id from solid_queue_claimed_executions)",
    "oban": "state <> 'completed' or completed_at is null",
}
CLEAN_UP = {
    "good_job": """
        with old as (delete from good_jobs where finished_at is not null returning id)
        delete from good_job_executions where active_job_id in (table old)""",
    "solid_queue": "delete from solid_queue_jobs where finished_at is not null",
    "oban": f"{STAGE}; {PRUNE}",
    "pgmq": "delete from pgmq.a_work",
}
QUE_SCHEDULE = "'Que::Scheduler::SchedulerJob', 'scheduler'"
"""Class and queue of the job that is the schedule of que-scheduler."""


def main(library: str, command: str) -> None:
    url, table = os.environ["DATABASE_URL"], NATIVES[library].table
    side_class, naming = STAND_INS[library]
    side = side_class()
    (column,) = side.library.id_columns
    conn = psycopg.connect(url, autocommit=True)

    def value(text: str, *values: Any) -> Any:
        return conn.execute(text.encode(), values).fetchall()[0][0]

    def add(job: dict[str, Any]) -> None:
        with conn.transaction():
            (job["id"],) = side.add(conn, due_in=job["at"] and job["at"] - time.time() + 0.1)
            conn.execute(f"update {table} set {naming} where {column} = %(id)s".encode(), job)

    if command == "add":
        if not value("select to_regclass(%s)", table):
            side.create(url)
        for job in json.load(sys.stdin):
            add(job)
    elif command == "schedule":
        has_schedule = f"select exists (select from que_jobs where (job_class, queue) = ({QUE_SCHEDULE}))"
        if library == "que" and not value("select to_regclass('scheduled')"):
            conn.execute(f"create table scheduled (); insert into que_jobs (job_class, queue) values ({QUE_SCHEDULE})")
        while library != "que" or value(has_schedule):
            add({"name": TICK, "key": None, "at": None})
            conn.execute(CLEAN_UP.get(library, "select").encode())
            time.sleep(0.5)
    elif command == "read":
        print(value(f"select count(*) from {table} where {NOT_DONE.get(library, 'true')}"))
    while command == "work":
        if (native_id := side.claim(conn)) is None:
            time.sleep(POLL_S)
            continue
        # Asking for the name is no part of what a job costs.
        name = f"select {NATIVES[library].name} from {table} j where {column} = %s"
        report(native_id if os.environ["WORKER"] == "benchmark" else value(name, native_id) or TICK)
        side.complete(conn, native_id)


if __name__ == "__main__":
    main(*sys.argv[1:])
