"""A native worker of `tests/drill/` and a real relay: with a backlog, and with steady traffic.

The time of a native claim is the one that the server logs for its statement, so it is the same for every language. The
worker and its sessions have one core, the relay and its sessions another: else claims would mostly wait for a core. For
the same reason the worker's sessions run before the worker, which in production has a machine of its own.
"""

from __future__ import annotations

import math
import os
import re
import tempfile
import time
import warnings
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from benchmarks.adopt.producer import RATE, Producer
from benchmarks.stage import cpu_of
from tests.drill.application import Application
from tests.drill.journal import Journal
from tests.drill.natives import NATIVES
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import Server, wait_until
from tests.servers.postgres import new_database

CORES = os.sched_getaffinity(0)
STEADY_JOBS = 1000
"""Without a relay, and again with one."""
CLAIMS = {
    "delayed_job": "for update",
    "procrastinate": "procrastinate_fetch_job",
    "celery": "for update",
    "bullmq": "move_to_active|move_to_completed_fetch",
    "river": "JobGetAvailable",
    "que": "order by priority",
    "good_job": "order by priority",
    "solid_queue": "insert into solid_queue_claimed",
}
"""What is in the statement of a claim, where it is not "skip locked"."""
LOGGED = re.compile(r"duration: ([\d.]+) ms  (?:execute|statement)(.*(?:\n\t.*)*)")


class Load(NamedTuple):
    """Native claims without and with a relay, in milliseconds; and what the relay did meanwhile."""

    alone: list[float]
    beside: list[float]
    moved: int
    seconds: float
    cpu: float = 0.0
    """Seconds of server CPU for a job that moved."""


@contextmanager
def adopted(url: str, library: str, **keys: Any) -> Iterator[Outbox]:
    """With a sink that costs nothing."""
    with tempfile.TemporaryDirectory() as name:
        outbox = Outbox(url, Path(name), ScriptedBroker(Path(name)))
        outbox.configure(
            {"main": {"type": "memory", "keep": False, "batch_messages": 500, "lease": "30s"}},
            adopt={"jobs": {"library": library, "sink": "main", **NATIVES[library].keys, **keys}},
            cutover={"jobs": {}},
            database={"timeout": "30s"},
        )
        yield outbox


