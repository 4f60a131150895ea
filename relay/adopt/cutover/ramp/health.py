"""The checks by which a ramp judges the new side: the relay's backlog, `verify`, and the broker's consumers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from relay.adopt.cutover.gates import sink_gates
from relay.adopt.cutover.ramp.state import Check, Plan, Progress
from relay.adopt.cutover.verify import PROBLEMS, verify
from relay.claims.outcomes import describe_error
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import RelayError, UsageError
from relay.statements import statement
from relay.terminal import counted, cut, one_line
from sinks.base import BadOption, Sink
from sinks.quantities import format_duration
from sinks.window import KeepsFailures, Load, Measured, Wanted

MAX_DEPTH: Final = 1000
"""The most messages that may wait in the broker, if neither the plan nor the sink's window has a limit."""
VERIFY_INTERVAL_S: Final = 300.0
"""Seconds between runs of `verify` within a step. Each run reads the broker back, and is logged."""
VERIFY_OVERLAP_S: Final = 60.0
"""Seconds by which a run of `verify` overlaps the one before, as a move commits later than the time that it records."""


class Health:
    """Checks one cut-over's new side against the limits of `plan`.

    Raises:
        UsageError: the sink can never be measured as a check needs, and the plan does not leave that check out.
    """

    def __init__(self, database: Database, adoption: AdoptionSettings, sink: SinkSettings, plan: Plan) -> None:
        self._database, self._adoption, self._sink, self._plan = database, adoption, sink, plan
        self._max_depth = plan.max_depth or sink.window.depth or MAX_DEPTH
        self._off = dict.fromkeys(plan.without, "left out by --without")
        # One object for all checks: Kafka's tells transaction markers from a lag by comparing two measurements.
        self._broker = broker = sink.sink_class(sink.config)
        has_age = isinstance(broker, Measured) and "age" in broker.measures
        queues = tuple(plan.queues) or sink.window.queues
        self._wanted = Wanted(self._max_depth + 1, has_age, queues=queues, unacked=sink.window.unacked)
        if not isinstance(broker, KeepsFailures):
            self._off["failures"] = "this sink type has no record of the consumers' failures"
        for name, problem in self._unmeasurable(broker):
            if name not in self._off:
                self.close()
                raise UsageError(
                    f'the check "{name}" cannot be measured in sink "{sink.name}": {problem}. '
                    f"To ramp without it, pass --without {name}"
                )

    def close(self) -> None:
        with suppress(Exception):
            self._broker.close()

    def _unmeasurable(self, broker: Sink) -> Iterator[tuple[str, str]]:
        if isinstance(broker, KeepsFailures) and not broker.keeps_failures():
            yield "failures", "its consumers drop failed jobs without a trace"
        if not isinstance(broker, Measured):
            yield "consumers", "its type cannot tell what consumers have taken"
        elif self._wanted.queues and "queues" not in broker.measures:
            yield "consumers", "its type takes no --queue"
        else:
            try:
                broker.check_window(self._wanted)
            except BadOption as error:
                yield "consumers", f"{error.name.replace('window.queues', '--queue')}: expected {error.expected}"

    def check(self, progress: Progress, now: float) -> list[Check]:
        """Run the checks, and note in `progress` what the next ones compare with. Raises as `Database.query` does."""
        gates = sink_gates(self._database, self._adoption)
        return [
            *(_result(gate.name, gate.holds, gate.found) for gate in gates),
            self._backlog(),
            self._ask("consumers", lambda broker: self._consumers(broker, progress, now)),
            self._ask("failures", lambda broker: self._failures(broker, progress)),
            self._verified(progress, now),
        ]

    def _backlog(self) -> Check:
        asked = {"adoption": self._adoption.name, "sink": self._sink.name}
        ((age, error),) = self._database.query(statement("adopt/cutover/ramp/oldest"), asked) or [(0.0, None)]
        found = f"the oldest due message has waited in the outbox for {self._of_limit(age)}"
        return _result("backlog", age <= self._plan.max_age, found + (f": {error}" if error else ""))

    def _ask(self, name: str, check: Callable[[Sink], Check]) -> Check:
        if name in self._off:
            return Check(name=name, result="off", found=self._off[name])
        try:
            return check(self._broker)
        except Exception as error:  # noqa: BLE001 - a sink may raise anything
            self.close()
            return Check(name=name, result="unknown", found=describe_error(error))

    def _consumers(self, broker: Sink, progress: Progress, now: float) -> Check:
        depth, oldest, _ = broker.load(self._wanted) if isinstance(broker, Measured) else Load()
        if depth is None:
            return Check(name="consumers", result="unknown", found="the sink reports no depth")
        if self._wanted.age:
            progress.caught_up_at = oldest or now
        # A broker without ages shows that its consumers work only by a depth that falls.
        elif not depth or progress.depth is None or depth < progress.depth:
            progress.caught_up_at = now
        progress.depth, age = depth, now - progress.caught_up_at
        since = "the oldest has waited for" if self._wanted.age else "their number has not fallen for"
        found = f"messages in the broker: {depth:,} (limit {self._max_depth:,}); {since} {self._of_limit(age)}"
        return _result("consumers", depth <= self._max_depth and age <= self._plan.max_age, found)

    def _failures(self, broker: Sink, progress: Progress) -> Check:
        kinds = set(progress.kinds)
        jobs = broker.failed_jobs(progress.step_at) if isinstance(broker, KeepsFailures) else ()
        failed = Counter(job for job in jobs if job.kind in kinds)
        allowed = int(progress.jobs * self._plan.max_failed / 100)
        found = f"{counted(failed.total(), 'job')} failed in the consumers in this step (limit {allowed:,})"
        causes = "".join(f"; {jobs:,} of {job.kind} with {job.error}" for job, jobs in failed.most_common(3))
        return _result("failures", failed.total() <= allowed, found + causes)

    def _verified(self, progress: Progress, now: float) -> Check:
        """Run `verify` once the step is complete, and every few minutes before. In between, repeat its last result."""
        if "verified" in self._off:
            return Check(name="verified", result="off", found=self._off["verified"])
        last = next((check for check in progress.checks if check.name == "verified"), None)
        is_due = now - progress.verified_at >= VERIFY_INTERVAL_S or (progress.complete_at or 0) > progress.verified_at
        if last and last.result == "passes" and not is_due:
            return last
        since = datetime.fromtimestamp(max(progress.verified_at - VERIFY_OVERLAP_S, progress.started_at), UTC)
        name, max_age = self._adoption.name, self._plan.max_age
        try:
            report = verify(self._database, name, self._sink, since=since.isoformat(), max_age=max_age, limit=0)
        except RelayError as error:
            return Check(name="verified", result="unknown", found=str(error))
        progress.verified_at = report.until.timestamp()
        problems = ", ".join(f"{report.counts[one]:,} {one}" for one in PROBLEMS if report.counts[one])
        unchecked = ", ".join(one for one in PROBLEMS if report.counts[one] is None)
        found = f"{problems}; see: relay verify {name}" if problems else f"clean, by {report.method}"
        found += f"; this sink cannot show: {unchecked}" if unchecked and not problems else ""
        return _result("verified", report.clean, found)

    def _of_limit(self, seconds: float) -> str:
        return f"{max(seconds, 0):,.1f} s (limit {format_duration(self._plan.max_age)})"


def _result(name: str, holds: bool, found: str) -> Check:
    return Check(name=name, result="passes" if holds else "fails", found=one_line(cut(found, 500)))
