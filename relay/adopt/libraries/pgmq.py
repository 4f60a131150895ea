"""PGMQ: one queue is one table. Its messages have no kind: a field of each, or the queue's name, says it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, ClassVar

from pydantic import Field

from relay.adopt.library import Library, LibraryOptions, Place
from sinks.base import BadOption

TIME = "timestamp with time zone"


class PgmqOptions(LibraryOptions):
    queue: Annotated[str, Field(min_length=1, max_length=61)]
    """The name of the queue: its tables are `q_NAME` and `a_NAME`."""
    kind_field: str | None = None
    """The field of a message that says its kind; where it has none, the queue's name is the kind."""
    archive: bool = False
    """Whether moved messages are archived; else they are deleted."""


class Pgmq(Library):
    """A moved message is deleted, or in the archive."""

    name = "pgmq"
    title = "PGMQ 1.5 and later"
    schema = "pgmq"
    tables: ClassVar = {"jobs": "q_", "archive": "a_"}
    run_at = "vt"
    columns: ClassVar = {
        name: {
            "msg_id": "bigint",
            "read_ct": "integer",
            "enqueued_at": TIME,
            "vt": TIME,
            "message": "jsonb",
            "headers": "jsonb",
        }
        for name in ("jobs", "archive")
    }
    id_columns: ClassVar = {"msg_id": "bigint"}
    Options = PgmqOptions
    options: PgmqOptions

    def __init__(self, place: Place, options: PgmqOptions) -> None:
        super().__init__(place, options)
        if place.table is not None:
            raise BadOption("table", "no such key: queue names the tables")

    @property
    def table(self) -> tuple[str, str]:
        # PGMQ folds names of queues.
        return self.place.schema or self.schema, f"q_{self.options.queue.lower()}"

    def relations(self) -> Mapping[str, tuple[str, str]]:
        schema, table = self.table
        return {"jobs": (schema, table), "archive": (schema, f"a_{self.options.queue.lower()}")}

    def values(self) -> Mapping[str, Any]:
        return {"kind_field": self.options.kind_field, "kind": self.options.queue}

    def finishing(self) -> Sequence[str]:
        return ("archive" if self.options.archive else "delete",)