class Trial:
    """Each measurement has its own copy of the application's database."""

    def __init__(self, postgres: str, server: Server, application: Application, jobs: int, rate: int) -> None:
        self._postgres = postgres
        self._server = server
        self._application = application
        self._jobs = jobs
        self._rate = rate

    def native_cpu(self) -> float:
        """Seconds a job."""
        with self._copy(0) as outbox, self._worker(outbox, logged=False) as journal:
            before, first = _cpu(outbox, "usename = 'native'"), len(journal.ended)
            _run(journal, 500)
            after = _cpu(outbox, "usename = 'native'")
            return sum(used - before.get(pid, 0) for pid, used in after.items()) / (len(journal.ended) - first)

    def full_speed(self) -> Load:
        """A backlog, and no native worker."""
        with self._copy(100) as outbox, psycopg.connect(outbox.url, autocommit=True) as conn, outbox.relay():
            began, before = time.monotonic(), _moved(conn)
            wait_until(lambda: _moved(conn) > self._jobs / 3, timeout=600, interval=0.05)
            return Load([], [], _moved(conn) - before, time.monotonic() - began, _relay_cpu(outbox) / _moved(conn))

    def backlog(self, share: int) -> Load:
        """Neither side runs out of jobs."""
        alone: list[float] = []
        beside: list[float] = []
        moved, seconds, cpu = 0, 0.0, 0.0
        with (
            self._copy(share) as outbox,
            psycopg.connect(outbox.url, autocommit=True) as conn,
            self._worker(outbox, logged=True) as journal,
            self._on(max(CORES)),
        ):
            for times in [alone, beside, beside, alone] * 2:  # so the machine's noise meets both
                with outbox.relay() if times is beside else nullcontext():
                    before = _moved(conn)
                    with self._claims() as claims:
                        took = _turn(journal)
                    if times is beside:
                        moved, seconds, cpu = moved + _moved(conn) - before, seconds + took, cpu + _relay_cpu(outbox)
                times += claims
            assert _moved(conn) * 100 / share + len(journal.ended) < self._jobs, "too few --jobs"
            return Load(alone, beside, moved, seconds, cpu / _moved(conn))

    def steady(self, share: int) -> Load:
        """New jobs, and a worker that keeps up."""
        alone: list[float] = []
        beside: list[float] = []
        with self._copy(share) as outbox, psycopg.connect(outbox.url, autocommit=True) as conn:
            producer = Producer(conn, self._application.library)
            producer.write(100)
            with self._worker(outbox, logged=True) as journal, self._on(max(CORES)):
                journal.allow(math.inf)
                os.sched_setaffinity(conn.info.backend_pid, {max(CORES)})
                for times in [alone, beside, beside, alone]:
                    with outbox.relay() if times is beside else nullcontext(), self._claims() as claims:
                        producer.write(STEADY_JOBS // 2)
                        wait_until(lambda: _moved(conn) + len(journal.ended) >= producer.written, timeout=600)
                    times += claims
                    conn.execute("delete from relay.head_starts")  # or the next turn would begin with its rest
            return Load(alone, beside, _moved(conn), STEADY_JOBS / RATE)

    @contextmanager
    def _copy(self, share: int) -> Iterator[Outbox]:
        template = self._application.url.rpartition("/")[2]
        with (
            new_database(self._postgres, template) as url,
            adopted(url, self._application.library, shared_rate=self._rate) as outbox,
        ):
            for step in (("start", "jobs"), ("set", "jobs", str(share))) if share else ():
                outbox.run_relay("cutover", *step).check_returncode()
            yield outbox

    @contextmanager
    def _worker(self, outbox: Outbox, *, logged: bool) -> Iterator[Journal]:
        """One that has warmed up."""
        outbox.sql("drop role if exists native; create role native superuser login")
        outbox.sql(f"alter role native set log_min_duration_statement = {0 if logged else -1}")
        # A worker that waited for the disk would be slower than the relay, and never meet its locks.
        outbox.sql("alter role native set synchronous_commit = off")
        application = replace(self._application, url=outbox.url.replace("postgres@", "native@"))
        with self._on(min(CORES)), closing(Journal()) as journal, application.worker("benchmark", journal):
            _run(journal, 100)
            yield journal

    @contextmanager
    def _on(self, core: int) -> Iterator[None]:
        """Processes and sessions that begin meanwhile stay on this core."""
        for pid in (0, self._server.pid):
            os.sched_setaffinity(pid, {core})
        yield
        for pid in (0, self._server.pid):
            os.sched_setaffinity(pid, CORES)

    def _prefer_sessions(self) -> None:
        with psycopg.connect(self._postgres) as conn:
            for (pid,) in conn.execute("select pid from pg_stat_activity where usename = 'native'"):
                try:
                    with suppress(ProcessLookupError):
                        os.sched_setscheduler(pid, os.SCHED_FIFO, os.sched_param(1))
                except PermissionError:
                    warnings.warn("without CAP_SYS_NICE, a p99 includes the wait for a core", stacklevel=1)

    @contextmanager
    def _claims(self) -> Iterator[list[float]]:
        claim = re.compile(CLAIMS.get(self._application.library, "skip locked"), re.IGNORECASE)
        times: list[float] = []
        self._prefer_sessions()
        with self._server.log.open(errors="replace") as log:
            log.seek(0, 2)
            yield times
            times += [float(ms) for ms, text in LOGGED.findall(log.read()) if claim.search(text)]


def _run(journal: Journal, jobs: int) -> None:
    goal = len(journal.ended) + jobs
    journal.allow(goal)
    wait_until(lambda: len(journal.ended) >= goal, timeout=600)


def _turn(journal: Journal) -> float:
    """The worker runs 1,000 jobs, for two to four seconds; returns the seconds."""
    began, goal = time.monotonic(), len(journal.ended) + 1000
    journal.allow(math.inf)
    wait_until(lambda: time.monotonic() - began > (2 if len(journal.ended) >= goal else 4), interval=0.05)
    journal.allow(0)
    return time.monotonic() - began


def _relay_cpu(outbox: Outbox) -> float:
    return sum(_cpu(outbox, "application_name like 'outbox-relay adopt%'").values())


def _moved(conn: psycopg.Connection[Any]) -> int:
    ((moved,),) = conn.execute("select sum(cardinality(ids)) from relay.moves")
    return moved or 0


def _cpu(outbox: Outbox, which: str) -> dict[int, float]:
    pids = outbox.sql(f"select pid from pg_stat_activity where datname = current_database() and {which}")
    return {pid: cpu_of(pid) for (pid,) in pids}
