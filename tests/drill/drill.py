"""The means of a drill: processes of both sides, their faults, and what each side did."""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from io import StringIO
from typing import Any, NamedTuple
from unittest.mock import patch

import psycopg
from psycopg.conninfo import make_conninfo

from relay.basics.statements import statement
from tests.drill.application import SCHEDULER, Application, Job
from tests.drill.journal import Journal
from tests.drill.natives import NAME, NATIVES
from tests.harness.cli import call
from tests.harness.outbox import Outbox
from tests.servers.base import Server, wait_until
from tests.servers.postgres import PostgresCluster
from tests.servers.proxy import FaultProxy

WATCH = f"""
create table moves (nth serial, name text, attempts integer, payload text, at timestamptz default clock_timestamp());
create table failed_runs (name text, job_id text);
create table ticks (name text, is_refused boolean);
create sequence idle_polls;
create table trap as select null::integer as nth;
create function note_move() returns trigger language plpgsql security definer as $$
declare
  this integer;
begin
  insert into public.moves (name, attempts, payload)
  values (substring(new.payload::text from '{NAME}'), new.attempts, new.payload::text)
  returning nth into this;
  perform pg_sleep(0.004) from public.trap where nth is not null;
  while this >= (select nth from public.trap) loop
    perform pg_sleep(0.01);
  end loop;
  return null;
end $$;
create trigger note_move after insert on relay.outbox for each row execute function note_move()
"""
"""Notes each job that moves; a tick has no name. From the job that `trap` names on, relays stay in the middle of their
transaction. Before it they are about as slow as native workers, so that both reach for the same jobs.

Simulated libraries note their `failed_runs`, their schedulers' `ticks`, and their workers' `idle_polls`."""
TRAPPED = """
select application_name from pg_stat_activity
 where datname = current_database() and wait_event = 'PgSleep' and (select last_value from moves_nth_seq) >= %s
"""
ROLE = "drill_relay"
CREATE_ROLE = f"""
do $$ begin create role {ROLE} login in role relay_worker; exception when duplicate_object then null; end $$
"""


class Broker(NamedTuple):
    sink: Mapping[str, Any]
    proxy: FaultProxy
    arrived: Callable[[], list[str]]
    """Names of the jobs, those of a key in their order."""
    exactly_once: bool = True
    ticks: Callable[[], list[str]] = list
    """Names of the recurring job's runs, if they have their time."""


class Postgres:
    def __init__(self, cluster: PostgresCluster) -> None:
        self.cluster = cluster
        self._running = ExitStack()
        self.restart()

    def restart(self) -> None:
        self.close()
        self._running.enter_context(self.cluster.run())

    def close(self) -> None:
        self._running.close()


