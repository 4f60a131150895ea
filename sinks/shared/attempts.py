"""The two headers that carry an adopted job's attempt count and attempt limit from its original table."""

from collections.abc import Mapping
from typing import Any, Final

ATTEMPTS: Final = "native_attempts"
"""The header with the number of a job's attempts before its move."""
MAX_ATTEMPTS: Final = "native_max_attempts"
"""The header with a job's maximum number of attempts, including the attempts before its move."""
MAX_CONSUMER_RUNS: Final = 2**31 - 1
"""The largest limit that is passed to a consumer."""


def attempt_headers(attempts: int, max_attempts: int | None) -> dict[str, int]:
    """Return the headers of a moved job; none if it has neither a limit nor an earlier attempt."""
    # Tables write "no limit" as 0 or -1.
    if max_attempts is not None and max_attempts > 0:
        return {ATTEMPTS: max(attempts, 0), MAX_ATTEMPTS: max_attempts}
    return {ATTEMPTS: attempts} if attempts > 0 else {}


def runs_left(headers: Mapping[str, Any]) -> int | None:
    """Return how many more times a consumer may run a job, which is at least 1; None if the job has no limit."""
    max_attempts = headers.get(MAX_ATTEMPTS)
    if type(max_attempts) is not int:
        return None
    attempts = headers.get(ATTEMPTS)
    if type(attempts) is not int or attempts < 0:
        return None
    return min(max(max_attempts - attempts, 1), MAX_CONSUMER_RUNS)
