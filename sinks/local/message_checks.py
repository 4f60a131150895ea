"""Checks a message's kind and payload against the jobs in the application's source code."""

from collections.abc import Iterator
from typing import Any

from sinks.contract.message_checks import MessageCheck, Suggest
from sinks.local.options import LocalOptions
from sinks.local.source import SourceJob, find_job, read_jobs


def check_message(options: LocalOptions, kind: str, payload: Any, suggest: Suggest) -> MessageCheck:
    if not (options.jobs or options.handlers):
        return MessageCheck()
    job = find_job(options, kind)
    if job is None:
        hint = suggest(kind, [*read_jobs(options).jobs, *options.handlers])
        return MessageCheck(kind_problem=f'has no job "{kind}" ({hint})')
    if not isinstance(job, SourceJob):
        return MessageCheck()
    return MessageCheck(
        payload_problems=[f"{job.function} {error}" for error in _argument_errors(job, payload, suggest)],
        forwarded_to=job.queue if isinstance(job.queue, str) else None,
    )


def _argument_errors(job: SourceJob, payload: Any, suggest: Suggest) -> Iterator[str]:
    """Yield each reason why the payload does not fit a job's parameters. A dict is passed as keyword arguments."""
    if isinstance(payload, dict):
        passed_names = list(payload)
        for name in passed_names:
            if name not in job.parameters and not job.takes_any:
                yield f'has no argument "{name}" ({suggest(name, job.parameters)})'
    else:
        count = len(payload) if isinstance(payload, list) else 1
        passed_names = list(job.parameters[:count])
        if count > len(job.parameters) and not job.takes_any:
            yield f"takes at most {len(job.parameters)} of the {count} arguments"
    for name in job.required:
        if name not in passed_names:
            yield f'needs the argument "{name}"'
