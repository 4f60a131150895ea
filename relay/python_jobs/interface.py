"""Everything that the rest of the relay uses from this package. None of it is needed without a local sink.

`relay run` starts a `Fetcher` and a `LagWatch` for each sink that consumes a broker, an `ImportTrial` for a local sink
that waits for other relays, and `RunningJobs` to report long jobs. The commands and the doctor call the checks.
"""

from relay.python_jobs.consuming.fetcher import Fetcher
from relay.python_jobs.consuming.link import FetcherLink
from relay.python_jobs.import_trial import ImportTrial
from relay.python_jobs.job_checks import FINDING_KINDS, describe, examine_jobs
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
    "describe",
    "examine_jobs",
    "lag_problems",
    "read_lags",
    "shared_group_problems",
    "shared_groups",
]
