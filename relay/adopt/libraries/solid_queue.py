"""Solid Queue: jobs of ActiveJob, each with a row in a table for the state that it is in."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final

from relay.adopt.ruby.active_job import ActiveJobLibrary, RailsOptions

TIME: Final = "timestamp without time zone|timestamp(6) without time zone"
_TEXT: Final = "character varying|character varying(255)|text"


class SolidQueueOptions(RailsOptions):
    """Keys of `[adopt.NAME]` for Solid Queue."""

    preserve_finished_jobs: bool = True
    """As in Solid Queue's configuration: whether jobs that are finished are kept."""


class SolidQueue(ActiveJobLibrary):
    """A moved job counts as finished. Jobs with a concurrency key stay: their limit is in their class only."""

    name = "solid_queue"
    title = "Solid Queue 1 (Ruby)"
    tables: ClassVar = {
        "jobs": "solid_queue_jobs",
        "ready": "solid_queue_ready_executions",
        "scheduled": "solid_queue_scheduled_executions",
        "claimed": "solid_queue_claimed_executions",
        "blocked": "solid_queue_blocked_executions",
        "failed": "solid_queue_failed_executions",
        "pauses": "solid_queue_pauses",
        "processes": "solid_queue_processes",
    }
    columns: ClassVar = {
        "jobs": {
            "id": "bigint",
            **dict.fromkeys(("queue_name", "class_name", "concurrency_key"), _TEXT),
            "arguments": "text",
            "priority": "integer",
            **dict.fromkeys(("scheduled_at", "finished_at", "created_at", "updated_at"), TIME),
        },
        "ready": {"job_id": "bigint", "queue_name": _TEXT, "priority": "integer"},
        "scheduled": {"job_id": "bigint", "queue_name": _TEXT, "priority": "integer", "scheduled_at": TIME},
        "claimed": {"job_id": "bigint"},
        "blocked": {"job_id": "bigint"},
        "failed": {"job_id": "bigint"},
        "pauses": {"queue_name": _TEXT},
        "processes": {"kind": _TEXT, "name": _TEXT, "last_heartbeat_at": TIME},
    }
    Options = SolidQueueOptions
    options: SolidQueueOptions

    def finishing(self) -> Sequence[str]:
        return ("finish" if self.options.preserve_finished_jobs else "delete",)
