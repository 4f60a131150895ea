"""Libraries whose programs do not run here, and a table of one's own: the tables and workers of the contract tests."""

from __future__ import annotations

import itertools
import json
import os
import sys
import time
from typing import Any

import psycopg

from tests.drill.journal import TICK, TIMED_TICK, report
from tests.drill.natives import FAILING, NATIVES
from tests.harness.libraries.good_job import GoodJobSide
from tests.harness.libraries.oban import PRUNE, STAGE, ObanSide
from tests.harness.libraries.pgmq import ArchivingPgmqSide
from tests.harness.libraries.que import QueSide
from tests.harness.libraries.queue_classic import QueueClassicSide
from tests.harness.libraries.solid_queue import SolidQueueSide
from tests.harness.libraries.table import PLAIN, PlainTableSide

POLL_S = 0.05
TICK_S = 0.5
RETRY_WAIT_S = 0.5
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
    "oban_elixir": (ObanSide, "args = jsonb_build_object('name', %(name)s::text)"),
    "pgmq": (ArchivingPgmqSide, "message = jsonb_build_object('name', %(name)s::text)"),
    "table": (KeyedTable, "payload = json_build_object('name', %(name)s::text), account = %(key)s"),
}
"""Each with how a job gets its name."""
NOT_DONE = {
    "good_job": "finished_at is null or locked_by_id is not null",
    "solid_queue": "finished_at is null and id in (select job_id from solid_queue_scheduled_executions)"
    " or id in (select job_id from solid_queue_ready_executions)"
    " or id in (select job_id from solid_queue_claimed_executions)",
    "oban_elixir": "state <> 'completed' or completed_at is null",
}
CLEAN_UP = {
    "good_job": """
        with old as (delete from good_jobs where finished_at is not null and cron_key is null returning id)
        delete from good_job_executions where active_job_id in (table old)""",
    "solid_queue": """
        delete from solid_queue_jobs
         where finished_at is not null and id not in (select job_id from solid_queue_recurring_executions)""",
    "oban_elixir": f"{STAGE}; {PRUNE}",
    "pgmq": "delete from pgmq.a_work",
}
"""Finished jobs go at once, except the rows that refuse a late scheduler's duplicate, which really stay for days."""
QUE_SCHEDULE = "'Que::Scheduler::SchedulerJob', 'scheduler'"
"""Class and queue of the job that is the schedule of que-scheduler."""


class Program:
    """The commands of one library's application."""

    def __init__(self, library: str) -> None:
        self.library, self.native = library, NATIVES[library]
        side_class, self.naming = STAND_INS[library]
        self.side = side_class()
        (self.id_column,) = self.side.library.id_columns
        self.url = os.environ["DATABASE_URL"]
        self.conn = psycopg.connect(self.url, autocommit=True)

    def add(self) -> None:
        if not self._value("select to_regclass(%s)", self.native.table):
            self.side.create(self.url)
        for job in json.load(sys.stdin):
            self._enqueue(**job)

    def work(self) -> None:
        while True:
            if (native_id := self.side.claim(self.conn)) is None:
                self.conn.execute("select nextval('idle_polls')")
                time.sleep(POLL_S)
                continue
            self._run(native_id)
            if self.native.cleans_after_jobs:
                self.clean()

    def schedule(self) -> None:
        if self.native.schedulers > 1:
            self._schedule_beside_others(late_s=float(os.environ["LATE_S"]))
        has_schedule = f"select exists (select from que_jobs where (job_class, queue) = ({QUE_SCHEDULE}))"
        if self.library == "que" and not self._value("select to_regclass('scheduled')"):
            self.conn.execute(
                f"create table scheduled (); insert into que_jobs (job_class, queue) values ({QUE_SCHEDULE})"
            )
        while self.library != "que" or self._value(has_schedule):
            self._enqueue(TICK)
            self.clean()
            time.sleep(TICK_S)

    def clean(self) -> None:
        self.conn.execute(CLEAN_UP.get(self.library, "select").encode())

    def read(self) -> None:
        print(self._value(f"select count(*) from {self.native.table} where {NOT_DONE.get(self.library, 'true')}"))

    def _schedule_beside_others(self, late_s: float) -> None:
        """It never returns."""
        for number in itertools.count(int((time.time() - late_s) / TICK_S)):
            name, at = f"{TICK}-{number}", number * TICK_S
            time.sleep(max(0, at + late_s - time.time()))
            try:
                with self.conn.transaction():
                    self.side.mark_recurring(self.conn, self._enqueue(name), at)
                    self.conn.execute("insert into ticks values (%s, false)", [name])
            except psycopg.errors.UniqueViolation:
                self.conn.execute("insert into ticks values (%s, true)", [name])
            if not self.native.cleans_after_jobs and not late_s:
                self.clean()

    def _enqueue(self, name: str, key: str | None = None, at: int | None = None) -> str:
        naming = f"update {self.native.table} set {self.naming} where {self.id_column} = %(id)s"
        with self.conn.transaction():
            (native_id,) = self.side.add(self.conn, due_in=at and at - time.time() + 0.1)
            self.conn.execute(naming.encode(), {"name": name, "key": key, "id": native_id})
        return native_id

    def _run(self, native_id: str) -> None:
        names = f"{self.native.name}, substring(j::text from '{TIMED_TICK}'), '{TICK}'"
        query = f"select coalesce({names}) from {self.native.table} j where {self.id_column} = %s"
        name = self._value(query, native_id)
        may_fail = self.native.retry_on and name.endswith(FAILING) and not name.startswith(TICK)
        if may_fail and not (data := json.loads(self.side.data(self.conn, native_id)))["executions"]:
            self.conn.execute("insert into failed_runs values (%s, %s)", [name, data["job_id"]])
            self.side.retry(self.conn, native_id, RETRY_WAIT_S)
        else:
            report(name)
            self.side.complete(self.conn, native_id)

    def _value(self, text: str, *values: Any) -> Any:
        return self.conn.execute(text.encode(), values).fetchall()[0][0]


if __name__ == "__main__":
    getattr(Program(sys.argv[1]), sys.argv[2])()
