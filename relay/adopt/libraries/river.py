"""River: a job's kind and arguments are the message's."""

from __future__ import annotations

from typing import ClassVar

from relay.adopt.library import Library

TIME = "timestamp with time zone"


class River(Library):
    """A moved job is completed."""

    name = "river"
    title = "River (Go), from its migration 6 on"
    tables: ClassVar = {"jobs": "river_job", "queues": "river_queue", "leader": "river_leader"}
    run_at = "scheduled_at"
    small_batch = 50  # Its workers claim and complete in batches too. Batches of 15 cost three times their CPU a job.
    columns: ClassVar = {
        "jobs": {
            "id": "bigint",
            "state": "river_job_state",
            "attempt": "smallint",
            "max_attempts": "smallint",
            "attempted_at": TIME,
            "created_at": TIME,
            "finalized_at": TIME,
            "scheduled_at": TIME,
            "priority": "smallint",
            "args": "jsonb",
            "attempted_by": "text[]",
            "kind": "text",
            "queue": "text",
            "unique_key": "bytea",
        },
        "queues": {"name": "text", "paused_at": TIME},
        "leader": {"leader_id": "text", "elected_at": TIME, "expires_at": TIME},
    }
