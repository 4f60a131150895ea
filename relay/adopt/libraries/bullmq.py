"""BullMQ's PostgreSQL back end: a job's name is the kind, its data the payload.

An id is unique in its queue only, and one that the application chose is free again once its job is removed. So a job is
`QUEUE:SEQ:ID` here: a later job with the same id is another message, and a rollback does not overwrite it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar

from psycopg.sql import SQL, Composable

from relay.adopt.library import Library, LibraryOptions, identifier
from relay.statements import statement


class BullMqOptions(LibraryOptions):
    remove_on_complete: bool = False
    """Whether moved jobs are deleted that have no `removeOnComplete` of their own: workers may have that option."""


class BullMq(Library):
    """A moved job counts as completed. Jobs whose end means something to other jobs stay."""

    name = "bullmq"
    title = "BullMQ 6 on PostgreSQL (Node.js)"
    schema = "bullmq"
    tables: ClassVar = {"jobs": "job", "meta": "meta", "dependencies": "job_dependency"}
    columns: ClassVar = {
        "jobs": {
            **dict.fromkeys(("queue", "id", "name", "processed_by", "deferred_failure"), "text"),
            **dict.fromkeys(("dedup_id", "scheduler_id", "parent_id"), "text"),
            **dict.fromkeys(("data", "opts", "return_value"), "jsonb"),
            **dict.fromkeys(("priority", "max_attempts", "attempts_made", "attempts_started"), "integer"),
            **dict.fromkeys(("added_at_ms", "process_at_ms", "processed_at_ms", "finished_at_ms"), "bigint"),
            **dict.fromkeys(("seq", "delay_ms"), "bigint"),
            "state": "job_state",
        },
        "meta": dict.fromkeys(("queue", "field", "value"), "text"),
        "dependencies": dict.fromkeys(("parent_queue", "parent_id"), "text"),
    }
    id_columns: ClassVar = {"queue": "text", "id": "text", "seq": "bigint"}
    Options = BullMqOptions
    options: BullMqOptions

    def names(self) -> Mapping[str, Composable]:
        names = super().names()
        free = SQL(statement("adopt/bullmq/free")).format(**names)
        return {**names, "free": free, "schema": identifier(self.table[0])}

    def values(self) -> Mapping[str, bool]:
        return {"remove": self.options.remove_on_complete}

    def finishing(self) -> Sequence[str]:
        return ("complete", "finish")
