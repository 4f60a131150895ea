"""A ramp's plan and progress, which are stored in the ramp's newest row of `relay.cutover_log`.

Every change of share adds a row to that log. So a ramp is in control exactly as long as it wrote the newest such row.
Times are seconds since 1970 by the database's clock. The field names are stored as JSON keys.
"""

from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple

from pydantic import BaseModel

from relay.basics.statements import statement
from relay.database.connection import Database
from relay.runtime.terminal import cut, one_line
from sinks.quantities import format_duration


class Step(BaseModel):
    """One step of a plan: a share in percent, and the seconds for which the health checks must pass at that share."""

    share: int
    seconds: float = 600.0


class Plan(BaseModel):
    """The steps of a ramp, and the limits of its checks. The options of `relay cutover ramp` describe them."""

    steps: list[Step] = [Step(share=share) for share in (1, 10, 50, 100)]
    min_jobs: int = 20
    max_age: float = 60.0
    max_depth: int | None = None
    max_failed: float = 0.0
    queues: list[str] = []
    without: list[str] = []
    interval: float = 10.0
    commands: int = 0
    """The number of the operator's `--check` commands."""

    @property
    def needs_results(self) -> bool:
        """True unless the operator has waived the proof that jobs finish."""
        return not {"finished", "consumers"} & {*self.without}

    def age_text(self, seconds: float) -> str:
        """Format an age together with its limit, `max_age`."""
        return f"{max(seconds, 0):,.1f} s (limit {format_duration(self.max_age)})"

    def text(self) -> str:
        """Return the steps as the command takes them: `1:10m,10:1h`."""
        return ",".join(f"{step.share}:{format_duration(step.seconds)}" for step in self.steps)


class Check(BaseModel):
    """The result of one health check. It is "unknown" if it could not be measured, and "off" if it is left out."""

    name: str
    result: Literal["passes", "fails", "unknown", "off"]
    found: str

    @classmethod
    def of(cls, name: str, passes: bool, found: str) -> Check:
        return cls(name=name, result="passes" if passes else "fails", found=one_line(cut(found, 500)))


class Tally(BaseModel):
    """The job counts of one step. A job counts for the step in which it left the outbox, or else the latest step."""

    share: int
    since: float
    moved: int = 0
    finished: int = 0
    failed: int = 0

    @property
    def unknown(self) -> int:
        return self.moved - self.finished - self.failed

    def document(self) -> dict[str, int]:
        return {**self.model_dump(exclude={"since"}), "unknown": self.unknown}


class Recheck(BaseModel):
    """The check of the lower share after a step back."""

    share: int
    state: Literal["running", "passed", "failed"] = "running"
    checks: list[Check] = []
    reason: str | None = None


class Progress(BaseModel):
    """The state of a ramp as of its last check."""

    plan: Plan
    state: Literal["running", "done", "stepped_back"] = "running"
    step: int
    """The index in `plan.steps` of the current step, or of the one that failed."""
    first_step: int = 0
    """The index of the step at which the ramp began. Earlier steps were below the share that was already set."""
    good_share: int
    """The share of the last step that was completed, or else the share before the ramp; 0 if its recheck failed."""
    started_at: float
    step_at: float
    checked_at: float
    verified_at: float
    """The end of the period that clean runs of `verify` cover."""
    caught_up_at: float
    """The time before which the consumers have dealt with every delivered job, as far as the broker shows."""
    settling: int = 0
    """The number of the current step's jobs that only wait for the broker's evidence that they have finished."""
    sent_upto: float = 0.0
    """The time before which every due job has left the outbox."""
    relay_at: float | None = None
    """The last time at which a relay was seen to work."""
    depth: int | None = None
    """The broker's depth at the last check that measured it."""
    unknown_since: float | None = None
    """The time since which some check could not be measured; None if all could."""
    tallies: list[Tally] = []
    """One tally for each step that was taken, and one for the recheck."""
    notes: dict[str, Any] = {}
    """The values that the sink's `Tracker` keeps between checks."""
    healthy_seconds: float = 0.0
    jobs: int = 0
    """The number of jobs delivered in the current step."""
    complete_at: float | None = None
    """The time at which the current step reached both its duration and `min_jobs`."""
    sent_at: float | None = None
    """The time when all of the step's jobs had left the outbox. The step ends once consumers have caught up with it."""
    checks: list[Check] = []
    reason: str | None = None
    """Why the ramp stepped back."""
    recheck: Recheck | None = None

    @property
    def share(self) -> int:
        """The share that the ramp has set."""
        return self.good_share if self.state == "stepped_back" else self.current.share

    @property
    def problems_count_from(self) -> float:
        """The time before which problems are ignored, so that a recheck does not fail because of the higher share."""
        return self.step_at if self.recheck else 0.0

    @property
    def proven_jobs(self) -> int:
        """The number of the current step's jobs that count towards `min_jobs`."""
        return self.tallies[-1].finished if self.tallies and self.plan.needs_results else self.jobs

    @property
    def last_checks(self) -> list[Check]:
        return (self.recheck or self).checks

    @property
    def current(self) -> Step:
        return self.plan.steps[self.step]

    def findings(self, *results: str) -> str:
        """Return the checks with one of these results as one line; empty if there are none."""
        return "; ".join(f"{check.name}: {check.found}" for check in self.last_checks if check.result in results)


