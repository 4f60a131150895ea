"""Que: jobs of ActiveJob in its own wrapper, or jobs of its own classes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from relay.adopt.jobs import Content, Job, Untranslatable, parse
from relay.adopt.ruby.active_job import ActiveJobLibrary, ActiveJobOptions


class QueOptions(ActiveJobOptions):
    """Keys of `[adopt.NAME]` for Que."""

    plain: bool = False
    """Whether jobs of Que's own classes are moved, too: their arguments are the payload."""


class Que(ActiveJobLibrary):
    """A moved job is gone, as one that has run."""

    name = "que"
    title = "Que 2 (Ruby)"
    tables: ClassVar = {"jobs": "que_jobs", "lockers": "que_lockers"}
    run_at = "run_at"
    columns: ClassVar = {
        "jobs": {
            "id": "bigint",
            "priority": "smallint",
            "queue": "text",
            "job_class": "text",
            "error_count": "integer",
            "job_schema_version": "integer",
            **dict.fromkeys(("args", "kwargs"), "jsonb"),
            **dict.fromkeys(("run_at", "finished_at", "expired_at"), "timestamp with time zone"),
        },
        "lockers": {"pid": "integer", "ruby_pid": "integer", "ruby_hostname": "text"},
    }
    Options = QueOptions
    options: QueOptions
    retries = True

    def values(self) -> Mapping[str, Any]:
        return {**super().values(), "plain": self.options.plain}

    def translate(self, job: Job) -> Content | Untranslatable:
        parsed = parse(job.body)
        if isinstance(parsed, Untranslatable):
            return parsed
        data = parsed.value
        if isinstance(data, dict) and data.keys() == {"args", "kwargs"}:
            return Untranslatable("it has keyword arguments, which only Que can pass on")
        if isinstance(data, list) and self.options.plain:
            return Content(job.kind, job.body.decode(), key=job.key)
        return self.content(job, job.body.decode(), data)
