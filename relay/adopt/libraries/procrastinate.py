"""Procrastinate: a job's task is the kind, its arguments the payload, its lock the key."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar

from relay.adopt.jobs import Content, Job, Untranslatable, raw
from relay.adopt.library import Library, LibraryOptions


class ProcrastinateOptions(LibraryOptions):
    delete_finished: bool = False
    """As workers do whose `delete_jobs` is "successful" or "always"."""


class Procrastinate(Library):
    """A moved job counts as succeeded."""

    name = "procrastinate"
    title = "Procrastinate 3 (Python)"
    tables: ClassVar = {
        "jobs": "procrastinate_jobs",
        "events": "procrastinate_events",
        "workers": "procrastinate_workers",
    }
    run_at = "scheduled_at"
    columns: ClassVar = {
        "jobs": {
            "id": "bigint",
            "queue_name": "character varying(128)",
            "task_name": "character varying(128)",
            "priority": "integer",
            "lock": "text",
            "args": "jsonb",
            "status": "procrastinate_job_status",
            "scheduled_at": "timestamp with time zone",
            "attempts": "integer",
            "abort_requested": "boolean",
        },
        "events": {"job_id": "bigint", "type": "procrastinate_job_event_type", "at": "timestamp with time zone"},
        "workers": {"id": "bigint", "last_heartbeat": "timestamp with time zone"},
    }
    Options = ProcrastinateOptions
    options: ProcrastinateOptions

    def finishing(self) -> Sequence[str]:
        return ("start", "delete" if self.options.delete_finished else "finish")

    def translate(self, job: Job) -> Content | Untranslatable:
        content = raw(job)
        if self.place.sink_type != "celery" or isinstance(content, Untranslatable):
            return content
        # That sink makes keyword arguments of an object. Retries so far count towards the task's `max_retries`.
        return content._replace(headers={"celery": {"headers": {"retries": job.attempts}}})
