"""Begins a ramp, and takes its steps. Each round starts from the stored state, so any process can go on with it."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import Final

import structlog

from relay.admin import audit
from relay.adopt.cutover import head_start, steps
from relay.adopt.cutover.ramp.health import Health
from relay.adopt.cutover.ramp.state import Plan, Progress, Ramp, read_ramp
from relay.adopt.cutover.status import log_counts
from relay.config.adoptions import AdoptionSettings
from relay.config.settings import SinkSettings
from relay.database.connection import Database
from relay.errors import ActionRequired, CheckFailed, DatabaseUnavailable, RelayError, UsageError
from relay.statements import statement
from relay.timers import Interval

log = structlog.get_logger("relay")

WATCHED_INTERVALS: Final = 3
WATCHED_S: Final = 30.0
"""The time between two checks counts as healthy only if it is at most this, or `WATCHED_INTERVALS` intervals."""
MAX_KINDS: Final = 1000
PROGRESS_LOG_INTERVAL_S: Final = 60.0


class Driver:
    """Drives the ramp of one cut-over by `plan`. Raises as `Health` does.

    Args:
        on_notice: called with warnings about the head start and the relays.
    """

    def __init__(
        self,
        database: Database,
        adoption: AdoptionSettings,
        sink: SinkSettings,
        plan: Plan,
        on_notice: Callable[[str], None],
    ) -> None:
        self._database, self._adoption, self._plan, self._on_notice = database, adoption, plan, on_notice
        self._name = adoption.name
        self._health = Health(database, adoption, sink, plan)
        self._progress_log = Interval(PROGRESS_LOG_INTERVAL_S)

    def close(self) -> None:
        self._health.close()

    def begin(self) -> None:
        """Check the new side, and take the first step of the plan that is not below the current share.

        Raises:
            UsageError: the share is above every step.
            CheckFailed: a check fails, or cannot be measured.
            ActionRequired: the cut-over is not running, sends shadow copies, or was changed meanwhile.
        """
        before, last = steps.running_state(self._database, self._name), self._last_change()
        ahead = [index for index, step in enumerate(self._plan.steps) if step.share >= before.share]
        if not ahead:
            raise UsageError(f"expected a step of at least the current {before.share} %, got {self._plan.text()}")
        now = self._now()
        times = dict.fromkeys(("started_at", "step_at", "checked_at", "verified_at", "caught_up_at"), now)
        place = {"step": ahead[0], "first_step": ahead[0], "good_share": before.share}
        progress = Progress.model_validate({"plan": self._plan, **place, **times})
        progress.checks = self._health.check(progress, now)
        if problems := progress.findings("fails", "unknown"):
            raise CheckFailed(f'the ramp of "{self._name}" has not begun: {problems}')
        if not self._change(last, progress):
            raise ActionRequired(f"somebody changed the cut-over meanwhile; see: relay cutover status {self._name}")

    def follow(self) -> Ramp:
        """Take a round every `interval` until the ramp ends, and return it. An outage of the database is waited out.

        Raises:
            ActionRequired: the cut-over is no longer running, or has another ramp now.
        """
        while True:
            time.sleep(self._plan.interval)
            try:
                if not (ramp := self.round()).is_active:
                    return ramp
            except DatabaseUnavailable as error:
                log.warning("the ramp waits", code="database_unavailable", adoption=self._name, reason=str(error))

    def round(self) -> Ramp:
        """Check the new side, and stay, go on or step back. Returns the ramp as it is then. Raises as `follow` does."""
        if not (ramp := self._read()).is_active:
            return ramp
        progress = self._checked(ramp.progress)
        unknown_s = progress.checked_at - (progress.unknown_since or progress.checked_at)
        if reason := progress.findings("fails", *["unknown"] * (unknown_s > self._plan.max_age)):
            self._change(ramp.line, progress.model_copy(update={"state": "stepped_back", "reason": reason}))
        elif _is_proven(progress):
            self._change(ramp.line, _next(progress))
        else:
            self._stay(ramp, progress)
        return self._read()

    def _checked(self, before: Progress) -> Progress:
        """Return the progress after one more check."""
        progress, now = before.model_copy(deep=True), self._now()
        asked = {"adoption": self._name, "since": before.checked_at, "until": now}
        ((jobs, kinds),) = self._database.query(statement("adopt/cutover/ramp/delivered"), asked)
        progress.jobs += jobs
        progress.kinds = list(dict.fromkeys([*kinds, *before.kinds]))[:MAX_KINDS]
        was_watched = now - before.checked_at <= max(WATCHED_S, WATCHED_INTERVALS * self._plan.interval)
        if not was_watched:
            progress.depth = progress.unknown_since = progress.complete_at = None
        progress.checks, progress.checked_at = self._health.check(progress, now), now
        progress.unknown_since = (progress.unknown_since or now) if progress.findings("unknown") else None
        if was_watched and not (before.unknown_since or progress.unknown_since):
            progress.healthy_seconds += now - before.checked_at
        if progress.healthy_seconds >= progress.current.seconds and progress.jobs >= self._plan.min_jobs:
            progress.complete_at = progress.complete_at or now
        return progress

    def _stay(self, ramp: Ramp, progress: Progress) -> None:
        steps.add_details(self._database, ramp.line, {"ramp": progress.model_dump()})
        if progress.unknown_since == progress.checked_at:
            reason = progress.findings("unknown")
            log.warning("a check cannot be measured", code="ramp_check_unknown", adoption=self._name, reason=reason)
        if self._progress_log.fire():
            state = ramp._replace(state="running", progress=progress).summary()
            log.info("the ramp stays at its step", code="ramp_waiting", adoption=self._name, state=state)

    def _change(self, last: int, progress: Progress) -> bool:
        """Set the share of `progress`, and log it. Does nothing and returns False if `last` is no longer the log row of
        the newest change of share: an operator has taken a step, or another process has taken this one."""
        failed = progress.state == "stepped_back"
        share = progress.good_share if failed else progress.current.share
        step = {"running": "ramp", "done": "ramp done", "stepped_back": "step back"}[progress.state]
        chosen = {"name": self._name, "from": progress.current.share, "share": share}
        with (
            audit.acting("relay cutover ramp", chosen, f"stepped back: {progress.reason}") if failed else nullcontext(),
            steps.running(self._database, self._name) as (conn, state),
        ):
            if self._last_change() != last:
                return False
            line = steps.write_share(conn, self._name, state, share, step, {"ramp": progress.model_dump()})
        fields = {"adoption": self._name, "share": share, "not_checked": progress.findings("off") or None}
        if failed:
            log.error("the ramp stepped back", code="ramp_stepped_back", reason=progress.reason, **fields)
        elif progress.state == "done":
            log.info("the ramp is done", code="ramp_done", **fields)
        else:
            log.info("the ramp took a step", code="ramp_step", seconds=progress.current.seconds, **fields)
            self._progress_log.restart()
            self.give_head_start()
        log_counts(self._database, self._adoption, line, self._on_notice)
        return True

    def give_head_start(self) -> None:
        """Create the trigger for a head start if it is missing. A ramp works without it, but fewer jobs move."""
        try:
            head_start.turn_on(self._database, self._adoption, self._on_notice)
        except RelayError as error:
            self._on_notice(f"warning: {head_start.LOW_SHARE_WARNING}: {error}")

    def _read(self) -> Ramp:
        steps.running_state(self._database, self._name)
        ramp = read_ramp(self._database, self._name)
        if ramp is None or ramp.progress.plan != self._plan:
            raise ActionRequired(f"another plan has replaced this one; see: relay cutover status {self._name}")
        return ramp

    def _last_change(self) -> int:
        return int(self._database.query(statement("adopt/cutover/ramp/last_change"), {"adoption": self._name})[0][0])

    def _now(self) -> float:
        return float(self._database.query(statement("adopt/cutover/ramp/now"))[0][0])


def _is_proven(progress: Progress) -> bool:
    """Return whether the step is complete, and a later check has found that all its jobs were taken without trouble."""
    if progress.complete_at in (None, progress.checked_at) or progress.unknown_since:
        return False
    return "consumers" in progress.plan.without or progress.caught_up_at >= (progress.complete_at or 0)


def _next(progress: Progress) -> Progress:
    """Return the progress at the beginning of the next step, or at the end of the ramp."""
    proven = progress.model_copy(update={"good_share": progress.current.share})
    if progress.step + 1 == len(progress.plan.steps):
        return proven.model_copy(update={"state": "done"})
    fresh = {"step_at": progress.checked_at, "healthy_seconds": 0.0, "jobs": 0, "complete_at": None}
    return proven.model_copy(update={"step": progress.step + 1, **fresh})
