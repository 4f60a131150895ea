"""A ramp's plan and progress, which are stored in the ramp's newest row of `relay.cutover_log`.

Every change of share adds a row to that log, also one by an older release. So a ramp is in control exactly as long as
the newest such row is its own. Times are seconds since 1970 by the database's clock. Field names are stored as JSON.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from pydantic import BaseModel

from relay.database.connection import Database
from relay.statements import statement
from sinks.quantities import format_duration


class Step(BaseModel):
    """One step of a plan: a share in percent, and the seconds for which the new side must be healthy at it."""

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

    def text(self) -> str:
        """Return the steps as the command takes them: `1:10m,10:1h`."""
        return ",".join(f"{step.share}:{format_duration(step.seconds)}" for step in self.steps)


class Check(BaseModel):
    """The result of one health check. It is "unknown" if it could not be measured, and "off" if it is left out."""

    name: str
    result: Literal["passes", "fails", "unknown", "off"]
    found: str


class Progress(BaseModel):
    """The state of a ramp as of its last check."""

    plan: Plan
    state: Literal["running", "done", "stepped_back"] = "running"
    step: int
    """The index in `plan.steps` of the current step, or of the one that failed."""
    first_step: int = 0
    """The index of the step at which the ramp began. Earlier ones were below the share of that time."""
    good_share: int
    """The share of the last step that was completed, or else the share before the ramp."""
    started_at: float
    step_at: float
    checked_at: float
    verified_at: float
    """The end of the period that clean runs of `verify` cover."""
    caught_up_at: float
    """The time before which the consumers have taken every message, as far as the broker shows."""
    depth: int | None = None
    """The broker's depth at the last check that measured it."""
    unknown_since: float | None = None
    """The time since which some check could not be measured; None if all could."""
    kinds: list[str] = []
    """The job classes that the ramp has seen delivered. Their failures count."""
    healthy_seconds: float = 0.0
    jobs: int = 0
    """The number of jobs delivered in the current step."""
    complete_at: float | None = None
    """When the current step had its time and its jobs. It ends once the consumers have caught up with that time."""
    checks: list[Check] = []
    reason: str | None = None
    """Why the ramp stepped back."""

    @property
    def current(self) -> Step:
        return self.plan.steps[self.step]

    def findings(self, *results: str) -> str:
        """Return the checks with one of these results as one line; empty if there are none."""
        return "; ".join(f"{check.name}: {check.found}" for check in self.checks if check.result in results)


class Ramp(NamedTuple):
    """The newest ramp of a cut-over. `line` is the id of its row in the log."""

    adoption: str
    line: int
    state: Literal["running", "unattended", "done", "stepped_back", "overridden"]
    """"unattended": no command has checked it for minutes. "overridden": an operator has taken a step since."""
    progress: Progress

    @property
    def is_active(self) -> bool:
        return self.state in ("running", "unattended")

    def summary(self) -> str:
        """Return the state as a sentence."""
        progress, step = self.progress, self.progress.current
        if self.state == "done":
            return f"the ramp has reached {step.share} %"
        if self.state == "stepped_back":
            return f"the ramp stepped back from {step.share} % to {progress.good_share} %, because of {progress.reason}"
        if self.state == "overridden":
            return f"an operator took over from the ramp, whose last step was {step.share} %"
        return (
            f"the ramp is at {step.share} %, step {progress.step + 1} of {len(progress.plan.steps)}: healthy for "
            f"{int(progress.healthy_seconds):,} s of {format_duration(step.seconds)}, "
            f"with {progress.jobs:,} jobs of at least {progress.plan.min_jobs:,}"
        ) + ("; its command no longer runs" if self.state == "unattended" else "")

    def document(self) -> dict[str, Any]:
        shown = {"plan", "step", "good_share", "healthy_seconds", "jobs", "checks", "reason"}
        return {"state": self.state, **self.progress.model_dump(include=shown)}


def read_ramps(database: Database, adoption: str | None = None) -> list[Ramp]:
    """Return the newest ramp of each running cut-over that has had one, or only that of `adoption`."""
    found = database.query(statement("adopt/cutover/ramp/ramps"), {"adoption": adoption})
    return [Ramp(name, line, state, Progress.model_validate_json(text)) for name, line, state, text, _ in found]


def read_ramp(database: Database, adoption: str) -> Ramp | None:
    return next(iter(read_ramps(database, adoption)), None)
