"""Everything that the rest of the relay uses from this package. All of it concerns only local sinks.

`relay run` starts a `Fetcher` and a `LagWatch` for each sink that consumes a broker, an `ImportTrial` for a local sink
that waits for other relays, and `RunningJobs` to report long jobs. The commands and the doctor call the checks.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from relay.python_jobs.consuming.fetcher import Fetcher
    from relay.python_jobs.consuming.link import FetcherLink
    from relay.python_jobs.import_trial import ImportTrial
    from relay.python_jobs.job_checks import FINDING_KINDS, check_runs_once, describe, examine_jobs
    from relay.python_jobs.lag_watch import LagWatch
    from relay.python_jobs.lags import lag_problems, read_lags
    from relay.python_jobs.running import RunningJobs
    from relay.python_jobs.shared_groups import shared_group_problems, shared_groups

__all__ = [
    "FINDING_KINDS",
    "Fetcher",
    "FetcherLink",
    "ImportTrial",
    "LagWatch",
    "RunningJobs",
    "check_runs_once",
    "describe",
    "examine_jobs",
    "lag_problems",
    "read_lags",
    "shared_group_problems",
    "shared_groups",
]
_MODULES = {
    "Fetcher": "consuming.fetcher",
    "FetcherLink": "consuming.link",
    "ImportTrial": "import_trial",
    "FINDING_KINDS": "job_checks",
    "check_runs_once": "job_checks",
    "describe": "job_checks",
    "examine_jobs": "job_checks",
    "LagWatch": "lag_watch",
    "lag_problems": "lags",
    "read_lags": "lags",
    "RunningJobs": "running",
    "shared_group_problems": "shared_groups",
    "shared_groups": "shared_groups",
}

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import a name on first use, so that a command such as `relay status` does not load the delivery engine."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(f"relay.python_jobs.{_MODULES[name]}"), name)
