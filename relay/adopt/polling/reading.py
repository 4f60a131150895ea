"""Runs an adapter's statements that return jobs, and converts their rows to `Job` objects."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import psycopg
from psycopg.rows import tuple_row
from psycopg.sql import SQL, Composable, Composed

from relay.adopt.jobs import Job
from relay.adopt.polling.header_numbers import parse_headers
from relay.basics.statements import statement
from relay.config.adoptions import AdoptionSettings


class SkippedJob(NamedTuple):
    """A job that could not move, and stays in its table."""

    id: str
    kind: str
    reason: str
    key: str | None = None
    remains: Job | None = None
    """The readable part of the job, if it was skipped only because of a missing body or invalid headers."""


def with_byte_limit(
    jobs: Composable, metadata_names: Composable | None = None, *, has_head_starts: bool = True
) -> Composed:
    """Wrap the statement `jobs`, which returns the columns of `TAKEN`, so that it reads a limited number of bytes.

    Without `has_head_starts`, the statement does not need the relay's schema.
    """
    ends = SQL(statement("adopt/cutover/head_start/ends") if has_head_starts else "null::timestamptz[]")
    wrapper = SQL(statement("adopt/polling/transfer/take"))
    return wrapper.format(take=jobs, ends=ends, metadata_names=metadata_names or SQL(""))


def take(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, params: Mapping[str, Any]
) -> Iterator[Job | SkippedJob]:
    """Lock jobs with the library's `take` statement, and yield those whose bodies fit into `batch_bytes` together.

    A job with a missing or oversized body, or invalid headers, is yielded as a `SkippedJob`.

    Args:
        params: the statement's parameters `limit`, `spare`, `staying` and `share`, and optionally `blocked_keys`.
    """
    return read_jobs(conn, adoption, adoption.adapter.statement("take"), {**params, **take_params(adoption)})


def take_params(adoption: AdoptionSettings) -> dict[str, Any]:
    return {"scheduled": adoption.scheduled == "now", "bytes": adoption.batch_bytes}


def read_jobs(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, jobs: Composed, params: Mapping[str, Any]
) -> Iterator[Job | SkippedJob]:
    """Run the statement `jobs`, which returns the columns of `TAKEN`, with the parameters `params`, and yield its jobs.

    A job with a missing or oversized body, or invalid headers, is yielded as a `SkippedJob`. Once the bodies exceed
    `params["bytes"]` in total, further jobs are left out; the first job never is.
    """
    yield from jobs_of(adoption, read_rows(conn, adoption, with_byte_limit(jobs), params))


def read_rows(
    conn: psycopg.Connection[Any], adoption: AdoptionSettings, query: Composed | SQL, params: Mapping[str, Any]
) -> list[tuple[Any, ...]]:
    """Run a statement on the native table, with the adoption's parameters and those in `params`."""
    cursor = conn.cursor(row_factory=tuple_row)
    adoption_params = {
        "adoption": adoption.name,
        "head_start": adoption.head_start,
        "message_bytes": adoption.message_bytes,
    }
    return cursor.execute(
        query, {**adoption.adapter.values(), **adoption.filters, **adoption_params, **params}
    ).fetchall()


def jobs_of(adoption: AdoptionSettings, rows: Sequence[tuple[Any, ...]]) -> Iterator[Job | SkippedJob]:
    """Yield the jobs of `with_byte_limit`, whose rows start with the fields of `Job` and the body's size."""
    field_count = len(Job._fields)
    body_index = Job._fields.index("body")
    is_full = False
    for row in rows:
        size = row[field_count]
        if row[body_index] is not None:
            yield _build_job(row[:field_count])
        elif (problem := size_problem(adoption, size)) is None:
            is_full = True
        # A row without a body can become a dead message, which must not overtake the rows that did not fit.
        elif size is not None or not is_full:
            raw_job = Job._make(row[:field_count])
            empty_job = _build_job(raw_job._replace(body=b"")) if size is None else None
            remains = empty_job.remains if isinstance(empty_job, SkippedJob) else empty_job
            yield SkippedJob(raw_job.id, raw_job.kind or "", problem, raw_job.key, remains)


def size_problem(adoption: AdoptionSettings, size: int | None) -> str | None:
    """Return why a job with a body of `size` bytes (None: a null body) is skipped, or None if the size is fine."""
    if size is None:
        return "it has no body"
    return "its body is larger than message_bytes" if size > adoption.message_bytes else None


def job_of(row: Mapping[str, Any], body: bytes | str) -> Job | SkippedJob:
    """Build a `Job` from a row's columns and its `body`, or skip it if its headers are not a JSON object."""
    return _build_job(Job(**{**row, "body": body}))


def _build_job(values: Sequence[Any]) -> Job | SkippedJob:
    """Build a job as `job_of` does, from database values in the order of the fields of `Job`."""
    job_id, queue, kind, body, key, run_at, attempts, max_attempts, priority, headers_json, reserved = values
    data = body.encode() if isinstance(body, str) else bytes(body)
    try:
        headers: Any = {} if headers_json in (None, "", "null") else parse_headers(headers_json)
    except ValueError, RecursionError:
        headers = None
    job = Job(job_id, queue, kind or "", data, key, run_at, attempts or 0, max_attempts, priority, headers, reserved)
    if isinstance(headers, dict):
        return job
    remains = job._replace(headers={"native_headers": headers_json})
    return SkippedJob(job.id, job.kind, "its headers are not a JSON object", job.key, remains)
