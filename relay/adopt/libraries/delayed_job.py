"""Delayed Job with ActiveRecord: its jobs are objects of Ruby as YAML."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar, Final

from relay.adopt.jobs import Content, Job, Untranslatable
from relay.adopt.ruby.active_job import ActiveJobLibrary, RailsOptions, json_text
from relay.adopt.ruby.ruby_yaml import Unreadable, class_of, read_object
from relay.config.types import Seconds

WRAPPER: Final = "ActiveJob::QueueAdapters::DelayedJobAdapter::JobWrapper"
TIME: Final = "timestamp without time zone|timestamp(6) without time zone"


class DelayedJobOptions(RailsOptions):
    """Keys of `[adopt.NAME]` for Delayed Job."""

    max_run_time: Seconds = 14_400.0
    """`Delayed::Worker.max_run_time`: so long after `locked_at` a job's worker counts as dead."""


class DelayedJob(ActiveJobLibrary):
    """Jobs of ActiveJob are moved. Other objects cannot be translated, as only Ruby can load them."""

    name = "delayed_job"
    title = "Delayed Job 4 (Ruby)"
    tables: ClassVar = {"jobs": "delayed_jobs"}
    run_at = "run_at"
    columns: ClassVar = {
        "jobs": {
            "id": "bigint|integer",
            "priority": "integer",
            "attempts": "integer",
            "handler": "text",
            **dict.fromkeys(("run_at", "locked_at", "failed_at", "created_at"), TIME),
            **dict.fromkeys(("locked_by", "queue"), "character varying|character varying(255)|text"),
        }
    }
    Options = DelayedJobOptions
    options: DelayedJobOptions
    retries = True

    def values(self) -> Mapping[str, Any]:
        return {**super().values(), "max_run_time": self.options.max_run_time}

    def translate(self, job: Job) -> Content | Untranslatable:
        try:
            text = job.body.decode()
        except UnicodeDecodeError:
            return Untranslatable("its handler is not valid UTF-8")
        try:
            attributes = read_object(text, WRAPPER).attributes
        except Unreadable as error:
            name = class_of(text)
            plain = name not in {"", WRAPPER}
            return Untranslatable(f"an object of {name}, which only Ruby can load" if plain else str(error))
        if attributes.keys() != {"job_data"}:
            return Untranslatable("expected job_data alone in the wrapper of ActiveJob")
        data = attributes["job_data"]
        return self.content(job, json_text(data), data)
