"""The maintenance thread: runs each periodic job at its own interval. A failing job does not stop the others."""

import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

from relay.basics.statements import statement
from relay.claims.outcomes import describe_own_error
from relay.database.connection import Database
from relay.errors import DatabaseUnavailable, RelayError
from relay.maintenance.claim_reaper import Reaper
from relay.maintenance.conversions import Conversions
from relay.maintenance.destinations import DestinationProbes
from relay.maintenance.expiry import Expiry
from relay.maintenance.floors import Floors
from relay.maintenance.history_retention import HistoryRetention
from relay.maintenance.holds import HoldRelease
from relay.maintenance.job import MaintenanceJob, Result
from relay.maintenance.ledger_retention import LedgerRetention
from relay.maintenance.next_due import NextDue
from relay.maintenance.promoter import Promoter
from relay.maintenance.replica_identity import ReplicaIdentity
from relay.maintenance.rerouting import Rerouting
from relay.maintenance.rewinds import RewindWatch
from relay.maintenance.sink_switches import SinkSwitches
from relay.maintenance.stalled_sessions import StalledSessions
from relay.maintenance.stuck_keys import StuckKeyRetries
from relay.maintenance.ticks import Ticks
from relay.maintenance.withdrawals import Withdrawals
from relay.process.context import Context
from relay.process.poll import Poll
from relay.process.registration import Registrar
from relay.process.supervisor import Supervisor
from relay.process.watches import Watches
from relay.runtime.log import log
from relay.runtime.outage_retries import Backoff
from relay.runtime.timers import Interval

MIN_WAIT_S, MAX_WAIT_S = 0.005, 1.0
"""The bounds of the pause between two rounds, in seconds."""
SLOW_RUN_S = 2.0
"""After a job has run for this many seconds, registration and supervision run again before the next job."""
MAX_FAILURE_WAIT_S = 10.0
"""The longest pause of a job that keeps failing, in seconds."""


class Supervision(MaintenanceJob):
    """Starts and stops workers as the configuration, the database and other relays demand."""

    name = "supervisor"
    interval_s = 2.0

    def __init__(self, database: Database, supervisor: Supervisor, registrar: Registrar, poll: Poll) -> None:
        super().__init__(database)
        self._poll = poll
        self._supervisor = supervisor
        self._registrar = registrar

    def run(self) -> Result:
        answer = self._poll.answer
        self._supervisor.reconcile(self._registrar.register, answer.sinks if answer else None)
        return Result()


@dataclass
class TimedJob:
    """A job with the timer of its next run, and its backoff while it fails."""

    job: MaintenanceJob
    timer: Interval = field(default_factory=lambda: Interval(0.0))
    backoff: Backoff = field(default_factory=lambda: Backoff(0.2, MAX_FAILURE_WAIT_S))
    outage: str | None = None
    """The error of the last run, if it was a transient database error, such as a time-out."""


