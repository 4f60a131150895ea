"""Begins a ramp, and takes its steps. Each round starts from the stored state, so any process can resume the ramp."""

import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Any, Final

from relay.admin import audit
from relay.adopt.cutover import steps
from relay.adopt.cutover.ramp.health import Health
from relay.adopt.cutover.ramp.jobs import database_now
from relay.adopt.cutover.ramp.state import Plan, Progress, Ramp, Recheck, Tally, read_ramp
from relay.adopt.cutover.share import after_share_change, give_head_start
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired, CheckFailed, DatabaseUnavailable, UsageError
from relay.runtime.log import log
from relay.runtime.timers import Interval
from sinks.quantities import format_duration

WATCHED_INTERVALS: Final = 3
WATCHED_S: Final = 30.0
"""A gap between checks does not count as healthy time if it exceeds both this and `WATCHED_INTERVALS` intervals."""
PROGRESS_LOG_INTERVAL_S: Final = 60.0


class Driver:
    """Drives the ramp of one cut-over by `plan`. Raises as `Health` does.

    Args:
        on_notice: called with warnings about the history, the head start and the relays.
        commands: the operator's `--check` commands. `plan.commands` holds their number.
    """

    def __init__(
        self,
        database: Database,
        adoption: AdoptionSettings,
        sink: SinkSettings,
        plan: Plan,
        on_notice: Callable[[str], None],
        commands: Sequence[str] = (),
    ) -> None:
        self._database = database
        self._adoption = adoption
        self._plan = plan
        self._on_notice = on_notice
        self._name = adoption.name
        self._health = Health(database, adoption, sink, plan, commands)
        self._check_s = 0.0
        """The duration of the last check. It is added to the allowed gap, so that slow checks still count."""
        self._progress_log = Interval(PROGRESS_LOG_INTERVAL_S)

    def close(self) -> None:
        self._health.close()

    def begin(self) -> None:
        """Run the health checks, and take the first step of the plan that is not below the current share.

        Raises:
            UsageError: the share is above every step.
            CheckFailed: a check fails, or cannot be measured.
            ActionRequired: the cut-over is not running, sends shadow copies, or was changed meanwhile.
        """
        state = steps.running_state(self._database, self._name)
        last_change_id = self._last_change_id()
        remaining_steps = [index for index, step in enumerate(self._plan.steps) if step.share >= state.share]
        if not remaining_steps:
            raise UsageError(f"expected a step of at least the current {state.share} %, got {self._plan.text()}")
        now = database_now(self._database)
        times = dict.fromkeys(("started_at", "step_at", "checked_at", "verified_at", "caught_up_at"), now)
        position = {"step": remaining_steps[0], "first_step": remaining_steps[0], "good_share": state.share}
        progress = Progress.model_validate({"plan": self._plan, **position, **times})
        progress.tallies = [Tally(share=progress.share, since=now)]
        progress.checks = self._health.check(progress, now)
        if problems := progress.findings("fails", "unknown"):
            raise CheckFailed(f'the ramp of "{self._name}" has not begun: {problems}')
        if self._health.lacks_history():
            self._on_notice(
                f'warning: sink "{self._adoption.sink}" keeps no history, so a job that its consumers lose cannot be '
                'sent again. Add a setting such as history = "7d", and run relay apply'
            )
        if not self._change_share(last_change_id, progress):
            raise ActionRequired(f"somebody changed the cut-over meanwhile; see: relay cutover status {self._name}")

    def follow(self) -> Ramp:
        """Run a round every `interval` until the ramp ends, and return the ramp. Retry during a database outage.

        Raises:
            ActionRequired: the cut-over is no longer running, or has another ramp now.
        """
        while True:
            time.sleep(self._plan.interval)
            try:
                ramp = self.round()
                if not ramp.is_active:
                    return ramp
            except DatabaseUnavailable as error:
                log.warning("the ramp waits", code="database_unavailable", adoption=self._name, reason=str(error))

    def round(self) -> Ramp:
        """Run the health checks, then wait, advance or step back. Return the updated ramp. Raises as `follow` does."""
        ramp = self._read_ramp()
        if not ramp.is_active:
            return ramp
        progress = self._run_checks(ramp.progress)
        unknown_s = progress.checked_at - (progress.unknown_since or progress.checked_at)
        failing_results = ("fails", "unknown") if unknown_s > self._plan.max_age else ("fails",)
        reason = progress.findings(*failing_results) or _recheck_timeout(progress)
        if reason:
            self._change_share(ramp.line, _step_back(progress, reason))
        elif not _is_proven(progress):
            self._save_progress(ramp, progress)
        elif progress.recheck:
            progress.recheck.state = "passed"
            self._save_progress(ramp, progress)
        else:
            self._change_share(ramp.line, _next_step(progress))
        return self._read_ramp()

    def _run_checks(self, previous: Progress) -> Progress:
        """Return the progress after one more check."""
        progress = previous.model_copy(deep=True)
        now = database_now(self._database)
        if not progress.tallies:  # A ramp that was stored before release 1.3 has none.
            progress.tallies = [Tally(share=progress.share, since=now)]
            progress.complete_at = None
        was_watched = (
            now - previous.checked_at <= max(WATCHED_S, WATCHED_INTERVALS * self._plan.interval) + self._check_s
        )
        if not was_watched:
            progress.depth = progress.unknown_since = progress.complete_at = progress.sent_at = progress.relay_at = None
        started_at = time.monotonic()
        checks = self._health.check(progress, now)
        if progress.recheck:
            progress.recheck.checks = checks
        else:
            progress.checks = checks
        progress.checked_at = now
        self._check_s = time.monotonic() - started_at
        if not progress.findings("unknown"):
            progress.unknown_since = None
        elif not progress.unknown_since:
            progress.unknown_since = now
        if was_watched and not (previous.unknown_since or progress.unknown_since):
            progress.healthy_seconds += now - previous.checked_at
        seconds = min(progress.current.seconds, self._plan.max_age) if progress.recheck else progress.current.seconds
        # Jobs that only await the broker's confirmation count too. Otherwise the step would wait for confirmations
        # twice: before it is complete, and again afterwards.
        if progress.healthy_seconds >= seconds and progress.proven_jobs + progress.settling >= self._plan.min_jobs:
            progress.complete_at = progress.complete_at or now
            if progress.sent_upto >= progress.complete_at:
                progress.sent_at = progress.sent_at or now
        return progress

    def _save_progress(self, ramp: Ramp, progress: Progress) -> None:
        steps.add_details(self._database, ramp.line, {"ramp": progress.model_dump()})
        if progress.unknown_since == progress.checked_at:
            reason = progress.findings("unknown")
            log.warning("a check cannot be measured", code="ramp_check_unknown", adoption=self._name, reason=reason)
        if self._progress_log.fire():
            state = ramp._replace(state=progress.state, progress=progress).summary()
            log.info("the ramp stays at its step", code="ramp_waiting", adoption=self._name, state=state)

    def _change_share(self, last_change_id: int, progress: Progress) -> bool:
        """Set the share of `progress`, and log the change.

        Does nothing and returns False if the log has a newer change than `last_change_id`. In that case, an operator
        has intervened, or another process has already taken this step.
        """
        has_failed = progress.state == "stepped_back"
        share = progress.share
        recheck_reason = progress.recheck.reason if progress.recheck else None
        reason = recheck_reason or progress.reason
        step = {"running": "ramp", "done": "ramp done", "stepped_back": "step back"}[progress.state]
        # A step back to a share above 0 has already added the tally of its recheck.
        previous_tally = progress.tallies[-2] if has_failed and share else progress.tallies[-1]
        audit_params = {"name": self._name, "from": previous_tally.share, "share": share}
        auditing = (
            audit.acting("relay cutover ramp", audit_params, f"stepped back: {reason}") if has_failed else nullcontext()
        )
        with auditing, steps.running(self._database, self._name) as (conn, state):
            if self._last_change_id() != last_change_id:
                return False
            log_id = steps.write_share(conn, self._name, state, share, step, {"ramp": progress.model_dump()})
        fields: dict[str, Any] = {
            "adoption": self._name,
            "share": share,
            "not_checked": progress.findings("off") or None,
        }
        fields["steps"] = [tally.document() for tally in progress.tallies if tally.moved]
        if has_failed:
            log.error("the ramp stepped back", code="ramp_stepped_back", reason=reason, **fields)
        elif progress.state == "done":
            log.info("the ramp is done", code="ramp_done", **fields)
        else:
            log.info("the ramp took a step", code="ramp_step", seconds=progress.current.seconds, **fields)
            self._progress_log.restart()
        after_share_change(self._database, self._adoption, log_id, self._on_notice, with_head_start=step == "ramp")
        return True

    def give_head_start(self) -> None:
        give_head_start(self._database, self._adoption, self._on_notice)

    def _read_ramp(self) -> Ramp:
        steps.running_state(self._database, self._name)
        ramp = read_ramp(self._database, self._name)
        if ramp is None or ramp.progress.plan != self._plan:
            raise ActionRequired(f"another plan has replaced this one; see: relay cutover status {self._name}")
        return ramp

    def _last_change_id(self) -> int:
        return int(self._database.query(statement("adopt/cutover/ramp/last_change"), {"adoption": self._name})[0][0])