class Ramp(NamedTuple):
    """The newest ramp of a cut-over. `line` is the id of its row in the log."""

    adoption: str
    line: int
    state: Literal["running", "unattended", "done", "stepped_back", "overridden"]
    """A ramp is "unattended" after minutes without a check, and "overridden" after an operator's manual step."""
    progress: Progress

    @property
    def is_active(self) -> bool:
        """True if the ramp may still change the share."""
        if self.state == "stepped_back":
            return self.progress.recheck is not None and self.progress.recheck.state == "running"
        return self.state in ("running", "unattended")

    def resend_command(self) -> str:
        """Return the command that sends this ramp's lost jobs again, also after a later ramp has begun."""
        since = self.progress.tallies[0].since if self.progress.tallies else self.progress.started_at
        return f"relay cutover resend {self.adoption} --from {datetime.fromtimestamp(since, UTC):%FT%T.%fZ}"

    def summary(self) -> str:
        """Return the state as a sentence."""
        progress = self.progress
        step = progress.current
        recheck = progress.recheck
        if self.state == "done":
            return f"the ramp has reached {step.share} %"
        if self.state == "stepped_back" and recheck:
            recheck_text = {
                "running": "It is now checking that percentage",
                "passed": "That percentage has passed the checks",
                "failed": f"It then went to 0 %, because of {recheck.reason}",
            }[recheck.state]
            return (
                f"the ramp rolled back from {step.share} % to {recheck.share} %, "
                f"because of {progress.reason}. {recheck_text}"
            )
        if self.state == "stepped_back":
            return f"the ramp rolled back from {step.share} % to {progress.good_share} %, because of {progress.reason}"
        if self.state == "overridden":
            return f"an operator took over from the ramp, whose last step was {step.share} %"
        text = (
            f"the ramp is at {step.share} %, step {progress.step + 1} of {len(progress.plan.steps)}: healthy for "
            f"{int(progress.healthy_seconds):,} s of {format_duration(step.seconds)}, "
            f"with {progress.proven_jobs:,} jobs of at least {progress.plan.min_jobs:,}"
        )
        if self.state == "unattended":
            text += "; its command no longer runs"
        return text

    def document(self) -> dict[str, Any]:
        fields = {"plan", "step", "good_share", "healthy_seconds", "jobs", "checks", "reason", "recheck"}
        steps = [tally.document() for tally in self.progress.tallies]
        return {"state": self.state, **self.progress.model_dump(include=fields), "steps": steps}


def read_ramps(database: Database, adoption: str | None = None) -> list[Ramp]:
    """Return the newest ramp of each running cut-over that has had one, or only that of `adoption`."""
    rows = database.query(statement("adopt/cutover/ramp/ramps"), {"adoption": adoption})
    return [Ramp(name, log_id, state, Progress.model_validate_json(text)) for name, log_id, state, text, _ in rows]


def read_ramp(database: Database, adoption: str) -> Ramp | None:
    return next(iter(read_ramps(database, adoption)), None)
