"""The checks `consumers` and `failures`. They use the moved jobs' results if available, or else the broker's queues."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from relay.adopt.cutover.ramp.jobs import MovedJob
from relay.adopt.cutover.ramp.state import Check, Plan, Progress
from relay.config.settings import SinkSettings
from relay.runtime.terminal import counted
from sinks.base import BadOption, Sink
from sinks.window import KeepsFailures, Load, Measured, Wanted

MAX_DEPTH: Final = 1000
"""The maximum number of messages waiting in the broker, unless the plan or the sink's window sets a limit."""
WAIVER: Final = "To ramp without proof that jobs finish, pass --without finished"


def overdue_jobs(jobs: Collection[MovedJob], progress: Progress, now: float) -> Check:
    """Return the check `consumers` for the unfinished `jobs`, and update `progress` accordingly."""
    plan = progress.plan
    awaited_jobs = [job for job in jobs if job.is_awaited]
    progress.caught_up_at = min((job.at for job in awaited_jobs), default=now)
    progress.settling = sum(job.result.is_settling and job.step == len(progress.tallies) - 1 for job in awaited_jobs)
    awaited_jobs = [job for job in awaited_jobs if not job.result.is_settling]
    oldest_job = min(awaited_jobs, key=lambda job: job.at, default=None)
    is_late = oldest_job is not None and now - oldest_job.at > plan.max_age
    is_within_depth = not plan.max_depth or len(awaited_jobs) <= plan.max_depth
    finding = f"jobs without a result: {len(awaited_jobs):,}"
    if plan.max_depth:
        finding += f" (limit {plan.max_depth:,})"
    if oldest_job:
        finding += f"; the oldest for {plan.age_text(now - oldest_job.at)}: {oldest_job.result.detail}"
    if is_late:
        finding += f". For slow jobs, raise --max-age. {WAIVER}"
    return Check.of("consumers", is_within_depth and not is_late, finding)


def failed_jobs(jobs: Collection[MovedJob], progress: Progress) -> Check:
    """Return the check `failures` for the unfinished `jobs`. The last jobs of a step may fail during the next one."""
    failures = [job for job in jobs if job.result.state == "failed"]
    checks = []
    for step, tally in enumerate(progress.tallies):
        causes = Counter((job.kind, job.result.detail) for job in failures if job.step == step)
        checks.append(_failures_check(causes, tally.moved, tally.share, progress.plan))
    return next((check for check in checks if check.result == "fails"), checks[-1])


def _failures_check(failure_counts: Counter[tuple[str, str]], jobs: int, share: int, plan: Plan) -> Check:
    max_failures = int(max(jobs, plan.min_jobs) * plan.max_failed / 100)
    finding = f"{counted(failure_counts.total(), 'job')} failed in the consumers at {share} % (limit {max_failures:,})"
    causes = "".join(f"; {number:,} of {kind} with {error}" for (kind, error), number in failure_counts.most_common(3))
    return Check.of("failures", failure_counts.total() <= max_failures, finding + causes)


class Queues:
    """The checks of a ramp `--without finished`. They detect problems in the broker, but cannot prove success."""

    def __init__(self, broker: Sink, sink: SinkSettings, plan: Plan) -> None:
        self._broker = broker
        self._plan = plan
        self._max_depth = plan.max_depth or sink.window.depth or MAX_DEPTH
        measures = broker.measures if isinstance(broker, Measured) else frozenset()
        queues = tuple(plan.queues) or sink.window.queues
        self._load_request = Wanted(
            self._max_depth + 1, "age" in measures, queues=queues, unacked="unacked" in measures
        )

    def unmeasurable(self) -> Iterator[tuple[str, str]]:
        """Yield the name of each check that can never be measured, with the reason."""
        broker = self._broker
        if isinstance(broker, KeepsFailures) and not broker.keeps_failures():
            yield "failures", "its consumers drop failed jobs without a trace"
        if not isinstance(broker, Measured):
            yield "consumers", "its type cannot tell what consumers have taken"
        elif self._load_request.queues and "queues" not in broker.measures:
            yield "consumers", "its type takes no --queue"
        else:
            try:
                broker.check_window(self._load_request)
            except BadOption as error:
                yield "consumers", f"{error.name.replace('window.queues', '--queue')}: expected {error.expected}"

    def consumers(self, progress: Progress, now: float) -> Check:
        depth, oldest_at, _ = self._broker.load(self._load_request) if isinstance(self._broker, Measured) else Load()
        if depth is None:
            return Check(name="consumers", result="unknown", found="the sink reports no depth")
        if self._load_request.age:
            progress.caught_up_at = oldest_at or now
        # If the broker reports no message ages, only an empty or shrinking queue shows that its consumers work.
        elif not depth or progress.depth is None or depth < progress.depth:
            progress.caught_up_at = now
        progress.depth = depth
        age = now - max(progress.caught_up_at, progress.problems_count_from)
        age_label = "the oldest has waited for" if self._load_request.age else "their number has not fallen for"
        finding = (
            f"messages in the broker: {depth:,} (limit {self._max_depth:,}); {age_label} {self._plan.age_text(age)}"
        )
        return Check.of("consumers", depth <= self._max_depth and age <= self._plan.max_age, finding)

    def failures(self, progress: Progress, kinds: Collection[str], stored: Iterable[tuple[str, str]]) -> Check:
        """Return the check `failures`. `stored` has the kind and the error of the failures that are in the outbox."""
        failure_counts = Counter(stored)
        if isinstance(self._broker, KeepsFailures):
            failure_counts.update(
                (kind, error) for kind, error in self._broker.failed_jobs(progress.step_at) if kind in kinds
            )
        elif not failure_counts:
            return Check(name="failures", result="off", found="the broker has no list of failed jobs")
        return _failures_check(failure_counts, progress.tallies[-1].moved, progress.share, self._plan)
