"""A native worker of `tests/drill/` and a real relay: with a backlog that moves at full speed, and with steady traffic.

The time of a native claim is the one that the server logs for its statement, so it is the same for every language. The
worker and its sessions have one core, the relay and its sessions another: else claims would mostly wait for a core.
"""

from __future__ import annotations

import math
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from statistics import median, quantiles
from typing import Any

import psycopg

from benchmarks.adopt.producer import Producer
from benchmarks.report import Report
from benchmarks.stage import cpu_of
from tests.drill.application import Application, Job, program_of
from tests.drill.journal import Journal
from tests.drill.natives import NATIVES
from tests.harness.outbox import Outbox
from tests.harness.scripted import ScriptedBroker
from tests.servers.base import Server, wait_until
from tests.servers.postgres import new_database

CORES = os.sched_getaffinity(0)
AT_ONCE = 10
"""Jobs of one claim in PgQueuer, pg-boss and River; the others claim one."""
TURNS = 8
"""Of steady traffic, without and with a relay: so the machine's noise meets both."""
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


@contextmanager
def adopted(url: str, library: str, batch: int = 200) -> Iterator[Outbox]:
    """With a sink that costs nothing."""
    with tempfile.TemporaryDirectory() as name:
        outbox = Outbox(url, Path(name), ScriptedBroker(Path(name)))
        outbox.configure(
            {"main": {"type": "memory", "keep": False, "batch_messages": 500, "lease": "30s"}},
            adopt={"jobs": {"library": library, "sink": "main", "batch_messages": batch, **NATIVES[library].keys}},
            database={"timeout": "30s"},
        )
        yield outbox


def measure(report: Report, postgres: str, server: Server, library: str, jobs: int, rounds: int, batch: int) -> None:
    with program_of(library) as program, new_database(postgres) as url:
        application = Application(library, url, program, AT_ONCE)
        application.add([Job(f"job-{number:06}") for number in range(jobs)])
        with psycopg.connect(url, autocommit=True) as conn:
            conn.execute("vacuum analyze")
        trial = Trial(postgres, server, application, jobs, batch)
        native = median(trial.native_cpu() for _ in range(rounds))
        report.add(f"{library}: native claim and completion, server CPU", native * 1e6, "µs/job")
        for what, cutover in (("moving", False), ("moving in a cut-over", True)):
            results = [trial.beside_a_relay(cutover=cutover) for _ in range(rounds)]
            cpu = median(cpu for cpu, _, _ in results)
            report.add(f"{library}: {what}, server CPU", cpu * 1e6, "µs/job")
            report.add(f"{library}: {what}, against native", cpu / native, "times", at_most=2)
            _compare(report, f"{library}: {what}", results)
        results = [trial.steady() for _ in range(rounds)]
        report.add(f"{library}: steady traffic, moved", 100 * median(part for part, _, _ in results), "%")
        _compare(report, f"{library}: steady traffic", results)


def _compare(report: Report, what: str, results: list[tuple[float, list[float], list[float]]]) -> None:
    alone = quantiles([ms for _, claims, _ in results for ms in claims], n=100, method="inclusive")[98]
    beside = quantiles([ms for _, _, claims in results for ms in claims], n=100, method="inclusive")[98]
    versus = f"{beside:.2f} ms, alone {alone:.2f} ms"
    report.add(f"{what}, p99 of native claims", beside / alone, "times", versus=versus, at_most=1.5)


