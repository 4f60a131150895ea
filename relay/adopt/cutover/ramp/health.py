"""A ramp's health checks: the relays, their backlog, the consumers, and `verify`."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

from relay.adopt.cutover.gates import sink_gates
from relay.adopt.cutover.ramp.consumers import WAIVER, Queues, failed_jobs, overdue_jobs
from relay.adopt.cutover.ramp.jobs import MovedJob, MovedJobs, ledger_name
from relay.adopt.cutover.ramp.local_jobs import runs_jobs, unfinished_jobs
from relay.adopt.cutover.ramp.own_check import run_commands
from relay.adopt.cutover.ramp.state import Check, Plan, Progress
from relay.adopt.cutover.verify import PROBLEMS, verify
from relay.basics.statements import statement
from relay.claims.outcomes import describe_error
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import RelayError, UsageError
from sinks.base import BadOption
from sinks.receipts import Tracked, Tracker
from sinks.window import Measured

VERIFY_INTERVAL_S: Final = 300.0
"""Seconds between runs of `verify` within a step. Each run reads the broker back, and is logged."""
VERIFY_OVERLAP_S: Final = 60.0
"""Seconds by which consecutive runs of `verify` overlap, because a move commits later than its recorded time."""
ANY_AGE_S: Final = 1e9
"""An age in seconds that no message reaches."""


class Health:
    """Checks a cut-over's health against the limits of `plan`. `commands` are the operator's `--check` commands.

    Raises:
        UsageError: a check can never be measured, and the plan does not leave it out.
    """

    def __init__(
        self, database: Database, adoption: AdoptionSettings, sink: SinkSettings, plan: Plan, commands: Sequence[str]
    ) -> None:
        self._database = database
        self._adoption = adoption
        self._sink = sink
        self._plan = plan
        self._commands = commands
        self._ledger = ledger_name(database, adoption.name)
        self._params = {"adoption": adoption.name, "sink": sink.name}
        self._broker = sink.sink_class(sink.config)
        self._queues = Queues(self._broker, sink, plan)
        self._is_local = runs_jobs(sink) and "consumers" not in plan.without
        """True if the outbox has the results of the jobs."""
        self._jobs: dict[float, MovedJobs] = {}
        """The jobs of the current ramp, keyed by the ramp's start time."""
        for name, problem in self._unmeasurable():
            if name not in plan.without:
                self.close()
                raise UsageError(
                    f'the check "{name}" cannot be measured for sink "{sink.name}": {problem}. '
                    f"To ramp without it, pass --without {name}"
                )

    def close(self) -> None:
        with suppress(Exception):
            self._broker.close()

    def _unmeasurable(self) -> Iterator[tuple[str, str]]:
        if self._plan.commands and not self._commands:
            yield "command", "the ramp began with --check, whose text is not stored, so pass it again"
        try:
            if self._is_local or self._tracker({}):
                return
        except BadOption as error:
            yield "finished", f"{error.name}: expected {error.expected}"
        if self._plan.needs_results and isinstance(self._broker, Measured):
            yield "finished", "its type cannot tell which jobs have finished; use --check to add a custom check"
        yield from self._queues.unmeasurable()

    def _tracker(self, notes: dict[str, Any]) -> Tracker | None:
        if self._plan.needs_results and isinstance(self._broker, Tracked):
            return self._broker.tracker(self._ledger, notes)
        return None

    def lacks_history(self) -> bool:
        """Return whether consumers could lose a job, and the sink keeps no history from which to resend it."""
        tracker = self._tracker({})
        history_rows = self._database.query(statement("history/replay/sink"), self._params)
        if runs_jobs(self._sink):
            return False
        may_lose_jobs = tracker is None or tracker.loses_jobs
        keeps_history = history_rows == [(True,)]
        return may_lose_jobs and not keeps_history

    def check(self, progress: Progress, now: float) -> list[Check]:
        """Run the checks, and store their measurements in `progress`. Raises as `Database.query` does."""
        # Read the outbox before the ledger, so that a message that is delivered in between is not missed by both reads.
        step_starts = [tally.since for tally in progress.tallies]
        names = self._adoption.name, self._sink.name
        local_jobs = unfinished_jobs(self._database, *names, now, step_starts) if self._is_local else []
        due_count, oldest_due_at, error = self._backlog(local_jobs, now)
        progress.sent_upto = oldest_due_at
        age = now - max(oldest_due_at, progress.problems_count_from)
        backlog = f"the oldest due message has waited in the outbox for {self._plan.age_text(age)}"
        if error:
            backlog += f": {error}"
        jobs = self._jobs_of(progress)
        if self._is_local:
            jobs.read(None, now, oldest_due_at, step_starts)
            jobs.finished = jobs.delivered
            consumers = _result_checks(local_jobs, progress, now)
        else:
            consumers = self._consumer_checks(jobs, progress, now)
        dead_by_step = Counter(dict(self._query("dead", steps=step_starts)))
        failed_by_step = Counter(job.step for job in local_jobs if job.result.state == "failed")
        _update_tallies(progress, jobs, dead_by_step + failed_by_step, due_count)
        gates = {gate.name: Check.of(*gate) for gate in sink_gates(self._database, self._adoption)}
        if progress.recheck and not dead_by_step[len(progress.tallies) - 1]:
            del gates["dead"]
        checks = [
            *gates.values(),
            self._check_relays(jobs, progress, now),
            Check.of("backlog", age <= self._plan.max_age, backlog),
            *(self._run_check(name, check) for name, check in consumers.items()),
            self._run_check("verified", lambda: self._check_verified(progress, now)),
        ]
        if not self._plan.needs_results:
            checks.append(_disabled_check("finished"))
        if self._plan.commands:
            arguments = (self._commands, self._adoption.name, progress.share, self._plan.max_age)
            checks.append(self._run_check("command", lambda: run_commands(*arguments)))
        return checks

    def _query(self, name: str, **extra_params: Any) -> list[Any]:
        return self._database.query(statement(f"adopt/cutover/ramp/{name}"), self._params | extra_params)

    def _backlog(self, local_jobs: Sequence[MovedJob], now: float) -> tuple[int, float, str | None]:
        """Return the number of due messages in the outbox, and the oldest one's due time and last error."""
        if not self._is_local:
            return next(iter(self._query("oldest", now=now)), (0, now, None))
        # Failed jobs are left to the check `failures`, which may tolerate some of them.
        waiting_jobs = [job for job in local_jobs if job.result.state == "unknown"]
        if not waiting_jobs:
            return 0, now, None
        return len(waiting_jobs), waiting_jobs[0].at, waiting_jobs[0].result.detail

    def _jobs_of(self, progress: Progress) -> MovedJobs:
        if progress.started_at not in self._jobs:
            # A resumed ramp does not ask again about steps whose jobs have all finished.
            first_tally = next(
                (tally for tally in progress.tallies if tally.finished < tally.moved), progress.tallies[-1]
            )
            jobs = MovedJobs(self._database, self._adoption.name, self._sink.name, first_tally.since)
            self._jobs = {progress.started_at: jobs}
        return self._jobs[progress.started_at]

    def _consumer_checks(self, jobs: MovedJobs, progress: Progress, now: float) -> dict[str, Callable[[], Check]]:
        """Bring `jobs` up to date, and return the checks of the consumers by their names."""
        tracker = self._tracker(progress.notes)
        try:
            if tracker and now == progress.started_at:
                self._broker.ask()
                tracker.begin()
                if self._broker.sole_destination:
                    tracker.results(self._broker.sole_destination, [])
            jobs.read(tracker, now, progress.sent_upto, [tally.since for tally in progress.tallies])
        except RelayError:
            raise
        except Exception as error:  # noqa: BLE001 - a sink may raise anything
            self.close()
            finding = describe_error(error)
            if "--without" not in finding:
                finding += f". {WAIVER}"
            unknown_check = Check(name="consumers", result="unknown", found=finding)
            return {"consumers": lambda: unknown_check}
        if tracker is None:
            stored_failures = self._query("failed_since", kinds=list(jobs.kinds), since=progress.step_at)
            return {
                "consumers": lambda: self._queues.consumers(progress, now),
                "failures": lambda: self._queues.failures(progress, jobs.kinds, stored_failures),
            }
        return _result_checks(jobs.unfinished.values(), progress, now)

    def _run_check(self, name: str, check: Callable[[], Check]) -> Check:
        if name in self._plan.without:
            return _disabled_check(name)
        try:
            return check()
        except Exception as error:  # noqa: BLE001 - a sink may raise anything
            self.close()
            finding = str(error) if isinstance(error, RelayError) else describe_error(error)
            return Check(name=name, result="unknown", found=finding)

    def _check_relays(self, jobs: MovedJobs, progress: Progress, now: float) -> Check:
        """Check that jobs can still move. Without a relay they stay in their table, where no other check looks."""
        ((is_running,),) = self._query("relays")
        progress.relay_at = now if is_running else max(progress.relay_at or now, jobs.last_at)
        age = now - progress.relay_at
        finding = "a relay moves the jobs" if is_running else f"no relay has moved jobs for {self._plan.age_text(age)}"
        return Check.of("relays", age <= self._plan.max_age, finding)

    def _check_verified(self, progress: Progress, now: float) -> Check:
        """Run `verify` once the step is complete, and every few minutes before. In between, repeat its last result."""
        last_check = next((check for check in progress.last_checks if check.name == "verified"), None)
        is_due = now - progress.verified_at >= VERIFY_INTERVAL_S or (progress.complete_at or 0) > progress.verified_at
        if last_check and last_check.result == "passes" and not is_due:
            return last_check
        start = max(progress.verified_at - VERIFY_OVERLAP_S, progress.started_at, progress.problems_count_from)
        name = self._adoption.name
        since = datetime.fromtimestamp(start, UTC).isoformat()
        # A local job that waits for a retry is no unsent message.
        max_age = ANY_AGE_S if self._is_local else self._plan.max_age
        report = verify(self._database, name, self._sink, since=since, max_age=max_age, limit=0)
        progress.verified_at = report.until.timestamp()
        # `verify` also reports unsent jobs from before the step back, so a recheck of the lower share ignores them.
        relevant_problems = [problem for problem in PROBLEMS if not (progress.recheck and problem == "never_sent")]
        problems = ", ".join(
            f"{report.counts[problem]:,} {problem}" for problem in relevant_problems if report.counts[problem]
        )
        unchecked = ", ".join(problem for problem in PROBLEMS if report.counts[problem] is None)
        finding = f"{problems}; see: relay verify {name}" if problems else f"clean, by {report.method}"
        if unchecked and not problems:
            finding += f"; this sink cannot show: {unchecked}"
        return Check.of("verified", not problems, finding)


