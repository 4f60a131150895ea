"""Graphile Worker: a job's task is the kind; a named queue, whose jobs run one after the other, is the key."""

from __future__ import annotations

from typing import ClassVar

from relay.adopt.library import Library

TIME = "timestamp with time zone"


class GraphileWorker(Library):
    """A moved job is gone."""

    name = "graphile_worker"
    title = "Graphile Worker 0.16 and later (Node)"
    schema = "graphile_worker"
    tables: ClassVar = {"jobs": "_private_jobs", "tasks": "_private_tasks", "queues": "_private_job_queues"}
    run_at = "run_at"
    columns: ClassVar = {
        "jobs": {
            "id": "bigint",
            "job_queue_id": "integer",
            "task_id": "integer",
            "payload": "json",
            "priority": "smallint",
            "run_at": TIME,
            "attempts": "smallint",
            "max_attempts": "smallint",
            "created_at": TIME,
            "locked_at": TIME,
            "locked_by": "text",
            "is_available": "boolean",
        },
        "tasks": {"id": "integer", "identifier": "text"},
        "queues": {"id": "integer", "queue_name": "text", "is_available": "boolean"},
    }