class Trial:
    """Each measurement has its own copy of the application's database."""

    def __init__(self, postgres: str, server: Server, application: Application, jobs: int, batch: int) -> None:
        self._postgres = postgres
        self._server = server
        self._application = application
        self._jobs = jobs
        self._batch = batch

    def native_cpu(self) -> float:
        """Seconds a job."""
        with self._copy() as outbox, self._worker(outbox, logged=False) as journal:
            before, first = _cpu(outbox, "usename = 'native'"), len(journal.ended)
            _run(journal, 500)
            after = _cpu(outbox, "usename = 'native'")
            return sum(used - before.get(pid, 0) for pid, used in after.items()) / (len(journal.ended) - first)

    def beside_a_relay(self, *, cutover: bool) -> tuple[float, list[float], list[float]]:
        """Seconds of server CPU for a job that moves; milliseconds of native claims before the relay, and beside it."""
        with self._copy() as outbox, self._worker(outbox, logged=True) as journal:
            for step in (("start", "jobs"), ("set", "jobs", "100")) if cutover else ():
                outbox.run_relay("cutover", *step).check_returncode()
            with self._claims() as alone:
                _run(journal, 1000)
            with self._on(max(CORES)), psycopg.connect(outbox.url, autocommit=True) as conn, outbox.relay():
                with self._claims() as beside:
                    journal.allow(math.inf)
                    wait_until(lambda: _moved(conn) + len(journal.ended) > 0.9 * self._jobs, timeout=600, interval=0.05)
                (cpu,) = _cpu(outbox, "application_name like 'outbox-relay adopt%'").values()
                return cpu / _moved(conn), alone, beside

    def steady(self) -> tuple[float, list[float], list[float]]:
        """The part of the jobs that moved at a share of 50; milliseconds of native claims without and with a relay."""
        alone: list[float] = []
        beside: list[float] = []
        jobs = min(400, (self._jobs - 100) // TURNS)
        with self._copy() as outbox, psycopg.connect(outbox.url, autocommit=True) as conn:
            for step in (("start", "jobs"), ("set", "jobs", "50")):
                outbox.run_relay("cutover", *step).check_returncode()
            producer = Producer(conn, self._application.library)
            producer.write(100)
            with self._worker(outbox, logged=True) as journal, self._on(max(CORES)):
                journal.allow(math.inf)
                os.sched_setaffinity(conn.info.backend_pid, {max(CORES)})
                for times in [alone, beside, beside, alone] * (TURNS // 4):
                    with outbox.relay() if times is beside else nullcontext(), self._claims() as claims:
                        producer.write(jobs)
                        wait_until(lambda: _moved(conn) + len(journal.ended) >= producer.written, timeout=600)
                    times += claims
            return _moved(conn) / (jobs * TURNS / 2), alone, beside

    @contextmanager
    def _copy(self) -> Iterator[Outbox]:
        template = self._application.url.rpartition("/")[2]
        with (
            new_database(self._postgres, template) as url,
            adopted(url, self._application.library, self._batch) as outbox,
        ):
            yield outbox

    @contextmanager
    def _worker(self, outbox: Outbox, *, logged: bool) -> Iterator[Journal]:
        """One that has warmed up."""
        outbox.sql("drop role if exists native; create role native superuser login")
        outbox.sql(f"alter role native set log_min_duration_statement = {0 if logged else -1}")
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

    @contextmanager
    def _claims(self) -> Iterator[list[float]]:
        claim = re.compile(CLAIMS.get(self._application.library, "skip locked"), re.IGNORECASE)
        times: list[float] = []
        with self._server.log.open(errors="replace") as log:
            log.seek(0, 2)
            yield times
            times += [float(ms) for ms, text in LOGGED.findall(log.read()) if claim.search(text)]


def _run(journal: Journal, jobs: int) -> None:
    goal = len(journal.ended) + jobs
    journal.allow(goal)
    wait_until(lambda: len(journal.ended) >= goal, timeout=600)


def _moved(conn: psycopg.Connection[Any]) -> int:
    ((last,),) = conn.execute("select pg_sequence_last_value(pg_get_serial_sequence('relay.outbox', 'id'))")
    return last or 0


def _cpu(outbox: Outbox, which: str) -> dict[int, float]:
    pids = outbox.sql(f"select pid from pg_stat_activity where datname = current_database() and {which}")
    return {pid: cpu_of(pid) for (pid,) in pids}
