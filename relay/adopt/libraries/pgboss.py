"""pg-boss: a queue's name is the kind of its jobs, their data the payload; a group is the key."""

from __future__ import annotations

from typing import ClassVar

from relay.adopt.library import Library

TIME = "timestamp with time zone"


class PgBoss(Library):
    """A moved job is completed."""

    name = "pgboss"
    title = "pg-boss 12 (Node)"
    schema = "pgboss"
    id_columns: ClassVar = {"name": "text", "id": "uuid"}
    tables: ClassVar = {"jobs": "job", "instances": "instance"}
    run_at = "start_after"
    columns: ClassVar = {
        "jobs": {
            "id": "uuid",
            "name": "text",
            "priority": "integer",
            "data": "jsonb",
            "state": "job_state",
            "retry_limit": "integer",
            "retry_count": "integer",
            "group_id": "text",
            "start_after": TIME,
            "created_on": TIME,
            "started_on": TIME,
            "completed_on": TIME,
            "heartbeat_on": TIME,
            "output": "jsonb",
            "policy": "text",
            "blocked": "boolean",
            "blocking": "boolean",
        },
        "instances": {
            "name": "text",
            "host": "text",
            "pid": "integer",
            "heartbeat_seconds": "integer",
            "heartbeat_on": TIME,
            "stopped_on": TIME,
        },
    }
