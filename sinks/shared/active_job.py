"""Reads the data of Rails' Active Job, which retries a failed job by enqueuing a new one with the same `job_id`."""

from typing import Any

from sinks.receipts import digest


def id_digest(data: Any) -> int | None:
    """Return a hash that a job shares with its retries; None if `data` is not that of an Active Job."""
    job_id = data.get("job_id") if isinstance(data, dict) else None
    return digest(job_id.encode(errors="replace")) if isinstance(job_id, str) else None


def retried_error(data: Any) -> str | None:
    """Return the error classes of the `retry_on` that has enqueued this job; None if the job is no such retry."""
    counts = data.get("exception_executions") if isinstance(data, dict) else None
    if not (isinstance(counts, dict) and counts):
        return None
    return ", ".join(classes.strip("[]") for classes in counts)[:100]