class Maintenance:
    """Runs the periodic jobs of one process in rounds, on one connection."""

    def __init__(
        self,
        context: Context,
        database: Database,
        supervisor: Supervisor,
        registrar: Registrar,
        watches: Watches,
        more_jobs: Sequence[MaintenanceJob] = (),
    ) -> None:
        self._database = database
        self._shutdown = context.shutdown
        self._registrar = registrar
        self._wake = watches.wake_all
        floors = Floors(database)
        context.floors = lambda: floors.params
        self._poll = poll = Poll(database, context.relay_name, watches, floors)
        probes = DestinationProbes(
            database, lambda: {name: shared.destinations for name, shared in list(context.sinks.items())}
        )
        self._next_due = NextDue(
            database, probes, lambda: poll.answer.next_due if poll.answer else None, context.floors
        )
        jobs: Sequence[MaintenanceJob] = (
            poll,
            ReplicaIdentity(database),
            registrar,
            RewindWatch(
                database, context.relay_name, lambda: [state.last_settles for state in list(context.sinks.values())]
            ),
            LedgerRetention(database),
            # This job runs before the workers start, because a settle needs today's partition.
            HistoryRetention(database),
            Supervision(database, supervisor, registrar, poll),
            Conversions(database),
            SinkSwitches(database),
            HoldRelease(database),
            Expiry(database, context.metrics, supervisor.is_in_database, floors),
            Withdrawals(database),
            StalledSessions(
                database, lambda: {name: state.settings.lease for name, state in list(context.sinks.items())}
            ),
            Reaper(database, context.metrics, floors),
            Rerouting(database),
            self._next_due,
            Ticks(database, self._next_due),
            StuckKeyRetries(database, self._next_due),
            probes,
            Promoter(database, self._next_due),
            floors,
            *more_jobs,
        )
        self.jobs = {job.name: TimedJob(job) for job in jobs}
        self._min_wait_s = MIN_WAIT_S
        self.outage: str | None = None
        """The reason why the database was unreachable or too slow in the last round; None if it was not."""

    def run(self) -> None:
        """Run rounds until the shutdown, then deregister the relay."""
        backoff = Backoff(0.2, 5.0)
        while not self._shutdown.is_set():
            try:
                wait = self.run_round()
                backoff.reset()
                self.outage = next((timed_job.outage for timed_job in self.jobs.values() if timed_job.outage), None)
            except RelayError as error:
                self.outage = str(error) if isinstance(error, DatabaseUnavailable) else None
                if backoff.failures == 0:
                    log.warning("maintenance cannot reach the database", code="maintenance_failed", reason=str(error))
                wait = backoff.next()
            self._shutdown.wait(wait)
        self._registrar.deregister()
        self._database.close()

    def run_round(self) -> float:
        """Run each job that is due, and wake the workers if a job made messages due. Return the seconds until the next
        round.

        Raises:
            RelayError: the database cannot be reached.
        """
        results = []
        round_started_at = time.monotonic()
        self._poll.answer = None
        for timed_job in self.jobs.values():
            started_at = time.monotonic()
            results.append(self._run_if_due(timed_job))
            if time.monotonic() - started_at > SLOW_RUN_S:
                # A locked table can make many jobs time out in a row. Registration and supervision must not wait for
                # all of them.
                self._poll.answer = None
                results += [self._run_if_due(self.jobs[name]) for name in (Registrar.name, Supervision.name)]
        has_freed_messages = any(result.freed for result in results)
        if has_freed_messages:
            self._wake()
        next_due_s = self._next_due.seconds
        # Rows that stay overdue are locked, perhaps by a writer's long transaction. Back off to avoid a busy loop.
        is_stalled = not has_freed_messages and next_due_s is not None and next_due_s <= 0
        self._min_wait_s = min(2 * self._min_wait_s, MAX_WAIT_S) if is_stalled else MIN_WAIT_S
        if any(result.next_run_s == 0 for result in results):
            return MIN_WAIT_S
        # Measure the wait from the last poll, unless the next poll is overdue. Otherwise, rounds without a poll would
        # postpone the next poll.
        max_wait_s = MAX_WAIT_S * random.uniform(0.8, 1.0)
        if self._poll.polled_at < round_started_at:
            since_poll_s = time.monotonic() - self._poll.polled_at
            if since_poll_s < max_wait_s:
                max_wait_s -= since_poll_s
        return max_wait_s if next_due_s is None else min(max(next_due_s, self._min_wait_s), max_wait_s)

    def _run_if_due(self, timed_job: TimedJob) -> Result:
        if self._shutdown.is_set() or not timed_job.timer.is_due():
            return Result()
        job = timed_job.job
        started_at = time.monotonic()
        try:
            is_idle = self._poll.answer is not None and job.name in self._poll.answer.idle_jobs
            result = job.skip() if is_idle else job.run()
        except Exception as error:  # noqa: BLE001 - a bug in one job must not stop the others either
            took_s = time.monotonic() - started_at
            # Test the connection. If this query fails too, the database is down, and the exception ends the round.
            # Otherwise, each remaining job would wait for its own time-out.
            self._database.query(statement("database/database/backend_pid"))
            timed_job.outage = str(error) if isinstance(error, DatabaseUnavailable) else None
            if timed_job.backoff.failures == 0:
                job.log_failure(describe_own_error(error))
            # A job that has timed out pauses for about as long as it ran, so that the other jobs get time on this
            # thread.
            timed_job.timer.restart(max(timed_job.backoff.next(), min(took_s, MAX_FAILURE_WAIT_S)))
            return Result()
        timed_job.backoff.reset()
        timed_job.outage = None
        interval_s = job.interval_after(time.monotonic() - started_at)
        timed_job.timer.restart(interval_s if result.next_run_s is None else result.next_run_s)
        return result