class Drill:
    """Everything that it starts ends with `stack`. `patience`: seconds that one wait may take."""

    def __init__(self, stack: ExitStack, outbox: Outbox, application: Application, patience: float) -> None:
        self.outbox = outbox
        self.application = application
        self.native = NATIVES[application.library]
        self.journal = stack.enter_context(closing(Journal()))
        self.jobs: dict[str, Job] = {}
        self.retrying: set[str] = set()
        self.interrupted: set[str] = set()
        """Jobs that a native worker held when it was killed or lost the database: every library runs them again."""
        self.workers: dict[str, Server] = {}
        self.schedulers: dict[str, Server] = {}
        self._relays: dict[str, Server] = {}
        self._stack = stack
        self._patience = patience
        self._began = time.monotonic()
        outbox.sql(WATCH)

    def enqueue(self, count: int, *others: Job) -> None:
        """Of ten jobs, two are scheduled and one is retrying; where there are keys, that one and two more have one."""
        jobs, now = [], int(time.time())
        for number in range(len(self.jobs), len(self.jobs) + count):
            key = f"key-{number // 100}-{number % 7}" if self.native.ordered and number % 10 in (1, 2, 3) else None
            at = now + 2 + number // 5 % min(count // 50, 20) if number % 5 == 0 else None
            jobs.append(Job(f"job-{number:06}", key, at))
        retrying = [job.name for job in jobs if job.name.endswith("3")]
        native = self.native
        with self.holding_relays():  # No relay takes a job before it has its attempts.
            self.application.add([*jobs, *others])
            self.outbox.sql(f"update {native.table} j set {native.retrying} where {native.name} = any (%s)", retrying)
        if native.prepare and not self.jobs:
            self.outbox.sql(native.prepare)
        self.retrying.update(retrying)
        self.jobs.update((job.name, job) for job in jobs)

    @contextmanager
    def holding_relays(self) -> Iterator[None]:
        """No relay takes a job meanwhile, as while a share changes."""
        with psycopg.connect(self.outbox.url) as conn:
            conn.execute(statement("adopt/cutover/steps/lock"), {"adoption": "jobs"})
            conn.execute("set idle_in_transaction_session_timeout = 0")
            yield

    def grant(self) -> None:
        """Give the role of relays and commands what `relay adopt plan` prints, and nothing else."""
        self.outbox.sql(CREATE_ROLE)
        if self.application.library == "table":  # It has no plan: these are the grants of its guide.
            self.outbox.sql("grant select, insert, update, delete on jobs to relay_worker")
            return
        (plan,) = json.loads(self.command("adopt", "plan", self.application.adapter, "--json", owner=True))["plans"]
        self.outbox.sql("".join(plan["grants"]))

    def command(self, *arguments: str, owner: bool = False) -> str:
        """What `relay` prints; it must succeed. It runs in this process, which saves a third of a small drill."""
        url = self.outbox.url if owner else make_conninfo(self.outbox.url, user=ROLE)
        environment = {**self.outbox.environment, "RELAY_DATABASE": json.dumps({"url": url, "timeout": "5s"})}
        with patch.dict(os.environ, environment), redirect_stdout(StringIO()) as output:
            code = call(*arguments)
        assert code == 0, output.getvalue()
        self._say(" ".join(["relay", *arguments]))
        return output.getvalue()

    def cutover(self, step: str, *arguments: str) -> str:
        # Only the table's owner may create the trigger of a head start.
        return self.command("cutover", step, "jobs", *arguments, owner=step == "set")

    def wait(self, what: str, true: Callable[[], object]) -> None:
        try:
            wait_until(true, timeout=self._patience, interval=0.1, what=what)
        except TimeoutError:
            for name, server in {**self.workers, **self._relays, **self.schedulers}.items():
                print(f"{name} said:", server.tail(), sep="\n")
            raise
        self._say(what)

    def start_relay(self, name: str) -> None:
        url = make_conninfo(self.outbox.url, user=ROLE, application_name=f"outbox-relay {name}")
        server = self._stack.enter_context(self.outbox.relay(wait=False, url=url)).server
        self._relays[f"outbox-relay {name}"] = server

    def set_trap(self, nth: int | None) -> None:
        self.outbox.sql("update trap set nth = %s", nth)

    def trapped_relay(self, nth: int) -> Server:
        """Let relays go on to this job. One that is then in the middle of a move, and was not given before."""
        self.set_trap(nth)
        found: list[str] = []

        def trapped() -> list[str]:
            found.extend(name for (name,) in self.outbox.sql(TRAPPED, nth) if name in self._relays)
            return found

        self.wait("a relay in the middle of a move", trapped)
        return self._relays.pop(found[0])

    def start_worker(self, name: str) -> None:
        self.workers[name] = self._stack.enter_context(self.application.worker(name, self.journal))

    def start_schedulers(self) -> None:
        """In place of those that run. Each is a second behind the previous one, so it meets runs that have moved."""
        self.kill_schedulers()
        for number in range(self.native.schedulers):
            scheduler = self.application.scheduler(self.journal, late_s=number)
            self.schedulers[f"{SCHEDULER} {number}"] = self._stack.enter_context(scheduler)

    def kill_schedulers(self) -> None:
        while self.schedulers:
            self.schedulers.popitem()[1].kill()

    def ticks(self) -> int:
        """How often the recurring job has run or moved."""
        return len(self.journal.ticks) + self.outbox.sql("select count(*) from moves where name is null")[0][0]

    def run_natively(self, more: int) -> None:
        goal = len(self.journal.ended) + more
        self.journal.allow(goal)
        self.wait(f"{goal} jobs of native workers", lambda: len(self.journal.ended) >= goal)

    def kill_worker(self, name: str) -> None:
        self.journal.hold(name)
        self.assert_not_moved(name)
        self.workers.pop(name).kill()
        self.interrupted.update(self.journal.running(name))

    def assert_not_moved(self, worker: str) -> None:
        """No relay has taken what this worker runs now."""
        assert set(self.journal.running(worker)) & set(self.moved()) <= self.interrupted

    def restart(self, postgres: Postgres) -> None:
        for worker in self.workers:
            self.assert_not_moved(worker)
        postgres.restart()
        self.start_schedulers()
        for worker in self.workers:
            # A job that has ended may not have been acknowledged yet.
            last = [run.job for run in self.journal.begun if run.worker == worker][-self.application.at_once :]
            self.interrupted.update(last, self.journal.running(worker))

    def end_workers(self) -> None:
        """Kill them all, and let the time of their leases pass."""
        for name in list(self.workers):
            self.kill_worker(name)
        busy = f"""select from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()
                     and backend_type = 'client backend' and application_name !~ '^outbox-relay|sidekiq|{SCHEDULER}'"""
        self.wait("the end of their sessions", lambda: not self.outbox.sql(busy))
        self.interrupted.update(dict(self.journal.begun).values())  # the last one of each
        if self.native.rescue:
            with psycopg.connect(self.outbox.url) as conn:
                rescue = f"{self.native.rescue} returning {self.native.name}".encode()
                self.interrupted.update(name for (name,) in conn.execute(rescue, {"ended": self.journal.ended}))

    def moved(self) -> Counter[str]:
        """How often each job became a message that did not go back."""
        return Counter(name for (name,) in self.outbox.sql("select name from moves where name is not null"))

    def waiting(self) -> set[str]:
        """Jobs in the outbox."""
        names = self.outbox.sql(f"select substring(payload::text from '{NAME}') from relay.outbox")
        return {name for (name,) in names if name}

    def roll_back(self) -> set[str]:
        """The jobs that went back. The broker is away, so nothing leaves the outbox in another way."""
        before = self.waiting()
        told = json.loads(self.cutover("rollback", "--yes", "--json"))
        back = before - self.waiting()
        assert len(back) <= told["back"] <= len(back) + self.ticks()
        assert told["refused"] == {}
        self.outbox.sql("delete from moves where name = any (%s)", list(back))
        return back

    def all_taken(self) -> bool:
        return self.jobs.keys() <= {*self.moved(), *self.journal.ended}

    def _say(self, what: str) -> None:
        print(f"{time.monotonic() - self._began:6.1f} s  {what}")
