"""Plans the deadlines of a shutdown, so that all steps fit between a process supervisor's SIGTERM and its SIGKILL."""

import math
from typing import Final, NamedTuple

DOCKER_TIMEOUT_S: Final = 10.0
"""The default stop timeout of Docker and of supervisord. Heroku, Kubernetes and systemd allow more."""
MIN_DEFAULT_GRACE_S: Final = 3.0
"""The minimum default grace period, in seconds. Unless `--stop-timeout` is given, a long `cleanup_timeout` extends the
shutdown instead of shortening this period.
"""
STEP_S: Final = 1.0
"""Seconds that are reserved for each of the last two steps: running `on_stop`, and releasing claims."""


class StopPlan(NamedTuple):
    """The deadlines of a shutdown, in seconds after the stop signal."""

    interrupt: float
    """The end of the grace period, when running jobs are interrupted."""
    abandon_sends: float
    """The end of the wait for sends."""
    kill: float
    """The end of the wait for jobs. A job in a blocking call is interrupted only when that call returns."""
    release: float
    """The end of the wait for `on_stop`, if there are claims to release."""
    exit: float
    """The end of every other wait."""


def plan_stop(grace_s: float | None, timeout_s: float | None, cleanup_s: float) -> StopPlan:
    """Return the plan for a shutdown.

    Args:
        grace_s: `--grace`. By default, the grace period is the part of the timeout that the other steps do not need.
        timeout_s: `--stop-timeout`. The default is Docker's timeout, or no timeout if `--grace` is given.
        cleanup_s: the longest `cleanup_timeout`; 0 for a relay that runs no jobs.
    """
    if timeout_s is None:
        needed_s = MIN_DEFAULT_GRACE_S + cleanup_s + 2 * STEP_S
        timeout_s = max(DOCKER_TIMEOUT_S, needed_s) if grace_s is None else math.inf
    step_s = min(STEP_S, timeout_s / 4)
    release = timeout_s - step_s
    kill = release - step_s if cleanup_s else release
    abandon_sends = kill if grace_s is None else min(grace_s, kill)
    interrupt = max(0.0, min(abandon_sends, kill - cleanup_s))
    if cleanup_s:
        # Jobs get their time to clean up, and all further time that `on_stop` does not need.
        latest_kill = release - cleanup_s if timeout_s < math.inf else 0.0
        kill = min(kill, max(interrupt + cleanup_s + STEP_S, latest_kill))
    return StopPlan(interrupt, abandon_sends, kill, release, timeout_s - step_s / 2)