def _result_checks(unfinished: Collection[MovedJob], progress: Progress, now: float) -> dict[str, Callable[[], Check]]:
    relevant_jobs = [job for job in unfinished if job.at > progress.problems_count_from]
    return {
        "consumers": lambda: overdue_jobs(relevant_jobs, progress, now),
        "failures": lambda: failed_jobs(relevant_jobs, progress),
    }


def _disabled_check(name: str) -> Check:
    return Check(name=name, result="off", found="left out by --without")


def _update_tallies(progress: Progress, jobs: MovedJobs, undelivered: Counter[int], waiting: int) -> None:
    """Update the job counts of each step in `progress.tallies`.

    `undelivered` counts, by step, the failed jobs that are not in the ledger, such as dead messages. `waiting` counts
    the other due messages in the outbox.
    """
    failed_by_step = undelivered + Counter(job.step for job in jobs.unfinished.values() if job.result.state == "failed")
    last_step = len(progress.tallies) - 1
    for step, tally in enumerate(progress.tallies):
        if tally.since >= jobs.since:
            tally.moved = jobs.delivered[step] + undelivered[step]
            if step == last_step:
                tally.moved += waiting
            tally.finished = jobs.finished[step]
            tally.failed = failed_by_step[step]
    progress.jobs = jobs.delivered[last_step]