def _is_proven(progress: Progress) -> bool:
    """Return whether the step is complete, and a later check has found a working relay and a result for every job."""
    if progress.sent_at is None or progress.sent_at == progress.checked_at or progress.unknown_since:
        return False
    if progress.proven_jobs < progress.plan.min_jobs:
        return False
    has_caught_up = "consumers" in progress.plan.without or progress.caught_up_at >= progress.sent_at
    return has_caught_up and (progress.relay_at or 0) > progress.sent_at


def _recheck_timeout(progress: Progress) -> str:
    """Return the failure reason if the recheck after a step back has timed out, or else an empty string."""
    limit = progress.current.seconds + 3 * (progress.plan.max_age + progress.plan.interval)
    if progress.recheck and progress.healthy_seconds > limit and not (progress.settling or _is_proven(progress)):
        return f"no proof within {format_duration(limit)}, with {progress.proven_jobs:,} jobs"
    return ""


def _next_step(progress: Progress) -> Progress:
    """Return the progress at the beginning of the next step, or at the end of the ramp."""
    completed_step = progress.model_copy(update={"good_share": progress.current.share})
    if progress.step + 1 == len(progress.plan.steps):
        return completed_step.model_copy(update={"state": "done"})
    return _reset_step_progress(completed_step.model_copy(update={"step": progress.step + 1}))


def _step_back(progress: Progress, reason: str) -> Progress:
    """Return the progress after a step back: to the last good share, or to 0 if that share is the one that failed."""
    if progress.recheck:
        failed_recheck = progress.recheck.model_copy(update={"state": "failed", "reason": reason})
        return progress.model_copy(update={"good_share": 0, "recheck": failed_recheck})
    share = progress.good_share if progress.good_share < progress.current.share else 0
    new_progress = progress.model_copy(update={"state": "stepped_back", "reason": reason, "good_share": share})
    if not share:
        return new_progress
    return _reset_step_progress(new_progress.model_copy(update={"recheck": Recheck(share=share)}))


def _reset_step_progress(progress: Progress) -> Progress:
    """Return a copy of `progress` with a new tally, and with the current step's counters reset."""
    tallies = [*progress.tallies, Tally(share=progress.share, since=progress.checked_at)]
    initial_values = {
        "step_at": progress.checked_at,
        "healthy_seconds": 0.0,
        "jobs": 0,
        "complete_at": None,
        "sent_at": None,
    }
    return progress.model_copy(update={**initial_values, "tallies": tallies})
