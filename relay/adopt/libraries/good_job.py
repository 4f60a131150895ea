"""GoodJob: jobs of ActiveJob, and nothing else."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Final, Literal

from relay.adopt.ruby.active_job import ActiveJobLibrary, RailsOptions

TIME: Final = "timestamp without time zone|timestamp(6) without time zone"


class GoodJobOptions(RailsOptions):
    """Keys of `[adopt.NAME]` for GoodJob."""

    preserve_job_records: bool = True
    """As in GoodJob's configuration: whether the records of jobs that succeeded are kept."""
    concurrency: Literal["leave", "ignore"] = "leave"
    """Whether jobs with a concurrency key stay, as only GoodJob knows its limit, or are moved without one."""


class GoodJob(ActiveJobLibrary):
    """A moved job counts as succeeded. Jobs of batches stay: their callbacks are GoodJob's."""

    name = "good_job"
    title = "GoodJob 4 (Ruby)"
    id_columns: ClassVar = {"id": "uuid"}
    tables: ClassVar = {
        "jobs": "good_jobs",
        "executions": "good_job_executions",
        "settings": "good_job_settings",
        "processes": "good_job_processes",
    }
    run_at = "scheduled_at"
    columns: ClassVar = {
        "jobs": {
            **dict.fromkeys(("id", "batch_id", "batch_callback_id", "locked_by_id"), "uuid"),
            **dict.fromkeys(("queue_name", "job_class", "concurrency_key", "cron_key", "error"), "text"),
            **dict.fromkeys(
                ("scheduled_at", "performed_at", "finished_at", "locked_at", "created_at", "updated_at"), TIME
            ),
            "priority": "integer",
            "executions_count": "integer",
            "error_event": "smallint",
            "serialized_params": "jsonb",
            "labels": "text[]",
        },
        "executions": {
            "active_job_id": "uuid",
            **dict.fromkeys(("job_class", "queue_name"), "text"),
            "serialized_params": "jsonb",
            **dict.fromkeys(("scheduled_at", "finished_at", "created_at", "updated_at"), TIME),
            "duration": "interval",
        },
        "settings": {"key": "text", "value": "jsonb"},
        "processes": {"id": "uuid", "state": "jsonb", "updated_at": TIME},
    }
    Options = GoodJobOptions
    options: GoodJobOptions

    def values(self) -> Mapping[str, Any]:
        return {**super().values(), "concurrency": self.options.concurrency, "table": self.table[1]}

    def finishing(self) -> Sequence[str]:
        return ("execution", "finish") if self.options.preserve_job_records else ("delete",)
